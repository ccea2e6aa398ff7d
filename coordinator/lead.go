package coordinator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"chainmail/coordinator/membership"
)

const leaderInterval = 100 * time.Millisecond

// leader runs the leader loop, which performs the duties of the Raft leader. The loop runs on
// every member. On the others, it mainly watches for a missing leader.
type leader struct {
	*local
	*discovery
	*proposer
	nudge          chan struct{}
	health         health
	votes          votes
	noLeader       noLeader
	earlyElection  earlyElection
	leadingSince   time.Time // zero if this member is not the leader
	appliedTerm    uint64    // last term in which hasAppliedEarlierTerms succeeded
	notReady       uint64    // last revision at which the active step was not ready
	refusedAt      uint64    // last revision at which an automatic removal was rejected
	lastUnregister time.Time // last attempt to unregister a standby

	// warnedPinned has, for each down member that is not removed because it has pinned keys, the
	// revision at which the last warning was logged.
	warnedPinned map[string]uint64
}

// lead is the loop that performs the Raft leader's duties, such as advancing changes, marking
// members down and promoting voters. Its actions depend only on the placement and on current
// observations, so a new leader continues the same work.
func (c *leader) lead() {
	w := c.Watch()
	defer w.Close()
	tick := time.NewTicker(leaderInterval)
	defer tick.Stop()
	leading := c.raft.LeaderCh() // not Config.NotifyCh, which blocks Raft until it is read
	for {
		select {
		case <-c.ctx.Done():
			return
		case <-leading:
		case p := <-w.C():
			if err := errors.Join(c.Bind(p.ClusterID), c.noteFormed(p)); err != nil {
				c.log.Error("cannot note that the cluster is formed", "error", err)
			}
		case <-tick.C:
		case <-c.nudge:
		}
		c.warnIfNoLeader(time.Now())
		c.campaignIfLeaderGone(time.Now())
		if !c.IsLeader() {
			if !c.leadingSince.IsZero() {
				c.leadingSince = time.Time{}
				c.health.noteLeadershipLost()
			}
			continue
		}
		if c.leadingSince.IsZero() {
			c.leadingSince = time.Now()
			c.votes = votes{}
			c.health.reset()
			c.warnedPinned = map[string]uint64{}
			c.log.Info("leading", "member", c.cfg.Self.ID)
		}
		if c.hasAppliedEarlierTerms() {
			c.reconcile()
		}
	}
}

// hasAppliedEarlierTerms waits until this leader has applied the entries of earlier terms, and
// reports whether it has. Until then, its placement may come from an old snapshot, while Raft's
// configuration is already current. Acting on that mismatch, it would remove voters that have
// joined since.
func (c *leader) hasAppliedEarlierTerms() bool {
	if term := c.raft.CurrentTerm(); term != c.appliedTerm {
		if _, err := c.readLinearizable(c.ctx); err != nil {
			return false
		}
		c.appliedTerm = term
	}
	return true
}

func (c *leader) reconcile() {
	p := c.Placement()
	if p.ClusterID == "" || len(p.Base) == 0 {
		c.initCluster(p)
		return
	}
	if c.isStepReady(p) && c.promoteVotersBeforeLastStep(p) {
		c.tryPropose("advance the change", membership.Command{Advance: &membership.Advance{Version: p.Version, Stage: p.Stage}})
	}
	// Without a failure detector, wait until every member has answered or failed a heartbeat.
	if c.cfg.Peers != nil || time.Since(c.leadingSince) > max(c.cfg.DownAfter, 2*c.cfg.Heartbeat) {
		c.markMembers(p)
		c.removeDeadMembers(p)
		c.releaseKept(c.Placement())
	}
	c.balanceVotes(p)
	for _, s := range p.Delivery.Snapshots {
		if time.Since(time.UnixMilli(s.Began)) > membership.SnapshotTTL {
			c.tryPropose("end an abandoned snapshot", membership.Command{Delivery: &membership.DeliveryCommand{EndSnapshot: s.ID}})
		}
	}
}

// tryPropose proposes a command on behalf of the leader loop, and gives up after a heartbeat
// timeout. It logs a failure under the given description. The leader loop tries again in a later
// round.
func (c *leader) tryPropose(what string, cmd membership.Command) (membership.Result, error) {
	ctx, done := context.WithTimeout(c.ctx, c.cfg.Heartbeat)
	defer done()
	r, err := c.propose(ctx, cmd)
	c.warn(what, err)
	return r, err
}

// tryRemove removes a member from Raft and from the placement, and reports whether it succeeded.
// It gives up after a heartbeat timeout, and logs a failure.
func (c *leader) tryRemove(what string, m membership.Member) bool {
	ctx, done := context.WithTimeout(c.ctx, c.cfg.Heartbeat)
	defer done()
	err := c.removeMember(ctx, m.ID, m.Incarnation)
	c.warn(what, err)
	return err == nil
}

func (c *leader) warn(what string, err error) {
	if err != nil && c.ctx.Err() == nil {
		c.log.Warn(what+" failed, trying again", "error", err)
	}
}

// releaseKept submits a change that moves single-replica keys to where the ring places them, once
// the member that kept them while it was down is back. See membership.Kept.
func (c *leader) releaseKept(p *membership.Placement) {
	if !p.Releasable() {
		return
	}
	q := membership.ChangeCommand{Release: true, ExpectVersion: p.Version, Key: NewKey(), By: c.cfg.Self.ID}
	q.Why = "member " + p.Kept[len(p.Kept)-1].Member + " is back with the only copies of keys"
	c.tryPropose("move keys with one replica", membership.Command{Change: &q})
}

