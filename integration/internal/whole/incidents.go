package whole

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"chainmail"
	"chainmail/admin"
)

// Incident is a fault or a request that takes members through their life cycle. The incidents of a
// script run one after the other, and the cluster must heal after each. Events overlap them.
type Incident struct {
	Kind  IncidentKind
	Who   int // position of the first victim among the members of the ring; the others follow it
	Count int // number of victims
	Lasts time.Duration
	// Until is the state of the first victim at which an outage ends, or at which a crash interrupts
	// its removal.
	Until admin.State
	// Latency is the delay of all links. Without it, a removal ends too soon to be interrupted.
	Latency time.Duration
}

// IncidentKind tells what an Incident does.
type IncidentKind string

// Kinds of incidents.
const (
	LongCrash      IncidentKind = "crash for longer than remove_down_after"
	LongPartition  IncidentKind = "partition for longer than remove_down_after"
	MissingStores  IncidentKind = "start without the stores, and put them back"
	Clone          IncidentKind = "start clones"
	DistantClone   IncidentKind = "start clones that cannot reach the original"
	Retire         IncidentKind = "retire, and start again"
	RetireAndCrash IncidentKind = "retire, crash during the removal, and start again"
	RetireDead     IncidentKind = "crash, retire, and start again"
	Shutdown       IncidentKind = "leave until the restart"
)

// minRingSize is the number of members that the operator keeps, so that Raft survives a crash.
const minRingSize = 3

// drawIncidents turns s into a script about the life cycle of members.
func (s *Script) drawIncidents(r *rand.Rand) {
	s.Founders = max(s.Founders, pick(r, 3, 4, 5))
	s.ByHand = s.ByHand || s.Founders%2 == 0 // bootstrap_expect must be odd
	s.Durable = s.Durable || r.IntN(4) > 0
	s.RemoveDownAfter = time.Duration(5+r.IntN(15)) * time.Second
	// Less work and idle time pay for the additional members and disks.
	s.Pause = max(s.Pause, 500*time.Millisecond)
	s.Big = min(s.Big, 10_000)
	s.Length = time.Minute
	s.Rest = 2 * s.RemoveDownAfter
	s.Visitors = 0

	kinds := []IncidentKind{LongCrash, LongCrash, LongPartition, LongPartition, Retire, RetireAndCrash, RetireDead, Shutdown}
	if s.Durable {
		kinds = append(kinds, MissingStores, MissingStores, MissingStores, Clone, DistantClone)
	}
	overlapping := []What{Slow, Cut, CutBoth, Isolate, Split}
	for range 2 + r.IntN(4) {
		x := Incident{Kind: pick(r, kinds...), Who: r.IntN(s.Founders), Count: pick(r, 1, 1, 2),
			Lasts: time.Duration(r.IntN(25)) * time.Second, Until: pick(r, admin.Leaving, admin.Draining, admin.Left),
			Latency: pick[time.Duration](r, 0, 2, 5) * time.Millisecond}
		switch x.Kind {
		case MissingStores:
			x.Count = pick(r, 1, 2, s.Founders)
		case Clone, DistantClone:
			x.Count = 1
			overlapping = []What{Slow} // if nobody reaches the original, a clone is like a moved disk
		case Shutdown:
			x.Count = 1
		case LongCrash:
			if !s.Durable { // two crashes would lose writes
				x.Count = 1
			}
		}
		s.Incidents = append(s.Incidents, x)
	}
	s.keepEvents(overlapping...)
}

// keepEvents drops the events of all other kinds. The script has several founders by now.
func (s *Script) keepEvents(kinds ...What) {
	s.Events = slices.DeleteFunc(s.Events, func(e Event) bool { return !slices.Contains(kinds, e.What) })
	for i, e := range s.Events {
		if e.Who == e.Whom { // drawn for a single founder
			s.Events[i].Whom++
		}
	}
}

// runIncidents runs the script's incidents, and stops if the cluster does not heal.
func (w injector) runIncidents() {
	for _, x := range w.script.Incidents {
		time.Sleep(stepPause)
		if !w.settle() {
			return
		}
		w.runIncident(x)
	}
}

func (w injector) runIncident(x Incident) {
	defer w.beginFault()()
	ring := w.wanted()
	var victims []int
	for k := range min(x.Count, len(ring)) {
		victims = append(victims, ring[(x.Who+k)%len(ring)])
	}
	w.log.Info("incident", "what", fmt.Sprintf("%+v", x), "member", victims)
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
func (w injector) awaitRemoval(x Incident, i int) {
	timeout := w.script.RemoveDownAfter + 3*stepPause
	w.awaitRecord(i, timeout, func(m admin.Member) bool { return m.State >= x.Until })
	if x.Until == admin.Left {
		time.Sleep(x.Lasts)
	}
}

// retireAndRestart removes members permanently, and starts them again. They must stay off the ring.
func (w injector) retireAndRestart(x Incident, victims []int) {
	first := victims[0]
	if x.Kind == RetireDead {
		w.kill(first)
		time.Sleep(x.Lasts) // the leader may remove it first
	}
	w.retire(victims)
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
	var q admin.ChangeRequest
	for _, i := range w.wanted() {
		q.Members = append(q.Members, memberID(i))
	}
	w.submit(q)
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
func (w injector) leaveUntilRestart(x Incident, i int) {
	w.update(i, func(m *member) { m.stopping = true })
	node := w.snapshot(i).node
	var leaving sync.WaitGroup
	leaving.Go(func() {
		if err := node.Leave(context.Background(), chainmail.UntilRestart()); err != nil {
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
