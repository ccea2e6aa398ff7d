package whole

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
)

// swapOutcomes lists what is counted of the swaps that have really begun. Other faults may keep a
// step from having one.
var swapOutcomes = []string{"done", "dead-leaver", "dead-heir", "aborted", "leaver-added", "leaver-came-back"}

// Swap has the details of a step with one of swapFaults.
type Swap struct {
	Stage   membership.Stage // in which it is aborted, or the new member crashes
	Returns bool             // the operator adds the victim again afterwards
}

// drawSwaps adds steps with swapFaults to most scripts that have lifecycleFaults.
func (s *Script) drawSwaps() {
	r := rand.New(rand.NewPCG(s.Seed, 71)) // separate, so that the rest of the script stays
	if !s.hasStep(lifecycleFaults...) {
		return
	}
	for range r.IntN(4) {
		s.Steps = append(s.Steps, Step{Kind: pick(r, swapFaults...), Who: r.IntN(s.Founders), Count: 1,
			Lasts: time.Duration(r.IntN(25)) * time.Second, Latency: pick[time.Duration](r, 2, 5, 20) * time.Millisecond,
			Swap: &Swap{Stage: pick(r, membership.StageCopy, membership.StageSwitch), Returns: r.IntN(2) == 0}})
	}
}

// runSwap runs a step with one of swapFaults, and reports whether the cluster has healed. It first
// grows the ring until a swap saves copies, and picks a victim that is not alone in its zone.
func (w injector) runSwap(x Step, ring []int) bool {
	for len(ring) <= max(w.script.Replicas, zoneCount) {
		i := w.findOrAddStandby()
		if !w.settle() {
			return false
		}
		w.recall(i)
		w.submitWanted()
		ring = append(ring, i)
	}
	hasZonePeer := func(i int) bool {
		return slices.ContainsFunc(ring, func(j int) bool { return j != i && w.script.zoneOf(j) == w.script.zoneOf(i) })
	}
	first := slices.IndexFunc(ring, hasZonePeer)
	victim := ring[first]
	before := w.swaps["done"]
	if !w.runLifecycle(x, slices.Concat(ring[first:], ring[:first])) {
		return false
	}
	if x.Swap.Returns && !w.snapshot(victim).wantOnRing {
		w.recall(victim)
		w.submitWanted()
		if !w.settle() {
			return false
		}
		w.swaps["leaver-added"] += w.swaps["done"] - before
	}
	return true
}

// setWanted records the operator's last request about member i.
func (w *world) setWanted(i int, isWanted bool) {
	w.update(i, func(m *member) {
		m.wantOnRing = isWanted
		m.isRetired = !isWanted
	})
}

// recall starts a member that the operator wants on the ring again. One that has kept keys with one replica
// hands them over first, and exits, so it is started twice.
func (w *world) recall(i int) {
	if slices.ContainsFunc(w.placement().Kept, func(k membership.Kept) bool { return k.Member == memberID(i) }) {
		w.start(i)
		w.settle()
	}
	w.setWanted(i, true)
	w.start(i)
}

// replace replaces a member by another one of its zone, with the fault of x.
func (w injector) replace(x Step, victim int) {
	heir := w.standbyInZone(w.script.zoneOf(victim))
	w.recall(heir)
	w.awaitRecord(heir, stepPause, func(m admin.Member) bool { return m.Incarnation != 0 && m.State == admin.Standby })
	change := w.submitSwap(x, victim, heir)
	hasBegun := w.awaitSwap(x.Swap.Stage, victim, heir)
	count := func(outcome string) {
		if hasBegun {
			w.swaps[outcome]++
		}
	}
	switch x.Kind {
	case ReplaceAborted:
		if w.abortSwap(change.ID, victim, heir) {
			count("aborted")
			return
		}
	case ReplaceByDead:
		count("dead-heir")
		w.update(heir, func(m *member) { m.wasVictim = true })
		w.kill(heir)
		time.Sleep(x.Lasts) // the leader may go on without it
		w.start(heir)
		return
	case ReplaceDead:
		count("dead-leaver")
	case ReplaceRemoved:
		count("leaver-came-back")
		w.awaitRecord(heir, healTimeout, func(m admin.Member) bool { return m.State == admin.Active })
		time.Sleep(x.Lasts / 10) // it may still be listed, or have left
		w.start(victim)
	}
	if w.settle() {
		count("done")
	}
}

// standbyInZone returns the number of a member of the zone that is not meant to be on the ring.
func (w injector) standbyInZone(zone string) int {
	for {
		retired := w.numbersOf(func(m *member) bool { return m.isRetired })
		if k := slices.IndexFunc(retired, func(i int) bool { return w.script.zoneOf(i) == zone }); k >= 0 {
			return retired[k]
		}
		w.setWanted(w.add(false), false)
	}
}

// submitSwap kills the victim if x says so, and submits the change in which the heir takes its place.
func (w injector) submitSwap(x Step, victim, heir int) (change admin.Change) {
	switch x.Kind {
	case ReplaceDead:
		w.kill(victim)
		w.awaitRecord(victim, stepPause, func(m admin.Member) bool { return m.Down })
	case ReplaceRemoved: // no operator removes the victim, so the leader puts it back when it runs again
		w.kill(victim)
		w.awaitRemoval(Step{Until: admin.Leaving}, victim)
		q := admin.ChangeRequest{Add: []string{memberID(heir)}, Key: coordinator.NewKey(), Accept: w.script.accepted()}
		w.operate("add "+memberID(heir), func(ctx context.Context, c *coordinator.Coordinator) (err error) {
			q.Retarget = c.Placement().Running != nil
			change, err = c.Submit(ctx, q)
			return err
		})
		return change
	}
	w.setWanted(victim, false)
	return w.submitWanted()
}

// awaitSwap waits until the swap of two members has reached a stage. It returns false if no change
// runs any more, or if other faults delay it.
func (w injector) awaitSwap(stage membership.Stage, victim, heir int) bool {
	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(time.Millisecond) {
		p := w.placement()
		leavers := membership.Inheritances(membership.Steps(p))
		if leavers[memberID(heir)] == memberID(victim) && p.Stage >= stage {
			return true
		}
		if p.Running == nil {
			break
		}
	}
	return false
}

// abortSwap aborts a change, and reports whether that was in time. If so, the operator accepts the
// ring that results.
func (w injector) abortSwap(id string, victim, heir int) bool {
	var change admin.Change
	var after *membership.Placement
	w.operate("abort "+id, func(ctx context.Context, c *coordinator.Coordinator) (err error) {
		if change, err = c.Abort(ctx, id); err == nil {
			after, err = c.LeaderPlacement(ctx)
		}
		return err
	})
	if change.Outcome != admin.Aborted || after == nil {
		return false
	}
	for _, i := range []int{victim, heir} {
		w.setWanted(i, slices.Contains(after.Wanted(), memberID(i)))
	}
	return true
}
