package coordinator

import (
	"context"
	"errors"
	"slices"
	"time"

	"chainmail/coordinator/membership"
)

const leaderInterval = 100 * time.Millisecond

// leader runs the leader loop, which performs the duties of the Raft leader. The loop runs on
// every member. On the others, it mainly watches for a missing leader.
type leader struct {
	*local
	*discovery
	*proposer
	nudge         chan struct{}
	health        health
	votes         votes
	repairs       repairs
	noLeader      noLeader
	earlyElection earlyElection
	leadingSince  time.Time // zero if this member is not the leader
	appliedTerm   uint64    // last term in which hasAppliedEarlierTerms succeeded
	notReady      uint64    // last revision at which the active step was not ready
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
		case <-w.C():
			p := c.Placement()
			// Every member records its cluster on disk, so that it never forms or joins another
			// one.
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
			// Newly elected. What this member has observed in an earlier term is out of date.
			c.leadingSince = time.Now()
			c.votes = votes{}
			c.health.reset()
			c.log.Info("leading", "member", c.cfg.Self.ID)
		}
		// With an old placement, the leader would remove voters that have joined since.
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
	// Without a failure detector, wait until every member has answered or failed a heartbeat.
	if c.cfg.Peers != nil || time.Since(c.leadingSince) > max(c.cfg.DownAfter, 2*c.cfg.Heartbeat) {
		c.markMembers(p)
		c.heal(c.Placement())
		c.releaseKept(c.Placement())
	}
	// Advance after heal, so that a member that has returned does not finish its own removal.
	p = c.Placement()
	if c.isStepReady(p) && c.promoteVotersBeforeLastStep(p) {
		advance := membership.Advance{Version: p.Version, Stage: p.Stage}
		c.tryPropose("advance the change", membership.Command{Advance: &advance})
	}
	c.reconcileServers(c.Placement())
	// Keys save pre-images while a snapshot runs, so one whose saver has died must end.
	for _, s := range p.Delivery.Snapshots {
		if timeOf(c.cfg.Clock.DueWall()).Sub(time.UnixMilli(s.Began)) > membership.SnapshotTTL {
			end := membership.DeliveryCommand{EndSnapshot: s.ID}
			c.tryPropose("end an abandoned snapshot", membership.Command{Delivery: &end})
		}
	}
}

// tryPropose proposes a command on behalf of the leader loop, and gives up after a heartbeat
// timeout. It logs a failure under the given description. The leader loop tries again in a later
// round.
func (c *leader) tryPropose(what string, cmd membership.Command) (membership.Result, error) {
	r, err := c.proposeWithTimeout(cmd)
	c.warn(what, err)
	return r, err
}

func (c *leader) proposeWithTimeout(cmd membership.Command) (membership.Result, error) {
	ctx, done := context.WithTimeout(c.ctx, c.cfg.Heartbeat)
	defer done()
	return c.propose(ctx, cmd)
}

func (c *leader) warn(what string, err error) {
	if err != nil && c.ctx.Err() == nil {
		c.log.Warn(what+" failed, trying again", "error", err)
	}
}

// releaseKept submits a change that moves single-replica keys to where the ring places them, once
// the member that kept them while it was down is back. See membership.Kept.
func (c *leader) releaseKept(p *membership.Placement) {
	if !p.ShouldRelease() {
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

// markMembers proposes a Mark command for each member whose health has changed.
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
		down = down || membership.IsDownUntilRegistered(m)
		isFull := c.cfg.Peers != nil && slices.Contains(c.cfg.Peers.FullDisks(), m.ID)
		hasChanged := down != m.Down || !down && isFull != m.DiskFull
		if hasChanged {
			mark := membership.Mark{Member: m.ID, Incarnation: m.Incarnation, Down: down, DiskFull: isFull}
			c.tryPropose("mark "+m.ID, membership.Command{Mark: &mark})
			c.log.Info("member marked", "member", m.ID, "down", down, "full", isFull)
		}
	}
}
