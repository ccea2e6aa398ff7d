package coordinator

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"chainmail/coordinator/membership"
)

const (
	votersInterval = time.Second
	// maxPromotionLag is the maximum number of entries by which a member may lag behind the leader
	// and still be promoted to voter.
	maxPromotionLag = 256
	// departGrace is how long the leader waits for a removed member: after its change, to report
	// that it has handed everything over, and during the change, to come back if it goes down.
	departGrace = 2 * time.Minute
	// promotionTimeout is how long the last step of a change waits for new voters to be promoted. A
	// member that still lags by then is promoted later.
	promotionTimeout = 5 * time.Second
)

// votes is the leader's state for promoting and removing Raft servers. Only the leader loop uses
// it.
type votes struct {
	looked    time.Time
	departed  map[string]time.Time // removed members, and when their departGrace began
	absent    map[string]time.Time // servers that have not registered, and when each was first seen
	waitingAt uint64               // version at which the last step began to wait for new voters
	since     time.Time            // when that wait began
}

// promoteVotersBeforeLastStep reports whether the active step may advance, as far as Raft's voters
// are concerned. Before the last step of a change ends, it promotes the members that should then be
// voters, and returns false until that is done or promotionTimeout has passed. An operator may stop
// any one member right after a change, so Raft's majority must not depend on a single voter.
func (c *leader) promoteVotersBeforeLastStep(p *membership.Placement) bool {
	if p.Stage != membership.StageSwitch || !slices.Equal(p.Next, p.Target) {
		return true
	}
	if c.votes.waitingAt != p.Version {
		c.votes.waitingAt, c.votes.since = p.Version, time.Now()
	}
	after := *p
	after.Base = p.Next
	for given := true; given; {
		var err error
		if given, err = c.promoteVoter(&after, ""); err != nil {
			c.warn("give a vote before the change ends", err)
			break
		}
	}
	return time.Since(c.votes.since) > promotionTimeout ||
		nextVoter(&after, c.servers(), "", c.cfg.MaxVoters, func(string) bool { return true }) == nil && c.votesKnown(p)
}

// votesKnown reports whether every voter that is up has all current voters in its configuration. A
// member refuses to vote for a candidate that it does not know as a voter. If its vote is needed
// for a majority, no leader could ever be elected again.
func (c *leader) votesKnown(p *membership.Placement) bool {
	servers := c.servers()
	for _, s := range servers {
		m, ok := p.Member(string(s.ID))
		if s.Suffrage != raft.Voter || m.ID == c.cfg.Self.ID || !ok || m.Down {
			continue
		}
		st, err := c.statusWithTimeout(c.ctx, string(s.Address))
		unknown := func(v raft.Server) bool { return v.Suffrage == raft.Voter && !st.hasVoter(string(v.ID)) }
		if err != nil || slices.ContainsFunc(servers, unknown) {
			return false
		}
	}
	return true
}

// AwaitsVote reports whether this member is a non-voter that is eligible for promotion while the
// cluster needs more voters.
func (c *leader) AwaitsVote() bool {
	p, servers := c.Placement(), c.servers()
	i := slices.IndexFunc(servers, func(s raft.Server) bool { return string(s.ID) == c.cfg.Self.ID })
	if i < 0 || servers[i].Suffrage == raft.Voter || !mayVote(p, c.cfg.Self.ID) {
		return false
	}
	return nextVoter(p, servers, "", c.cfg.MaxVoters, func(string) bool { return true }) != nil
}

// mayVote reports whether a member is eligible to become a voter. It must be up, and be on the
// ring both now and after the running change. A member that is leaving would have to be demoted
// again immediately.
func mayVote(p *membership.Placement, id string) bool {
	m, ok := p.Member(id)
	return ok && !m.Down && !m.NonVoter && membership.In(p.Base, id) && membership.In(p.Target, id)
}

