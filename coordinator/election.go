package coordinator

import (
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// Peers knows which members can be reached. It has its own heartbeats.
type Peers interface {
	// Gone reports whether no member reaches a member, and since when.
	Gone(member string) (since time.Time, gone bool)
	// Reached reports whether this member reaches a member, and since when.
	Reached(member string) (since time.Time, reached bool)
	// Unsure reports whether it is not known yet if this member reaches a member.
	Unsure(member string) bool
	// Apart reports whether this member has found that it cannot reach a member.
	Apart(member string) bool
}

const (
	// successorsPause is the time between the attempts of two members to succeed a leader that is
	// gone. If both tried at the same time, they could split the votes, which would cost more time.
	successorsPause = 300 * time.Millisecond
	// succeedAgain is how long a member waits after an attempt before it tries again.
	succeedAgain = time.Second
	// electionTime is how long an attempt of another member is left undisturbed, because a second
	// candidate would only take votes away from it.
	electionTime = 300 * time.Millisecond
)

// succession is what a follower knows about its present or last leader. Only the leader loop uses
// it.
type succession struct {
	leader string
	lost   time.Time // when the leader was first seen to be gone; zero: it is not gone
	tried  time.Time // when this member last asked for votes
	term   uint64    // the newest term seen
	other  time.Time // when that term was first seen; a new term means that somebody asks for votes
}

// Nudge makes the leader loop check Config.Peers immediately.
func (c *leader) Nudge() {
	select {
	case c.nudge <- struct{}{}:
	default:
	}
}

// succeed makes this member ask for votes if the leader is gone. Raft itself would wait for up to
// two heartbeat timeouts.
func (c *leader) succeed(now time.Time) {
	s := &c.succession
	if c.cfg.Peers == nil || c.raft.State() != raft.Follower {
		return
	}
	if _, id := c.raft.LeaderWithID(); id != "" {
		s.leader = string(id)
	}
	if t := c.raft.CurrentTerm(); t != s.term {
		s.term, s.other = t, now
	}
	_, gone := c.cfg.Peers.Gone(s.leader)
	if !gone {
		s.lost = time.Time{}
	} else if s.lost.IsZero() {
		s.lost = now
	}
	if !gone || now.Sub(s.tried) < succeedAgain || now.Sub(s.other) < electionTime {
		return
	}
	turn := c.turn(s.leader)
	if turn < 0 {
		return
	}
	if wait := s.lost.Add(time.Duration(turn) * successorsPause).Sub(now); wait > 0 {
		time.AfterFunc(wait, c.Nudge)
		return
	}
	s.tried = now
	c.log.Info("the leader is gone: this member asks for votes", "member", c.cfg.Self.ID, "peer", s.leader)
	rpc := raft.RPC{Command: &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}}, RespChan: make(chan raft.RPCResponse, 1)}
	select {
	case c.rpcs <- rpc:
	case <-time.After(successorsPause): // Raft is busy; leave it to the next attempt
	case <-c.ctx.Done():
	}
}

// turn returns this member's position among the voters that may succeed a leader. It returns -1 if
// this member has no vote, or if it does not reach a majority. In the second case this member is
// the one that is cut off, and the others need no election.
func (c *leader) turn(leader string) int {
	voters := 0
	var ids []string
	for _, s := range c.servers() {
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		if _, gone := c.cfg.Peers.Gone(string(s.ID)); string(s.ID) != leader && !gone {
			ids = append(ids, string(s.ID))
		}
	}
	if len(ids) < voters/2+1 {
		return -1
	}
	slices.Sort(ids)
	return slices.Index(ids, c.cfg.Self.ID)
}
