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
	// registerGrace is how long a Raft server may take to register, before the leader removes it.
	registerGrace = 2 * time.Minute
	// promotionTimeout is how long the last step of a change waits for new voters to be promoted. A
	// member that still lags by then is promoted later.
	promotionTimeout = 5 * time.Second
)

// votes is the leader's state for promoting and removing Raft servers. Only the leader loop uses
// it.
type votes struct {
	checkedAt time.Time            // when reconcileServers last found nothing to do
	revision  uint64               // of the placement at that time
	absent    map[string]time.Time // servers that have not registered, and when each was first seen
	waitingAt uint64               // version at which the last step began to wait for new voters
	since     time.Time            // when that wait began
}

// promoteVotersBeforeLastStep reports whether the active step may advance, as far as Raft's voters
// are concerned. Before the last step of a change ends, it promotes the members that should then be
// voters, and returns false until that is done or promotionTimeout has passed. An operator may stop
// any one member right after a change, so Raft's majority must not depend on a single voter.
func (c *leader) promoteVotersBeforeLastStep(p *membership.Placement) bool {
	isLastStage := p.Stage == membership.StageSwitch && slices.Equal(p.Next, p.Target)
	if !isLastStage {
		return true
	}
	if c.votes.waitingAt != p.Version {
		c.votes.waitingAt = p.Version
		c.votes.since = time.Now()
	}
	// Only members of the base ring may vote, so choose them as if the step had ended.
	after := *p
	after.Base = p.Next
	for {
		promoted, err := c.promoteVoter(&after)
		c.warn("give a vote before the change ends", err)
		if !promoted {
			break
		}
	}
	if time.Since(c.votes.since) > promotionTimeout { // a slow member must not block the change
		return true
	}
	return !needsVoter(&after, c.servers(), c.cfg.MaxVoters) && c.allKnowVoters(p)
}

// needsVoter reports whether a member should be promoted, now or once it has caught up.
func needsVoter(p *membership.Placement, servers []raft.Server, maxVoters int) bool {
	assumeCaughtUp := func(string) bool { return true }
	return nextVoter(p, servers, maxVoters, assumeCaughtUp) != nil
}

// allKnowVoters reports whether every voter that is up has all current voters in its
// configuration. A member refuses to vote for a candidate that it does not know as a voter. If its
// vote is needed for a majority, no leader could ever be elected again.
func (c *leader) allKnowVoters(p *membership.Placement) bool {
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
	p := c.Placement()
	servers := c.servers()
	i := slices.IndexFunc(servers, func(s raft.Server) bool { return string(s.ID) == c.cfg.Self.ID })
	if i < 0 || servers[i].Suffrage == raft.Voter || !mayVote(p, c.cfg.Self.ID) {
		return false
	}
	return needsVoter(p, servers, c.cfg.MaxVoters)
}

// mayVote reports whether a member is eligible to become a voter. It must be up, and be on the
// ring both now and after the running change. A member that is leaving would have to be demoted
// again immediately.
func mayVote(p *membership.Placement, id string) bool {
	m, ok := p.Member(id)
	return ok && !m.Down && !m.NonVoter && membership.In(p.Base, id) && membership.In(p.Target, id)
}

// reconcileServers makes Raft's configuration follow the members' states and health, by at most one
// step. After a step, the next round follows at once, to keep an even number of voters brief.
func (c *leader) reconcileServers(p *membership.Placement) {
	isDue := time.Since(c.votes.checkedAt) >= min(votersInterval, c.cfg.Heartbeat)
	if !isDue && p.Revision == c.votes.revision {
		return
	}
	// A leaving member waits for its departure. The other steps send requests, and are less urgent.
	hasActed := c.finishDeparture(p)
	if !hasActed && isDue {
		hasActed = c.adjustServer(p)
	}
	if hasActed {
		c.votes.checkedAt = time.Time{}
		c.Nudge()
		return
	}
	c.votes.revision = p.Revision
	if isDue {
		c.votes.checkedAt = time.Now()
	}
}

// adjustServer moves, removes, promotes or demotes at most one server, and reports whether it did.
func (c *leader) adjustServer(p *membership.Placement) bool {
	if c.moveServer(p) {
		return true
	}
	if c.dropAbsent(p) {
		return true
	}
	return c.balanceVotes(p)
}