// balanceVotes makes at most one change to Raft's configuration, to reconcile it with the
// placement. In order of priority, it updates an address, removes a server that never registered
// or has departed, or promotes a member of the ring that has caught up. The number of voters is
// limited by Config.MaxVoters, and stays even only if no further member can be promoted. Last, it moves a
// vote to another zone, for which it exceeds that limit by one for a moment.
func (c *leader) balanceVotes(p *membership.Placement) {
	if time.Since(c.votes.looked) < min(votersInterval, c.cfg.Heartbeat) {
		return
	}
	c.votes.looked = time.Now()
	if c.moveServer(p) {
		return
	}
	if c.dropAbsent(p) || c.dropDeparted(p) {
		return
	}
	// A change promotes its new voters before its last step. But it may take hours or be paused, so a
	// voter that was demoted must not wait for that.
	if p.Stage != membership.StageStable {
		if voters, _ := voterCounts(p, c.Status().Servers); voters%2 == 1 {
			return
		}
	}
	given, err := c.promoteVoter(p, "")
	c.warn("give another member a vote", err)
	if given {
		c.votes.looked = time.Time{} // run again at once, to keep an even number of voters brief
	} else {
		c.warn("spread the voters over the zones", c.spreadVotes(p))
	}
}

// moveServer updates at most one address in Raft's configuration, and reports whether it did. The
// member must have registered the new address and answer there. For a member that joined with an
// empty Raft log, addServer has already updated the address.
func (c *leader) moveServer(p *membership.Placement) bool {
	servers := c.configured()
	for _, s := range servers {
		m, ok := p.Member(string(s.ID))
		if !ok || m.Address == string(s.Address) || !c.answersAt(m.ID, m.Address) {
			continue
		}
		to := m.Address
		if i := slices.IndexFunc(servers, func(o raft.Server) bool { return string(o.Address) == to }); i >= 0 {
			// Another server still has this address in the configuration. Give it a placeholder
			// first.
			s, to = servers[i], placeholderAddress(string(servers[i].ID))
		}
		c.log.Info("a member has another address", "member", string(s.ID), "address", to, "before", string(s.Address))
		err := c.changeServers(servers, func() raft.IndexFuture {
			// For an existing voter, AddNonvoter changes only the address and does not demote it.
			return c.raft.AddNonvoter(s.ID, raft.ServerAddress(to), 0, queueTimeout)
		})
		c.warn("change the address of "+m.ID, err)
		return err == nil
	}
	return false
}

// promoteVoter promotes at most one member to voter, and reports whether it did. The member whose
// ID is given and members marked as removed are about to leave. They do not count as voters, so
// that their replacements are promoted before they go.
func (c *leader) promoteVoter(p *membership.Placement, leaving string) (given bool, err error) {
	servers := c.configured()
	next := nextVoter(p, servers, leaving, c.cfg.MaxVoters, c.caughtUp)
	if next == nil {
		return false, nil
	}
	if err := c.promote(servers, *next); err != nil {
		return false, fmt.Errorf("a vote for %s: %w", next.ID, err)
	}
	return true, nil
}

// promote gives a server a vote. It fails if Raft's configuration no longer equals servers.
func (c *leader) promote(servers []raft.Server, s raft.Server) error {
	return c.changeServers(servers, func() raft.IndexFuture { return c.raft.AddVoter(s.ID, s.Address, 0, queueTimeout) })
}

// demote takes a server's vote away. It fails if Raft's configuration no longer equals servers.
// With nil servers, it skips that check.
func (c *local) demote(servers []raft.Server, id raft.ServerID) error {
	return c.changeServers(servers, func() raft.IndexFuture { return c.raft.DemoteVoter(id, 0, queueTimeout) })
}

