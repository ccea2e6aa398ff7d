package whole

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"chainmail"
	"chainmail/admin"
)

// minRingSize is the number of members that the operator keeps, so that Raft survives a crash.
const minRingSize = 3

// prepareLifecycle adapts s to steps with lifecycleFaults.
func (s *Script) prepareLifecycle(r *rand.Rand) {
	s.Founders = max(s.Founders, pick(r, 3, 4, 5))
	s.ByHand = s.ByHand || s.Founders%2 == 0 // bootstrap_expect must be odd
	s.Durable = s.Durable || s.hasStep(MissingStores, Clone, DistantClone)
	s.RemoveDownAfter = time.Duration(5+r.IntN(15)) * time.Second
	s.Length = time.Minute
	s.keepEvents(Slow, Fill, Cut, CutBoth, Isolate, Split)
	if s.hasStep(Clone, DistantClone) { // if nobody reaches the original, a clone is like a moved disk
		s.keepEvents(Slow, Fill)
	}
}

// runLifecycle runs a step with one of lifecycleFaults or outageFaults, and reports whether the
// cluster has healed. ring has the members of the ring, with the victims first.
func (w injector) runLifecycle(x Step, ring []int) bool {
	if !w.settle() {
		return false
	}
	if x.PinsAt != nil {
		return w.runWithPinnedKeys(x, ring)
	}
	w.injectLifecycleFault(x, ring)
	return w.settle()
}

func (w injector) injectLifecycleFault(x Step, ring []int) {
	defer w.beginFault()()
	victims := ring[:min(x.Count, len(ring))]
	for _, i := range victims {
		w.update(i, func(m *member) { m.wasVictim = true })
	}
	if x.Latency > 0 {
		for _, l := range w.linksOf(ring) {
			w.delay(l.from, l.to, x.Latency)
			defer w.delay(l.from, l.to, 0)
		}
	}
	switch x.Kind {
	case LongCrash:
		w.killAll(victims)
		w.awaitRemoval(x, victims[0])
		w.startAll(victims)
	case LongPartition:
		w.breakDuring(func() { w.awaitRemoval(x, victims[0]) }, w.linksOf(victims)...)
	case MissingStores:
		w.runWithoutStores(x, victims)
	case Clone, DistantClone:
		w.runClones(x, victims[0])
	case Retire, RetireAndCrash, RetireDead:
		w.retireAndRestart(x, victims)
	case Shutdown:
		w.leaveUntilRestart(x, victims[0])
	case ZoneOutage:
		w.loseZone(x, ring)
	case Rivals:
		w.runRivals(x, victims)
	case Replace, ReplaceDead, ReplaceRemoved, ReplaceAborted, ReplaceByDead:
		w.replace(x, victims[0])
	}
	time.Sleep(stepPause) // the victims return with the same latency
}

// linksOf returns all links from and to the given members.
func (w injector) linksOf(numbers []int) (out []link) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for i, a := range w.members {
		for j, b := range w.members {
			if i != j && (slices.Contains(numbers, i) || slices.Contains(numbers, j)) {
				out = append(out, link{a.id, b.id})
			}
		}
	}
	return out
}

func (w *world) killAll(numbers []int) {
	for _, i := range numbers {
		w.kill(i)
	}
}

// startAll starts members, and reports whether all of them run.
func (w *world) startAll(numbers []int) bool {
	ok := true
	for _, i := range numbers {
		if w.start(i) == nil {
			ok = false
		}
	}
	return ok
}

// awaitRemoval waits until the removal of member i has reached the state x.Until, and after Left
// for x.Lasts more. It gives up if the removal is held back or stuck.
func (w injector) awaitRemoval(x Step, i int) {
	timeout := w.script.RemoveDownAfter + 3*stepPause
	w.awaitRecord(i, timeout, func(m admin.Member) bool { return m.State >= x.Until })
	if x.Until == admin.Left {
		time.Sleep(x.Lasts)
	}
}

// retireAndRestart removes members permanently, and starts them again. They must stay off the ring.
func (w injector) retireAndRestart(x Step, victims []int) {
	first := victims[0]
	if x.Kind == RetireDead {
		w.kill(first)
		time.Sleep(x.Lasts) // the leader may remove it first
	}
	var loss sync.WaitGroup
	if x.DiskLoss != nil {
		loss.Go(func() { w.loseDiskInChange(*x.DiskLoss) })
	}
	w.retire(victims)
	loss.Wait()
	w.awaitRemoval(x, first)
	switch x.Kind {
	case Retire:
		w.settle()
	case RetireAndCrash:
		w.kill(first)
	}
	w.startAll(victims)
}

// retire asks for a ring without the victims. Other members replace them if too few would remain.
func (w injector) retire(victims []int) {
	for len(w.wanted())-len(victims) < minRingSize {
		i := w.findOrAddStandby()
		w.update(i, func(m *member) {
			m.wantOnRing = true
			m.isRetired = false
		})
		w.start(i)
	}
	for _, i := range victims {
		w.update(i, func(m *member) {
			m.wantOnRing = false
			m.isRetired = true
			m.retiredNode = m.node
		})
	}
	w.submitWanted()
}

// submitWanted asks for a ring of the members that should be on it.
func (w injector) submitWanted() admin.Change {
	var q admin.ChangeRequest
	for _, i := range w.wanted() {
		q.Members = append(q.Members, memberID(i))
	}
	return w.submit(q)
}

// findOrAddStandby returns the number of a member that was retired earlier, or else of a new one.
func (w injector) findOrAddStandby() int {
	w.mu.Lock()
	i := slices.IndexFunc(w.members, func(m *member) bool { return m.isRetired })
	w.mu.Unlock()
	if i < 0 {
		return w.add(false)
	}
	return i
}

// leaveUntilRestart lets member i leave, kills it at the state x.Until, and starts it again.
func (w injector) leaveUntilRestart(x Step, i int) {
	w.update(i, func(m *member) { m.stopping = true })
	node := w.snapshot(i).node
	var leaving sync.WaitGroup
	leaving.Go(func() {
		if err := node.Leave(context.Background(), chainmail.UntilRestart(), chainmail.Accept(w.script.accepted()...)); err != nil {
			w.log.Warn("leave", "member", node.ID(), "error", err)
		}
		w.kill(i)
	})
	w.awaitRemoval(x, i)
	w.update(i, func(m *member) { w.allowDelay(crashDelay) }) // it may still own keys
	w.kill(i)
	leaving.Wait()
	w.start(i)
}