// balanceVotes promotes or demotes at most one member of the ring, and reports whether it did. The
// number of voters is limited by Config.MaxVoters, and stays even only if no further member can be
// promoted. It exceeds that limit by one while a vote moves from one member to another.
func (c *leader) balanceVotes(p *membership.Placement) bool {
	// A change promotes its new voters before its last step. But it may take hours or be paused,
	// so a voter that was demoted must not wait for that.
	if voters, _ := voterCounts(p, c.Status().Servers); p.Stage == membership.StageStable || voters%2 == 0 {
		promoted, err := c.promoteVoter(p)
		c.warn("give another member a vote", err)
		if promoted {
			return true
		}
	}
	servers := c.configured()
	isDead := func(m membership.Member) bool { return c.isDownFor(m, replaceAfterFactor*c.cfg.DownAfter) }
	s, ok := nextReplacement(p, servers, isDead, c.caughtUp)
	// Spreading the votes over the zones is less urgent, and waits until the ring is final.
	if !ok && p.Running == nil {
		s, ok = nextZoneMove(p, servers, c.cfg.Self.ID, c.cfg.MaxVoters)
		if ok && s.Suffrage != raft.Voter { // a voter that lags would delay commits
			ok = c.caughtUp(string(s.Address))
		}
	}
	if !ok || string(s.ID) == c.cfg.Self.ID { // the leader does not demote itself
		return false
	}
	// Wait until the last move has reached all voters. They refuse candidates that they do not
	// know.
	if !c.allKnowVoters(p) {
		return false
	}
	var err error
	if s.Suffrage == raft.Voter {
		err = c.demote(servers, s.ID)
	} else {
		err = c.promote(servers, s)
	}
	c.warn("move the vote of "+string(s.ID), err)
	return err == nil
}

// nextReplacement returns a non-voter to promote in place of a dead voter, or a dead voter to
// demote. The promotion comes first and makes the number of voters even. With an even number,
// demoting a dead voter lowers the majority and costs no live vote.
func nextReplacement(p *membership.Placement, servers []raft.Server, isDead func(membership.Member) bool,
	caughtUp func(addr string) bool) (raft.Server, bool) {
	var live, dead, eligible []raft.Server
	for _, s := range servers {
		m, _ := p.Member(string(s.ID))
		switch {
		case s.Suffrage == raft.Voter && isDead(m):
			dead = append(dead, s)
		case s.Suffrage == raft.Voter:
			live = append(live, s)
		case mayVote(p, m.ID):
			eligible = append(eligible, s)
		}
	}
	if len(dead) == 0 {
		return raft.Server{}, false
	}
	if (len(live)+len(dead))%2 == 0 {
		return dead[0], true
	}
	sortByZoneVotes(p, eligible, live)
	for _, s := range eligible {
		// A voter that lags would raise the majority without helping to reach it.
		if caughtUp(string(s.Address)) {
			return s, true
		}
	}
	return raft.Server{}, false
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
			s = servers[i]
			to = placeholderAddress(string(servers[i].ID))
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

// promoteVoter promotes at most one member to voter, and reports whether it did. Members that are
// about to lose their votes do not count as voters, so that their replacements are promoted first.
func (c *leader) promoteVoter(p *membership.Placement) (promoted bool, err error) {
	servers := c.configured()
	next := nextVoter(p, servers, c.cfg.MaxVoters, c.caughtUp)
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
	return c.changeServers(servers, func() raft.IndexFuture {
		return c.raft.AddVoter(s.ID, s.Address, 0, queueTimeout)
	})
}

// demote takes a server's vote away. It fails if Raft's configuration no longer equals servers.
// With nil servers, it skips that check.
func (c *local) demote(servers []raft.Server, id raft.ServerID) error {
	return c.changeServers(servers, func() raft.IndexFuture { return c.raft.DemoteVoter(id, 0, queueTimeout) })
}

// nextVoter returns the server to promote to voter next, or nil if there is none. It prefers the
// zones with the fewest voters. See mayVote.
func nextVoter(p *membership.Placement, servers []raft.Server, maximum int,
	caughtUp func(addr string) bool) *raft.Server {
	var voters, eligible []raft.Server
	for _, s := range servers {
		m, _ := p.Member(string(s.ID))
		// A voter that is about to lose its vote does not count, so that it gets a replacement.
		if s.Suffrage == raft.Voter && membership.In(p.Target, m.ID) && !m.NonVoter {
			voters = append(voters, s)
		} else if s.Suffrage != raft.Voter && mayVote(p, string(s.ID)) {
			eligible = append(eligible, s)
		}
	}
	sortByZoneVotes(p, eligible, voters)
	if wantedVotes(len(voters), len(eligible), maximum) == len(voters) {
		return nil
	}
	var ready []raft.Server
	for _, s := range eligible {
		if caughtUp(string(s.Address)) { // this is a request, so do not ask more members than necessary
			ready = append(ready, s)
		}
		// Begin only when enough members are ready to make the number of voters odd.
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
// demoted at once. An unlisted non-voter is given time (registerGrace) to register.
// If it stayed, Raft would try to reach it forever.
func (c *leader) dropAbsent(p *membership.Placement) bool {
	servers := c.configured()
	absent := map[string]time.Time{}
	if c.raft.CurrentTerm() != c.appliedTerm { // another leader may have added members since p was read
		return false
	}
	for _, s := range servers {
		id := string(s.ID)
		if _, listed := p.Member(id); listed {
			continue
		}
		absent[id] = cmp.Or(c.votes.absent[id], time.Now())
		var err error
		switch {
		case s.Suffrage == raft.Voter:
			err = c.takeVote(servers, id)
		case time.Since(absent[id]) > registerGrace:
			err = c.removeServer(servers, id)
		default:
			continue
		}
		c.warn("take "+id+" out of Raft, which never registered", err)
		return err == nil
	}
	c.votes.absent = absent
	return false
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
