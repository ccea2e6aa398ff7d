package coordinator

import (
	"errors"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

var errServersChanged = errors.New("the servers of the Raft group have changed meanwhile")

// changeServers makes one change of Raft's servers, if they are still those that the caller has
// seen. If seen is nil, the change does not depend on them. Without this check, two voters could
// depart at the same time, each because the other one stays.
//
// Raft's own check with prevIndex cannot be used, because GetConfiguration always returns index 0.
// A change that waits in Raft's queue is refused when this member stops leading.
func (c *local) changeServers(seen []raft.Server, change func() raft.IndexFuture) error {
	return c.ask(c.ctx, func() error {
		select {
		case c.changing <- struct{}{}:
			defer func() { <-c.changing }()
		case <-time.After(queueTimeout):
			return raft.ErrEnqueueTimeout
		case <-c.ctx.Done():
			return ErrClosed
		}
		if seen != nil && !slices.Equal(seen, c.configured()) {
			return errServersChanged
		}
		return change().Error()
	})
}
