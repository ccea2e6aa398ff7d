package coordinator

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"chainmail/coordinator/membership"
)

const (
	votesEvery = time.Second
	// nearLog is how many entries a member's log may be behind the leader's when the member gets a
	// vote.
	nearLog = 256
	// departGrace is how long the leader waits for a removed member to report that it has handed
	// everything over.
	departGrace = 2 * time.Minute
	// seatLimit is how long the end of a change waits until new voters have their votes. A member
	// whose log stays behind gets its vote later.
	seatLimit = 5 * time.Second
)

// votes is what the leader remembers about votes. Only the leader loop uses it.
type votes struct {
	looked   time.Time
	departed map[string]time.Time // removed members, and when each was first seen
	absent   map[string]time.Time // servers that have not registered, and when each was first seen
	seating  uint64               // version at which the last step of a change waits for votes
	since    time.Time            // when that wait began
}

// seated gives votes to the members that need one when the running change ends, and reports whether
// the change may end. After a change, an operator may stop any one member. So the log must not
// depend on a single vote.
func (c *leader) seated(p *membership.Placement) bool {
	if p.Stage != membership.StageSwitch || !slices.Equal(p.Next, p.Target) {
		return true
	}
	if c.votes.seating != p.Version {
		c.votes.seating, c.votes.since = p.Version, time.Now()
	}
	after := *p
	after.Base = p.Next
	for given := true; given; {
		var err error
		if given, err = c.passVote(&after, ""); err != nil {
			c.warn("give a vote before the change ends", err)
			break
		}
	}
	return time.Since(c.votes.since) > seatLimit ||
		heir(&after, c.servers(), "", c.cfg.MaxVoters, func(string) bool { return true }) == nil && c.votesKnown(p)
}

// votesKnown reports whether every voter that is up knows all voters. A member that has not heard
// of a new voter refuses to vote for it. If its vote is needed for a majority, no leader could ever
// be elected again.
func (c *leader) votesKnown(p *membership.Placement) bool {
	servers := c.servers()
	for _, s := range servers {
		m, ok := p.Member(string(s.ID))
		if s.Suffrage != raft.Voter || m.ID == c.cfg.Self.ID || !ok || m.Down {
			continue
		}
		st, err := c.statusSoon(c.ctx, string(s.Address))
		if err != nil || slices.ContainsFunc(servers, func(v raft.Server) bool {
			return v.Suffrage == raft.Voter && !slices.ContainsFunc(st.Servers, func(x Server) bool { return x.ID == string(v.ID) && x.Voter })
		}) {
			return false
		}
	}
	return true
}

// AwaitsVote reports whether this member should have a vote and does not have it yet.
func (c *leader) AwaitsVote() bool {
	p, servers := c.Placement(), c.servers()
	i := slices.IndexFunc(servers, func(s raft.Server) bool { return string(s.ID) == c.cfg.Self.ID })
	if i < 0 || servers[i].Suffrage == raft.Voter || !mayVote(p, c.cfg.Self.ID) {
		return false
	}
	return heir(p, servers, "", c.cfg.MaxVoters, func(string) bool { return true }) != nil
}

// mayVote reports whether a member may get a vote. It must be on the ring and stay there, because a
// member that the running change removes would have to pass its vote on immediately.
func mayVote(p *membership.Placement, id string) bool {
	m, ok := p.Member(id)
	return ok && !m.Down && !m.NonVoter && membership.In(p.Base, id) && membership.In(p.Target, id)
}

// balanceVotes adjusts Raft's servers to the placement by at most one step. First it removes a
// removed member that is down or silent. Then it gives a vote to a member of the ring that has
// caught up, while there are fewer than max_voters. An even number of votes remains only if no
// further member can have one.
func (c *leader) balanceVotes(p *membership.Placement) {
	if time.Since(c.votes.looked) < min(votesEvery, c.cfg.Heartbeat) {
		return
	}
	c.votes.looked = time.Now()
	if c.moveServer(p) {
		return
	}
	if c.dropAbsent(p) || c.dropDeparted(p) || p.Stage != membership.StageStable {
		return
	}
	given, err := c.passVote(p, "")
	c.warn("give another member a vote", err)
	if given {
		c.votes.looked = time.Time{} // continue immediately, because an even number of votes should not last
	}
}

