package coordinator

import (
	"errors"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

var errServersChanged = errors.New("the servers of the Raft group have changed meanwhile")

// changeServers makes one change to Raft's configuration, provided that the configuration is still
// the one that the caller has seen. A nil list skips that check. Without the check, two voters
// could depart at the same time, each on the assumption that the other stays.
//
// Raft's own prevIndex check cannot be used, because GetConfiguration always returns index 0. A
// change that is still in Raft's queue fails when this member loses the leadership.
func (c *local) changeServers(seen []raft.Server, change func() raft.IndexFuture) error {
	return c.callRaft(c.ctx, func() error {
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
