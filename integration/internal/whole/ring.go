package whole

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
)

// placement returns the newest placement of the running members, or an empty one if none runs.
func (w *world) placement() *membership.Placement {
	if n := w.newest(); n != nil {
		return coordinator.Of(n).Placement()
	}
	return &membership.Placement{}
}

// wanted returns the numbers of the members that should be on the ring.
func (w *world) wanted() []int {
	return w.numbersOf(func(m *member) bool { return m.wantOnRing })
}

// numbersOf returns the numbers of the members that meet a condition.
func (w *world) numbersOf(matches func(*member) bool) (numbers []int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for i, m := range w.members {
		if matches(m) {
			numbers = append(numbers, i)
		}
	}
	return numbers
}

// checkHealed returns an error unless the cluster is stable, the ring is what the operator last
// asked for, and each running process is listed. supervise checks the processes that have ended.
func (w *world) checkHealed() error {
	if err := w.checkStable(); err != nil {
		return err
	}
	p := w.placement()
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, m := range w.members {
		if err := m.checkRecord(p); err != nil {
			return err
		}
	}
	return nil
}

// checkRecord compares a member's record in a stable placement with the model.
func (m *member) checkRecord(p *membership.Placement) error {
	record, isListed := p.Member(m.id)
	want := admin.Standby
	if m.wantOnRing {
		want = admin.Active
	}
	switch {
	case membership.In(p.Base, m.id) && !m.wantOnRing:
		return fmt.Errorf("the ring has %s, against the operator's last request", m.id)
	case !m.up:
		return nil
	case m.node == m.retiredNode:
		return fmt.Errorf("the operator has removed %s, but its process has not ended", m.id)
	case !isListed || record.Incarnation != m.node.Admin().Incarnation() || record.Down:
		return fmt.Errorf("%s runs with incarnation %d, but its record is %+v", m.id, m.node.Admin().Incarnation(), record)
	case hasArchive(m.dir):
		return fmt.Errorf("%s still has an archive", m.id)
	case record.State != want || record.Cause != admin.NoCause:
		return fmt.Errorf("%s is %s, want %s", m.id, record.StateText(), want)
	}
	return nil
}

// confirmHeldBack makes the change that the leader holds back, if its fault never ends. Only an operator
// may do that.
func (w *world) confirmHeldBack() {
	p := w.placement()
	q := admin.ChangeRequest{Add: p.HeldBack.Add, Remove: p.HeldBack.Remove, Retarget: p.Running != nil,
		ExpectVersion: p.Version, Accept: w.script.accepted()}
	if w.lacksReplacement(p) {
		q.Add = nil // substitutes were asked to leave, and would now be asked to stay
	} else if !w.hasWrongClock(p) {
		return
	}
	ctx, done := context.WithTimeout(context.Background(), defaultTimeout)
	defer done()
	w.newest().Coordinator().Submit(ctx, q) // after an error, the next call tries again
}

// lacksReplacement reports whether the held-back change removes members that are dead permanently, and
// whose zone or copies the others cannot take over.
func (w *world) lacksReplacement(p *membership.Placement) bool {
	dead := p.HeldBack.Remove
	wanted := w.wanted()
	isWanted := func(i int) bool { return slices.Contains(dead, memberID(i)) }
	if len(dead) == 0 || !membership.In(p.Target, dead[0]) || slices.ContainsFunc(wanted, isWanted) {
		return false
	}
	remaining := len(wanted)
	if p.Running != nil { // no other member can join until it has ended
		remaining = len(p.Target) - len(dead)
	}
	return remaining < slices.Max(slices.Collect(maps.Values(p.NextReplicas()))) || p.HeldBack.Check == admin.WarnZones
}

// hasWrongClock reports whether a member's return is held back for its clock, in a script whose clocks differ.
func (w *world) hasWrongClock(p *membership.Placement) bool {
	return p.HeldBack.Check == admin.WarnClock && len(p.HeldBack.Remove) == 0 && !w.script.clocksAgree()
}

// submit repeats an operator's request until the Raft log has it, and never after that.
func (w injector) submit(q admin.ChangeRequest) (change admin.Change) {
	q.By = "whole"
	q.Key = coordinator.NewKey()
	q.Accept = w.script.accepted()
	w.operate(fmt.Sprintf("submit %+v", q), func(ctx context.Context, c *coordinator.Coordinator) (err error) {
		change, err = c.Submit(ctx, q)
		return err
	})
	return change
}

// operate repeats an operator's command at any running member, until it succeeds.
func (w *world) operate(what string, try func(context.Context, *coordinator.Coordinator) error) {
	w.retry(what, healTimeout, func(ctx context.Context) error {
		n := w.newest()
		if n == nil {
			return errors.New("no member runs")
		}
		return try(ctx, coordinator.Of(n))
	})
}

// retry repeats an operator's command until it succeeds, and reports whether it has in time.
func (w *world) retry(what string, timeout time.Duration, try func(context.Context) error) bool {
	var err error
	for end := time.Now().Add(timeout); time.Now().Before(end); time.Sleep(500 * time.Millisecond) {
		ctx, done := context.WithTimeout(context.Background(), 30*time.Second)
		err = try(ctx)
		done()
		if err == nil {
			return true
		}
	}
	w.found.add("operator", "%s: %v", what, err)
	return false
}

// awaitRecord waits until the record of member i meets a condition, or until the timeout.
func (w injector) awaitRecord(i int, timeout time.Duration, matches func(admin.Member) bool) {
	for end := time.Now().Add(timeout); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		if record, _ := w.placement().Record(memberID(i)); matches(record) {
			return
		}
	}
}
