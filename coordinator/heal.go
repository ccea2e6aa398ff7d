package coordinator

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"chainmail/admin"
	"chainmail/coordinator/membership"
)

// replaceAfterFactor, multiplied by Config.DownAfter, is how long the leader waits for a joining
// member or a voter that is down. The wait is short, because replacing them moves no copies. And a
// stalled join blocks all other changes, while a dead voter puts Raft's majority at risk.
const replaceAfterFactor = 10

// recheckInterval is the pause between two plans for a repair that is held back. Each plan asks all
// members.
const recheckInterval = 5 * time.Second

// Planner adds to Coordinator.Plan the estimates and checks that need the members' stores.
type Planner interface {
	Plan(ctx context.Context, q admin.ChangeRequest) (admin.ChangePlan, error)
}

// repairs is the state of the goroutine that checks and submits membership.Repairs.
type repairs struct {
	isRunning atomic.Bool
	began     time.Time // when it last started; only the leader loop uses it
	revision  uint64    // of the placement at that time; only the leader loop uses it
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
	return timeout > 0 && c.isDownFor(m, timeout)
}

// heal removes dead members from the ring, and puts them back when they return.
func (c *leader) heal(p *membership.Placement) {
	changes := membership.Repairs(p, c.isDead)
	// A rollback takes no member off the ring, so it needs no plan.
	if q, ok := membership.Rollback(p, c.isDead); ok {
		if _, _, r := membership.Preview(p, q); r.Code == membership.CodeOK {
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
		c.repair(changes)
	})
}

// repair submits the first of the changes that passes all checks. If none does, it records why the
// first one is held back.
func (c *leader) repair(changes []membership.ChangeCommand) {
	var held membership.HeldBack
	for _, q := range changes {
		check := c.checkRepair(q)
		if c.Placement().Version != q.ExpectVersion { // the result is about another ring
			return
		}
		if check.OK {
			c.submitAutomatic(q)
			return
		}
		if held.Check == "" {
			held = membership.HeldBack{Add: q.Add, Remove: q.Remove, Check: check.Name, Why: check.Why}
		}
	}
	r, err := c.tryPropose("record why a change is held back", membership.Command{HoldBack: &held})
	if err == nil && r.Code == membership.CodeOK && held.Check != "" {
		c.log.Warn("an automatic change is held back", "reason", held.String())
	}
}

// checkRepair plans a change of the leader. It returns the first check that fails, or one that is
// OK. Warnings count as failures, because no operator is there to accept them.
func (c *leader) checkRepair(q membership.ChangeCommand) admin.PlanCheck {
	request := admin.ChangeRequest{Add: q.Add, Remove: q.Remove, Retarget: q.Retarget, AllowMissingTypes: true}
	// Try the local checks first. They cost no requests, and a removal may be held back for days.
	p := c.Placement()
	checks, err := c.checks(p, request)
	// Dead members leave before others join, so a target that is large enough is not sufficient.
	// But if the joins wait for a dead member, only its removal leads to that target.
	isRemoved := func(w membership.Waiter) bool { return slices.Contains(q.Remove, w.Member) }
	need := membership.MaxReplicas(p)
	if len(p.Base)-len(q.Remove) < need && !slices.ContainsFunc(membership.Waiting(p), isRemoved) {
		checks = append(checks, admin.PlanCheck{Name: checkReplicas,
			Why: fmt.Sprintf("the ring could not hold %d replicas of each key until more members have joined", need)})
	}
	if check := firstFailure(q, checks, err); !check.OK || c.cfg.Planner == nil {
		return check
	}
	plan, err := c.cfg.Planner.Plan(c.ctx, request)
	return firstFailure(q, plan.Checks, err)
}

func firstFailure(q membership.ChangeCommand, checks []admin.PlanCheck, err error) admin.PlanCheck {
	if err != nil {
		return admin.PlanCheck{Name: "plan", Why: err.Error()}
	}
	for _, x := range checks {
		// A returning member improves a ring that is too small, and its types were accepted before.
		isHarmless := x.Name == checkTypes || x.Name == checkReplicas && len(q.Remove) == 0
		if !x.OK && !isHarmless {
			return x
		}
	}
	return admin.PlanCheck{OK: true}
}

func (c *leader) submitAutomatic(q membership.ChangeCommand) {
	q.Key = NewKey()
	q.By = c.cfg.Self.ID
	if r, err := c.tryPropose("change the ring because "+q.Why, membership.Command{Change: &q}); err == nil {
		c.log.Warn("the leader changes the ring", "change", r.ID, "reason", q.Why)
	}
}