// isStepReady reports whether the active step is ready to advance. It caches a negative result
// until the revision changes.
func (c *leader) isStepReady(p *membership.Placement) bool {
	if p.Stage == membership.StageStable || p.Revision == c.notReady {
		return false
	}
	if !membership.Ready(p) {
		c.notReady = p.Revision
		return false
	}
	return true
}

// markMembers proposes a Mark command for each member that has gone down or come back up.
func (c *leader) markMembers(p *membership.Placement) {
	asked := map[string]bool{} // members that get heartbeats
	for _, s := range c.servers() {
		asked[string(s.ID)] = true
	}
	for _, m := range p.Members {
		// A member that is marked down stays down until it answers this leader. It is not enough
		// that health.down returns false: a new leader has not observed the member for long enough
		// yet.
		staysDown := m.Down && !(asked[m.ID] && c.health.answers(m.ID))
		down := m.ID != c.cfg.Self.ID && (staysDown || c.health.down(m.ID, c.cfg.DownAfter))
		down = down || m.Phase == membership.Stopped // ignore heartbeats from before its shutdown
		if down != m.Down {
			c.tryPropose("mark "+m.ID, membership.Command{Mark: &membership.Mark{Member: m.ID, Incarnation: m.Incarnation, Down: down}})
			c.log.Info("member marked", "member", m.ID, "down", down)
		}
	}
}

// StayOut tells the coordinator whether this member is leaving. A leaving member does not ask to
// rejoin the Raft group after it was removed from it.
func (c *Coordinator) StayOut(on bool) { c.departed.Store(on) }

// Depart tells the leader that this incarnation, which a change has removed, has handed over all
// its copies. It returns once the member is no longer in the Raft group. If a newer incarnation
// has registered meanwhile, Depart returns ErrRemoved and does not affect that one.
func (c *Coordinator) Depart(ctx context.Context, incarnation uint64) error {
	_, err := c.leaderRequest(ctx, KindDepart, encodeJSON(departRequest{c.cfg.Self.ID, incarnation}))
	return err
}

// removeMember removes a departed incarnation from Raft's configuration and from the placement. It
// does not affect a newer incarnation of the same member.
func (c *leader) removeMember(ctx context.Context, id string, incarnation uint64) error {
	if !c.IsLeader() {
		return ErrNotLeader
	}
	// Read Raft's configuration before the placement. If a newer incarnation changes the
	// configuration after this point, removeServer fails.
	servers := c.configured()
	p, err := c.readLinearizable(ctx) // a new leader may not know yet that the member is back
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNotLeader, err)
	}
	m, listed := p.Member(id)
	if !listed && slices.Contains(p.Banned, membership.Ban{Member: id, Incarnation: incarnation}) {
		// Already unregistered. If Raft has a server with this ID, it is a newer incarnation that
		// has not registered yet.
		return nil
	}
	if listed && m.Incarnation != incarnation {
		return fmt.Errorf("incarnation %x of member %s departs, but %x is listed: %w", incarnation, id, m.Incarnation, ErrRemoved)
	}
	if p.Places(id) {
		return fmt.Errorf("member %s is still on the ring at version %d; remove it with a change first", id, p.Version)
	}
	if p.Keeps(id) {
		return fmt.Errorf("member %s has the only copies of keys with one replica at version %d; "+
			"wait until they have moved, or declare them lost", id, p.Version)
	}
	if id == c.cfg.Self.ID {
		c.handOverLeadership(ctx)
		return ErrNotLeader
	}
	if err := c.removeServer(id, servers); err != nil {
		return err
	}
	if !listed {
		return nil
	}
	_, err = c.propose(ctx, membership.Command{Unregister: &membership.Unregister{Member: id, Incarnation: incarnation}})
	return err
}

// takeVote demotes the voter id, which is leaving. It fails if Raft's configuration no longer equals
// servers, or if the vote is still needed. The caller then tries again later.
func (c *leader) takeVote(servers []raft.Server, id string) error {
	// If a non-voter can replace the leaving voter, promote it first. Otherwise the next
	// failure could cost the majority.
	if given, err := c.promoteVoter(c.Placement(), id); err != nil {
		return fmt.Errorf("member %s has a vote that nobody could take over: %w", id, err)
	} else if given {
		return fmt.Errorf("member %s has a vote that another takes over now; try again", id)
	}
	if !c.canSpare(id) {
		return fmt.Errorf("member %s has a vote that is needed now; try again later", id)
	}
	if err := c.demote(servers, raft.ServerID(id)); err != nil {
		return fmt.Errorf("%w: %w", ErrNotLeader, err)
	}
	return nil
}

// removeServer removes a server from Raft, demoting it first if it is a voter. It fails if Raft's
// configuration no longer equals servers.
func (c *leader) removeServer(id string, servers []raft.Server) error {
	for i, s := range servers {
		if string(s.ID) != id {
			continue
		}
		if s.Suffrage == raft.Voter {
			if err := c.takeVote(servers, id); err != nil {
				return err
			}
			servers = slices.Clone(servers)
			servers[i].Suffrage = raft.Nonvoter
		}
		remove := func() raft.IndexFuture { return c.raft.RemoveServer(s.ID, 0, queueTimeout) }
		if err := c.changeServers(servers, remove); err != nil {
			return fmt.Errorf("%w: %w", ErrNotLeader, err)
		}
	}
	return nil
}
