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
		return c.awaitCommit(change())
	})
}

// awaitCommit waits until a change of Raft's configuration is committed, and appends an empty entry
// after each heartbeat timeout.
//
// Raft replicates a promotion before it adds the new voter to the quorum, and drops an
// acknowledgement that arrives in between. If the majority needs that voter, the promotion is
// committed only with the next entry. There may be none, because the leader loop waits here.
func (c *local) awaitCommit(change raft.Future) error {
	done := make(chan error, 1)
	go func() { done <- change.Error() }()
	for {
		select {
		case err := <-done:
			return err
		case <-time.After(c.cfg.Heartbeat):
			c.raft.Barrier(queueTimeout)
		case <-c.ctx.Done():
			return <-done // see callRaft
		}
	}
}
