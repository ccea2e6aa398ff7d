package whole

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"chainmail/admin"
)

// stepPause is the time between two steps.
const stepPause = 4 * time.Second

// Step is a fault from which the cluster must heal before the next step. Events overlap steps.
type Step struct {
	Kind Fault
	Who  int // position of the first victim among the members of the ring; the others follow it

	// The other fields apply to lifecycleFaults.

	Count int // number of victims
	Lasts time.Duration
	// Until is the state of the first victim at which an outage ends, or at which a crash interrupts
	// its removal.
	Until admin.State
	// Latency is the delay of all links. Without it, a removal ends too soon to be interrupted.
	Latency time.Duration
	// DiskLoss is a second fault during the step Retire. It is nil in other steps.
	DiskLoss *DiskLoss
	// PinsAt is when the first victim gets pinned keys, relative to the fault. It is nil if it gets none.
	PinsAt *time.Duration
	// Swap is nil unless the step has one of swapFaults.
	Swap *Swap
}

// DiskLoss is the loss of a member's disk at some point of a change.
type DiskLoss struct {
	Who      int           // position among the members of the old and the new ring
	Versions uint64        // placements since the change began
	After    time.Duration // since the last of those
}

// drawSteps adds steps to s, and adapts its cluster and events so that the steps can run.
func (s *Script) drawSteps(r *rand.Rand) {
	// Each list rules out some clusters and events. So some scripts draw from only one.
	kinds := pick(r, lifecycleFaults, maintenanceFaults, slices.Concat(lifecycleFaults, maintenanceFaults))
	for range 2 + r.IntN(4) {
		s.Steps = append(s.Steps, Step{Kind: pick(r, kinds...)})
	}
	if s.hasStep(maintenanceFaults...) && r.IntN(4) > 0 {
		s.Steps = append(s.Steps, Step{Kind: pick(r, RollingUpdate, RollingUpdate, RollOut)})
	}

	s.Founders = max(s.Founders, minRingSize)
	// Less work and idle time pay for the additional members and disks.
	s.Pause = max(s.Pause, 500*time.Millisecond)
	s.Big = min(s.Big, 10_000)
	s.Length = 0
	s.Visitors = 0
	if s.hasStep(lifecycleFaults...) {
		s.prepareLifecycle(r)
	}
	if s.hasStep(maintenanceFaults...) {
		s.prepareMaintenance()
	}
	s.Rest = max(stepPause, 2*s.RemoveDownAfter)
	for i, x := range s.Steps {
		s.Steps[i] = s.drawStep(r, x.Kind)
	}
}

// drawStep draws the victims and the timing of a step.
func (s *Script) drawStep(r *rand.Rand, kind Fault) Step {
	x := Step{Kind: kind, Who: r.IntN(s.Founders)}
	if !slices.Contains(lifecycleFaults, kind) {
		return x
	}
	x.Count = pick(r, 1, 1, 2)
	x.Lasts = time.Duration(r.IntN(25)) * time.Second
	x.Until = pick(r, admin.Leaving, admin.Draining, admin.Left)
	x.Latency = pick[time.Duration](r, 0, 2, 5) * time.Millisecond
	switch kind {
	case MissingStores:
		x.Count = pick(r, 1, 2, s.Founders)
	case Clone, DistantClone, Shutdown:
		x.Count = 1
	case LongCrash:
		if !s.Durable { // two crashes would lose writes
			x.Count = 1
		}
	}
	return x
}

// drawDiskLoss adds a first step in which a disk is lost during a change. s has been prepared for
// lifecycleFaults, so no event kills a second member meanwhile.
func (s *Script) drawDiskLoss(r *rand.Rand) {
	// A step of a change has a placement for each stage, and a replacement has two steps.
	const maxVersions = 6
	x := s.drawStep(r, Retire)
	x.Latency = pick[time.Duration](r, 2, 5, 20) * time.Millisecond
	x.DiskLoss = &DiskLoss{Who: r.IntN(2 * s.Founders), Versions: r.Uint64N(maxVersions),
		After: time.Duration(r.Int64N(int64(maxTrips * x.Latency)))}
	s.Steps = slices.Insert(s.Steps, 0, x)
}

// String describes the step in one line.
func (x Step) String() string {
	s := fmt.Sprintf("%s: position %d", x.Kind, x.Who)
	if x.Count > 0 {
		s += fmt.Sprintf(", %d members, for %s, until %s, latency %s", x.Count, x.Lasts, x.Until, x.Latency)
	}
	if x.PinsAt != nil {
		s += fmt.Sprintf(", with pinned keys at %s", *x.PinsAt)
	}
	if x.Swap != nil {
		s += fmt.Sprintf(", swap %+v", *x.Swap)
	}
	if x.DiskLoss != nil {
		s += fmt.Sprintf(", with the loss of a disk %+v", *x.DiskLoss)
	}
	return s
}

// hasStep reports whether the script has a step of one of the kinds.
func (s *Script) hasStep(kinds ...Fault) bool {
	return slices.ContainsFunc(s.Steps, func(x Step) bool { return slices.Contains(kinds, x.Kind) })
}

// keepEvents drops the events of all other kinds. The script has several founders by now.
func (s *Script) keepEvents(kinds ...Fault) {
	s.Events = slices.DeleteFunc(s.Events, func(e Event) bool { return !slices.Contains(kinds, e.What) })
	for i, e := range s.Events {
		if e.Who == e.Whom { // drawn for a single founder
			s.Events[i].Whom++
		}
	}
}

// runSteps runs the script's steps, and reports whether all of them have succeeded.
func (f *featureRun) runSteps() bool {
	for _, x := range f.script.Steps {
		time.Sleep(stepPause)
		ring := f.wanted()
		first := x.Who % len(ring)
		ring = slices.Concat(ring[first:], ring[:first])
		f.log.Info("step", "what", x.String(), "member", ring[0])
		run := f.runMaintenance
		if slices.Contains(lifecycleFaults, x.Kind) || slices.Contains(outageFaults, x.Kind) {
			run = injector{f.world}.runLifecycle
		}
		if x.Swap != nil {
			run = injector{f.world}.runSwap
		}
		if !run(x, ring) {
			return false
		}
	}
	return true
}