// nextVoter returns the server to promote to voter next, or nil if there is none. It prefers the zones
// with the fewest voters. See mayVote.
func nextVoter(p *membership.Placement, servers []raft.Server, leaving string, maximum int, caughtUp func(addr string) bool) *raft.Server {
	var voters, eligible []raft.Server
	for _, s := range servers {
		m, _ := p.Member(string(s.ID))
		if s.Suffrage == raft.Voter && string(s.ID) != leaving && !m.Removed {
			voters = append(voters, s)
		} else if s.Suffrage != raft.Voter && mayVote(p, string(s.ID)) {
			eligible = append(eligible, s)
		}
	}
	votes := zoneVotes(p, voters)
	slices.SortStableFunc(eligible, func(a, b raft.Server) int { return cmp.Compare(votes(a), votes(b)) })
	var ready []raft.Server
	for i := 0; i < len(eligible) && wantedVotes(len(voters), len(eligible), maximum) > len(voters); i++ {
		if caughtUp(string(eligible[i].Address)) { // this is a request, so do not ask more members than necessary
			ready = append(ready, eligible[i])
		}
		if wantedVotes(len(voters), len(ready), maximum) > len(voters) {
			return &ready[0]
		}
	}
	return nil
}

// wantedVotes returns how many voters Raft should have, given the numbers of current voters and of
// eligible non-voters, and an upper limit. The result is never below the current number. It grows
// only to an odd number, because an even number tolerates no additional failure.
func wantedVotes(have, more, limit int) int {
	want := min(limit, have+more)
	if want%2 == 0 && want > have {
		want--
	}
	return max(want, have)
}

// dropAbsent removes from Raft at most one server that the placement does not list, and reports
// whether it did. An unlisted voter is an initial voter that the first change left out, and is
// removed at once. An unlisted non-voter has joined, and is given time (departGrace) to register.
// If it stayed, Raft would try to reach it forever.
func (c *leader) dropAbsent(p *membership.Placement) bool {
	servers, absent := c.configured(), map[string]time.Time{}
	if c.raft.CurrentTerm() != c.appliedTerm { // another leader may have added members since p was read
		return false
	}
	for _, s := range servers {
		id := string(s.ID)
		if _, listed := p.Member(id); listed {
			continue
		}
		absent[id] = cmp.Or(c.votes.absent[id], time.Now())
		if s.Suffrage == raft.Voter || time.Since(absent[id]) > departGrace {
			err := c.removeServer(id, servers)
			c.warn("take "+id+" out of Raft, which never registered", err)
			return err == nil
		}
	}
	c.votes.absent = absent
	return false
}

// dropDeparted unregisters or demotes at most one member that a change has removed, and reports
// whether it did. Such a member calls Depart after the change, and has departGrace for that. It is
// unregistered at once if it is down, unless this leader has recently seen it up and the change still
// runs. Then it only loses its vote. Otherwise a short pause would make it exit with an error, and its
// restart would put it back on the ring.
func (c *leader) dropDeparted(p *membership.Placement) bool {
	if c.votes.departed == nil {
		c.votes.departed = map[string]time.Time{}
	}
	for _, m := range p.Members {
		if m.State != membership.Standby || !m.Removed {
			delete(c.votes.departed, m.ID)
			continue
		}
		if !m.Down && (p.Running != nil || c.votes.departed[m.ID].IsZero()) {
			c.votes.departed[m.ID] = time.Now()
		}
		mayDepart := (!m.Down || p.Running != nil) && time.Since(c.votes.departed[m.ID]) < departGrace
		switch {
		case m.ID == c.cfg.Self.ID || p.Keeps(m.ID):
		case !mayDepart:
			return c.tryRemove("let "+m.ID+" go", m)
		case m.Down && c.tryTakeVote(m.ID):
			return true
		}
	}
	return false
}

// tryTakeVote demotes a leaving member if it is a voter, and reports whether it did.
func (c *leader) tryTakeVote(id string) bool {
	servers := c.configured()
	if !hasVote(servers, id) {
		return false
	}
	err := c.takeVote(servers, id)
	c.warn("take the vote of "+id, err)
	return err == nil
}

// canSpare reports whether a majority of the remaining voters would be up if the voter id were
// removed.
func (c *leader) canSpare(id string) bool {
	rest := slices.DeleteFunc(c.Status().Servers, func(s Server) bool { return s.ID == id })
	voters, healthy := voterCounts(c.Placement(), rest)
	return healthy > voters/2
}

func (c *leader) caughtUp(addr string) bool {
	s, err := c.statusWithTimeout(c.ctx, addr)
	return err == nil && s.Applied+maxPromotionLag >= c.raft.AppliedIndex()
}
