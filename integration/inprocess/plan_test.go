package inprocess

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/test/testenv"
)

// A plan reflects the last command that was sent through the member, even if its Raft log lags.
func TestPlanAfterCommand(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{})
		for i := range c.Len() {
			log := coordinator.Of(c.Node(i))
			want := log.Placement().Version + 1
			if _, err := log.ControlDelivery(t.Context(), membership.DeliveryCommand{BeginSnapshot: fmt.Sprint(i)}); err != nil {
				t.Fatal(err)
			}
			plan, err := c.Node(i).Coordinator().Plan(t.Context(), admin.ChangeRequest{Remove: []string{"m0"}})
			if err != nil || plan.Version != want {
				t.Errorf("m%d plans for version %d, want %d: %v", i, plan.Version, want, err)
			}
			c.Settle()
		}
	})
}

// A restarted member has an empty or old placement until there is a leader, and must not plan with it.
func TestPlanAfterRestartWaitsForLeader(t *testing.T) {
	inBubble(t, chainmailtest.Options{Durable: true}, func(t *testing.T, c *chainmailtest.Cluster) {
		q := admin.ChangeRequest{Replicas: []membership.Count{{Replicas: 2}}}
		c.Kill(1, 2)
		c.Restart(0)
		if _, err := c.Node(0).Coordinator().Plan(withTimeout(t, time.Second), q); !errors.Is(err, coordinator.ErrNoLeader) {
			t.Errorf("without a leader: got %v, want ErrNoLeader", err)
		}
		c.Restart(1, 2)
		if plan, err := c.Node(0).Coordinator().Plan(waitContext(t), q); err != nil || len(plan.Target) != 3 {
			t.Errorf("got the target %v and %v, want all three members", plan.Target, err)
		}
	})
}