// moveServer updates the address of one member in Raft, and reports whether it did. The member must
// have registered the new address and answer there. If it was let in without its log, Raft knows
// the new address already.
func (c *leader) moveServer(p *membership.Placement) bool {
	servers := c.configured()
	for _, s := range servers {
		m, ok := p.Member(string(s.ID))
		if !ok || m.Address == string(s.Address) || !c.answersAt(m.ID, m.Address) {
			continue
		}
		to := m.Address
		if i := slices.IndexFunc(servers, func(o raft.Server) bool { return string(o.Address) == to }); i >= 0 {
			s, to = servers[i], nowhere(string(servers[i].ID)) // it is elsewhere now, and makes room first
		}
		c.log.Info("a member has another address", "member", string(s.ID), "address", to, "before", string(s.Address))
		err := c.changeServers(servers, func() raft.IndexFuture {
			// Despite its name, AddNonvoter leaves a voter its vote.
			return c.raft.AddNonvoter(s.ID, raft.ServerAddress(to), 0, queueTimeout)
		})
		c.warn("change the address of "+m.ID, err)
		return err == nil
	}
	return false
}

// passVote gives a vote to at most one member that should have one, and reports whether it did. It
// does not count the votes of members that leave or are about to, because others must first take
// their place.
func (c *leader) passVote(p *membership.Placement, leaving string) (given bool, err error) {
	servers := c.configured()
	next := heir(p, servers, leaving, c.cfg.MaxVoters, c.caughtUp)
	if next == nil {
		return false, nil
	}
	give := func() raft.IndexFuture { return c.raft.AddVoter(next.ID, next.Address, 0, queueTimeout) }
	if err := c.changeServers(servers, give); err != nil {
		return false, fmt.Errorf("a vote for %s: %w", next.ID, err)
	}
	return true, nil
}

// heir returns the server that should get a vote next, or nil if none should. See mayVote.
func heir(p *membership.Placement, servers []raft.Server, leaving string, maximum int, caughtUp func(addr string) bool) *raft.Server {
	voters, could := 0, 0
	var next *raft.Server
	for _, s := range servers {
		m, ok := p.Member(string(s.ID))
		if s.Suffrage == raft.Voter && (string(s.ID) == leaving || ok && m.Removed) {
			continue
		} else if s.Suffrage == raft.Voter {
			voters++
		} else if mayVote(p, string(s.ID)) && caughtUp(string(s.Address)) {
			could++
			if next == nil {
				next = &s
			}
		}
	}
	if wantedVotes(voters, could, maximum) <= voters {
		return nil
	}
	return next
}

// wantedVotes returns how many votes there should be, up to a limit. have is the number of votes
// now, and more is how many servers can get one. An odd number does not become an even one, because
// that would make the log no safer.
func wantedVotes(have, more, limit int) int {
	want := min(limit, have+more)
	if want%2 == 0 && want > have {
		want--
	}
	return max(want, have)
}

// dropDeparted removes one member that a change has removed, if the member is down or has been
// silent for long.
func (c *leader) dropDeparted(p *membership.Placement) bool {
	if c.votes.departed == nil {
		c.votes.departed = map[string]time.Time{}
	}
	for _, m := range p.Members {
		if m.State != membership.Standby || !m.Removed {
			delete(c.votes.departed, m.ID)
			continue
		}
		since, ok := c.votes.departed[m.ID]
		if !ok {
			since = time.Now()
			c.votes.departed[m.ID] = since
		}
		if m.ID == c.cfg.Self.ID || p.Keeps(m.ID) || !m.Down && time.Since(since) < departGrace {
			continue
		}
		ctx, done := context.WithTimeout(c.ctx, c.cfg.Heartbeat)
		err := c.letGo(ctx, m.ID, m.Incarnation)
		done()
		c.warn("let "+m.ID+" go", err)
		return err == nil
	}
	return false
}

// canSpare reports whether the voters that are up keep a majority without a given one.
func (c *leader) canSpare(id string) bool {
	voters, healthy := 0, 0
	p := c.Placement()
	for _, s := range c.servers() {
		if s.Suffrage != raft.Voter || string(s.ID) == id {
			continue
		}
		voters++
		if m, ok := p.Member(string(s.ID)); ok && !m.Down {
			healthy++
		}
	}
	return voters > 0 && healthy >= voters/2+1
}

func (c *leader) caughtUp(addr string) bool {
	s, err := c.statusSoon(c.ctx, addr)
	return err == nil && s.Applied+nearLog >= c.raft.AppliedIndex()
}
