package coordinator

import (
	"cmp"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"chainmail/coordinator/membership"
)

// replaceAfterFactor, multiplied by Config.DownAfter, is how long the leader waits for a joining
// member or a voter that is down. The wait is short, because replacing them moves no copies. And a
// stalled join blocks all other changes, while a dead voter puts Raft's majority at risk.
const replaceAfterFactor = 10

// recheckInterval is the pause between two plans for a repair that is held back. Each plan asks all
// members.
const recheckInterval = 5 * time.Second

// repairs is the state with which the leader checks and submits membership.Repairs. Except for
// isRunning, only the leader loop uses it.
type repairs struct {
	isRunning atomic.Bool // the goroutine repair runs
	began     time.Time   // when it last started
	revision  uint64      // of the placement at that time
	aborted   string      // ID of the last change that was aborted
	// abortedAt has, by member, when this leader noticed the abort of that member's removal.
	abortedAt map[string]time.Time
}

// noteAbort records the time for the members that the last aborted change of p was to remove.
func (r *repairs) noteAbort(p *membership.Placement) {
	maps.DeleteFunc(r.abortedAt, func(id string, _ time.Time) bool {
		_, isListed := p.Member(id)
		return !isListed
	})
	changes := p.Changes()
	i := slices.IndexFunc(changes, func(ch membership.Change) bool { return ch.Outcome == membership.Aborted })
	if i < 0 || changes[i].ID == r.aborted {
		return
	}
	r.aborted = changes[i].ID
	if r.abortedAt == nil {
		r.abortedAt = map[string]time.Time{}
	}
	for _, id := range changes[i].Remove {
		r.abortedAt[id] = time.Now()
	}
}

// isDownFor reports whether a member has been down for d. Only time under this leader counts.
// Without a leader, a member cannot register, and after an outage of the majority, the other
// members are probably about to start.
func (c *leader) isDownFor(m membership.Member, d time.Duration) bool {
	if !m.Down || time.Since(c.leadingSince) < d {
		return false
	}
	if m.Incarnation == 0 { // its copies were declared lost, so Config.Peers does not monitor it
		return c.health.silentFor(m.ID, d)
	}
	return c.health.down(m.ID, d)
}

// isDead reports whether the leader should stop waiting for a member.
func (c *leader) isDead(m membership.Member) bool {
	if m.State == membership.Joining {
		// It blocks the running change, and going on without it moves no copies.
		return c.isDownFor(m, replaceAfterFactor*c.cfg.DownAfter)
	}
	// A member that is shutting down cannot wait for long, and its copies in memory end with it.
	// The dead member's are gone already, so waiting for it would save no copying.
	isShuttingDown := func(o membership.Member) bool {
		return o.State == membership.Leaving && o.Cause == membership.CauseShutdown
	}
	timeout := c.cfg.RemoveDownAfter
	if m.State == membership.Active && !m.Durable && slices.ContainsFunc(c.Placement().Members, isShuttingDown) {
		timeout = min(timeout, replaceAfterFactor*c.cfg.DownAfter)
	}
	// The time begins anew at an abort. Otherwise an aborted removal would begin again at once.
	return timeout > 0 && c.isDownFor(m, timeout) && time.Since(c.repairs.abortedAt[m.ID]) >= timeout
}

// heal removes dead members from the ring, and puts them back when they return.
func (c *leader) heal(p *membership.Placement) {
	c.repairs.noteAbort(p)
	changes := membership.Repairs(p, c.isDead)
	// A rollback accepts what the members could object to, so it need not wait for their answers.
	if q, ok := membership.Rollback(p, c.isDead); ok {
		if dryRun(p, q).Code == membership.CodeOK {
			c.submitAutomatic(q)
			return
		}
		changes = slices.Insert(changes, 0, q) // so that the refusal is recorded
	}
	// Even without a change to make, an old record of a held-back one has to be cleared.
	isIdle := len(changes) == 0 && p.HeldBack.Check == ""
	isChecked := p.Revision == c.repairs.revision && time.Since(c.repairs.began) < recheckInterval
	if isIdle || isChecked {
		return
	}
	if wasRunning := c.repairs.isRunning.Swap(true); wasRunning {
		return
	}
	c.repairs.began = time.Now()
	c.repairs.revision = p.Revision
	c.wg.Go(func() { // a plan may wait seconds for a silent member, and the leader loop must not
		defer c.repairs.isRunning.Store(false)
		c.repair(p, changes)
	})
}

// repair submits the first of the changes that passes all checks. No operator is there to accept a
// warning, so if none passes, it records why the first one is held back.
func (c *leader) repair(p *membership.Placement, changes []membership.ChangeCommand) {
	var held membership.HeldBack
	for _, q := range changes {
		q, r := c.prepare(c.ctx, p, q)
		if c.Placement().Version != p.Version { // the result is about another ring
			return
		}
		if r.Code == membership.CodeOK {
			c.submitAutomatic(q)
			return
		}
		// A return is tried with a swap first. If it also fails alone, that is the cause.
		isSameReturn := len(q.Remove) == 0 && slices.Equal(q.Add, held.Add)
		if held.Check == "" || isSameReturn {
			held = membership.HeldBack{Add: q.Add, Remove: q.Remove, Check: cmp.Or(r.Check, "plan"), Why: r.Text}
		}
	}
	r, err := c.tryPropose("record why a change is held back", membership.Command{HoldBack: &held})
	if err == nil && r.Code == membership.CodeOK && held.Check != "" {
		c.log.Warn("an automatic change is held back", "reason", held.String())
	}
}

func (c *leader) submitAutomatic(q membership.ChangeCommand) {
	q.Key = NewKey()
	q.By = c.cfg.Self.ID
	if r, err := c.tryPropose("change the ring because "+q.Why, membership.Command{Change: &q}); err == nil {
		c.log.Warn("the leader changes the ring", "change", r.ID, "reason", q.Why)
	}
}
