package coordinator

import (
	"errors"
	"io"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// gate keeps a member with an empty Raft state out of Raft until it is certain that the member has
// forgotten nothing, or that the cluster has taken its vote. A voter that has lost its disk must
// not vote or acknowledge entries under its old name. With its help, the outvoted members could
// commit something that contradicts committed entries. Raft itself cannot tell such a voter from a
// new member.
//
// The gate opens when this member takes part in forming the cluster. It also opens when a leader
// has let the member in, after a majority of the others has confirmed that leader. The leader
// demotes the member first if it has a vote. Refused messages leave no trace in the Raft state, so
// it is still empty after a restart.
type gate struct {
	opened atomic.Bool
	heard  chan string // capacity 1: the address of a leader whose message was refused
}

func newGate(open bool) *gate {
	g := &gate{heard: make(chan string, 1)}
	g.opened.Store(open)
	return g
}

func (g *gate) open()        { g.opened.Store(true) }
func (g *gate) isOpen() bool { return g.opened.Load() }

var errNotLetIn = errors.New("this member's Raft state is empty and no leader has let it in yet")

// formedLog is the last index of a candidate whose log has only the initial configuration of a
// cluster.
const formedLog = 1

// passes reports whether a message may reach Raft. If either side already knows of a cluster,
// formed is true, and this member takes no part in forming one.
func (g *gate) passes(cmd any, formed bool) bool {
	if g.isOpen() {
		return true
	}
	switch q := cmd.(type) {
	case *raft.RequestVoteRequest:
		if q.LastLogIndex <= formedLog && !formed {
			g.open()
		}
	case *raft.RequestPreVoteRequest:
		if q.LastLogIndex <= formedLog && !formed {
			g.open()
		}
	case *raft.AppendEntriesRequest:
		select {
		case g.heard <- string(q.Addr):
		default:
		}
	}
	return g.isOpen()
}

// refuse answers a message that is not passed to Raft.
func refuse(rpc raft.RPC, err error) {
	if rpc.Reader != nil { // a snapshot: unread bytes would be taken for the next message
		io.Copy(io.Discard, rpc.Reader)
	}
	rpc.Respond(nil, err)
}
