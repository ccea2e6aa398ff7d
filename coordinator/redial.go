package coordinator

import (
	"errors"
	"time"

	"github.com/hashicorp/raft"
)

// redialing keeps trying to send the log to a member that cannot be reached. Raft would pause for up
// to 10 seconds after repeated errors, and a member that comes back would not be ready for that long.
// To Raft this looks like a slow network. Heartbeats still fail, so the member is marked down.
type redialing struct {
	serialTransport
	c *local
}

// noConnection is the error of a failed dial. Nothing was sent.
type noConnection struct{ error }

func (e noConnection) Unwrap() error { return e.error }

// AppendEntries sends entries of the log, or a heartbeat.
func (t redialing) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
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

// mayRetry reports whether Raft still sends the log of a term to a member.
//
// After an attempt to transfer the leadership, it returns false for the rest of the term. Even a transfer
// that has timed out may wait for AppendEntries to return, and Raft takes no entries meanwhile.
func (t redialing) mayRetry(id raft.ServerID, term uint64) bool {
	_, listed := t.c.server(string(id))
	return listed && t.c.IsLeader() && t.c.raft.CurrentTerm() == term && t.c.transferred.Load() != term
}
