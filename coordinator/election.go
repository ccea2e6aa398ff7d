package coordinator

import (
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// Peers is a failure detector. It uses its own heartbeats, independently of Raft's.
type Peers interface {
	// UnreachableByAll reports whether the given member is unreachable from all members, and since when.
	UnreachableByAll(member string) (since time.Time, gone bool)
	// Reached reports whether the given member is reachable from this one, and since when.
	Reached(member string) (since time.Time, reached bool)
	// Unknown reports whether the given member's reachability from this one is still unknown.
	Unknown(member string) bool
	// Unreachable reports whether the given member is known to be unreachable from this one.
	Unreachable(member string) bool
	// FullDisks returns the members that report a full disk.
	FullDisks() []string
}

const (
	// candidateDelay staggers the elections that voters start when the leader is gone. If two
	// started at the same time, a split vote could cost more time than this delay.
	candidateDelay = 300 * time.Millisecond
	// minElectionInterval is the minimum time between two elections that this member starts early.
	minElectionInterval = time.Second
	// electionTime is how long this member starts no election after it sees a new term. Another
	// candidate is probably campaigning, and a second one would only split the vote.
	electionTime = 300 * time.Millisecond
)

// earlyElection is what a follower tracks to start an election as soon as the failure detector
// reports the leader gone, ahead of Raft's timeout. See campaignIfLeaderGone. Only the leader loop
// uses it.
type earlyElection struct {
	leader       string
	goneSince    time.Time // when the leader was first seen to be gone; zero: it is not gone
	campaignedAt time.Time // when this member last started an election
	term         uint64    // the newest term seen
	termSeenAt   time.Time // when that term was first seen; a new term implies an election
}

// Nudge wakes the leader loop, so that it reacts at once to news from the failure detector.
func (c *leader) Nudge() {
	select {
	case c.nudge <- struct{}{}:
	default:
	}
}

// campaignIfLeaderGone starts an election as soon as the failure detector reports the leader gone.
// Raft on its own would wait for up to two heartbeat timeouts.
func (c *leader) campaignIfLeaderGone(now time.Time) {
	s := &c.earlyElection
	if c.cfg.Peers == nil || c.raft.State() != raft.Follower {
		return
	}
	// Remember the last leader, because Raft forgets it after a timeout or in a new term.
	if _, id := c.raft.LeaderWithID(); id != "" {
		s.leader = string(id)
	}
	if t := c.raft.CurrentTerm(); t != s.term {
		s.term = t
		s.termSeenAt = now
	}
	if _, gone := c.cfg.Peers.UnreachableByAll(s.leader); !gone {
		s.goneSince = time.Time{}
		return
	}
	if s.goneSince.IsZero() {
		s.goneSince = now
	}
	// Let an election finish, whoever has started it. Another one would only disturb it.
	mayBeElecting := now.Sub(s.campaignedAt) < minElectionInterval || now.Sub(s.termSeenAt) < electionTime
	if mayBeElecting {
		return
	}
	rank := c.candidateRank(s.leader)
	if rank < 0 { // this member cannot win, and its higher term could depose a working leader
		return
	}
	// Voters campaign one after the other, so that they do not split the vote.
	if wait := s.goneSince.Add(time.Duration(rank) * candidateDelay).Sub(now); wait > 0 {
		time.AfterFunc(wait, c.Nudge)
		return
	}
	s.campaignedAt = now
	c.log.Info("the leader is gone: this member asks for votes", "member", c.cfg.Self.ID, "peer", s.leader)
	c.campaign()
}

// campaign makes this member start an election now, without waiting for Raft's heartbeat timeout.
func (c *local) campaign() {
	q := &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}}
	rpc := raft.RPC{Command: q, RespChan: make(chan raft.RPCResponse, 1)}
	select {
	case c.rpcs <- rpc:
	case <-time.After(candidateDelay): // Raft is busy; its own timeout still starts an election
	case <-c.ctx.Done():
	}
}

// candidateRank returns this member's rank among the voters that could replace the given leader,
// which decides how long it waits before it starts an election. It returns -1 if this member is not
// a voter, or cannot reach a majority. In the latter case it is the one that is partitioned, and
// the others need no election.
func (c *leader) candidateRank(leader string) int {
	voters := 0
	var ids []string
	for _, s := range c.servers() {
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		if _, gone := c.cfg.Peers.UnreachableByAll(string(s.ID)); string(s.ID) != leader && !gone {
			ids = append(ids, string(s.ID))
		}
	}
	if len(ids) < voters/2+1 {
		return -1
	}
	slices.Sort(ids)
	return slices.Index(ids, c.cfg.Self.ID)
}
