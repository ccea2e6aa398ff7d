package member

import (
	"context"
	"errors"
	"testing"

	"chainmail/internal/actors/calls"
	"chainmail/transport"
)

// TestStartingMemberTurnsClientsAway checks that a client need not wait for a member that is still
// starting.
func TestStartingMemberTurnsClientsAway(t *testing.T) {
	c := &clients{clusterView: newClusterView(&env{opened: make(chan struct{})})}
	ctx, done := context.WithCancel(t.Context())
	done()
	service := c.newService(transport.Identity{Member: "x"}, "")
	if _, err := service.Answer(ctx, calls.KindPlacement, nil); !errors.Is(err, transport.ErrStarting) {
		t.Error(err)
	}
}
