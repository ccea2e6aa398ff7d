package coordinator

import (
	"errors"
	"time"

	"github.com/hashicorp/raft"
)

// redialing is a transport that retries AppendEntries while a member cannot be dialed. Given
// repeated errors, Raft would back off for up to 10 seconds, and a member that comes back would
// wait that long to catch up. To Raft, the retries look like a slow network. Heartbeats are not
// retried, so the member is still marked down.
type redialing struct {
	serialTransport
	c *local
}

// noConnection is the error of a failed dial. Nothing was sent.
type noConnection struct{ error }

func (e noConnection) Unwrap() error { return e.error }

// AppendEntries sends the RPC, and retries after a failed dial unless it is a heartbeat.
func (t redialing) AppendEntries(id raft.ServerID, to raft.ServerAddress,
	req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	heartbeat := req.PrevLogEntry == 0 && len(req.Entries) == 0
	for {
		err := t.serialTransport.AppendEntries(id, to, req, resp)
		if _, unsent := errors.AsType[noConnection](err); heartbeat || !unsent {
			return err
		}
		select {
		case <-time.After(t.c.cfg.Heartbeat / 8):
		case <-t.c.ctx.Done():
			return err
		}
		if !t.mayRetry(id, req.Term) {
			return err
		}
	}
}

// mayRetry reports whether Raft is still replicating to a member in the given term.
func (t redialing) mayRetry(id raft.ServerID, term uint64) bool {
	_, listed := t.c.server(string(id))
	return listed && t.c.IsLeader() && t.c.raft.CurrentTerm() == term
}
