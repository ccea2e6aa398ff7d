package coordinator

import (
	"errors"
	"io"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// gate keeps RPCs from reaching Raft while this member's Raft state is empty, until it is certain
// that the member is new or has been demoted. A voter that has lost its disk must not vote or
// acknowledge entries under its old ID. Together with a minority that lacks committed entries, it
// could form a majority and overwrite them. Raft itself cannot tell such a voter from a new
// member.
//
// The gate opens when this member takes part in bootstrapping the cluster. It also opens when a
// leader has admitted the member, after a majority of the other voters has confirmed that leader.
// If the member is a voter, the leader demotes it first. Rejected RPCs do not touch the Raft
// state, so it is still empty after a restart.
type gate struct {
	opened        atomic.Bool
	refusedLeader chan string // capacity 1: the address of a leader whose RPC was rejected
}

// newGate returns a closed gate.
func newGate() *gate { return &gate{refusedLeader: make(chan string, 1)} }

func (g *gate) open()        { g.opened.Store(true) }
func (g *gate) isOpen() bool { return g.opened.Load() }

var errNotAdmitted = errors.New("this member's Raft state is empty and no leader has let it in yet")

// bootstrapIndex is the index of the first entry of a cluster's Raft log, which lists the initial
// voters. A candidate whose Raft log ends there is bootstrapping the cluster.
const bootstrapIndex = 1

// passes reports whether an RPC may reach Raft. A vote request from a bootstrapping candidate
// opens the gate, unless the sender or this member already knows the ID of an existing cluster.
func (g *gate) passes(cmd any, clusterID string) bool {
	if g.isOpen() {
		return true
	}
	switch q := cmd.(type) {
	case *raft.RequestVoteRequest:
		if q.LastLogIndex <= bootstrapIndex && clusterID == "" {
			g.open()
		}
	case *raft.RequestPreVoteRequest:
		if q.LastLogIndex <= bootstrapIndex && clusterID == "" {
			g.open()
		}
	case *raft.AppendEntriesRequest:
		// A leader lists this member. findCluster asks that leader for admission.
		select {
		case g.refusedLeader <- string(q.Addr):
		default:
		}
	}
	return g.isOpen()
}

// refuse responds to an RPC with an error, instead of passing it to Raft.
func refuse(rpc raft.RPC, err error) {
	if rpc.Reader != nil { // drain a snapshot, or its bytes would be parsed as the next RPC
		io.Copy(io.Discard, rpc.Reader)
	}
	rpc.Respond(nil, err)
}
