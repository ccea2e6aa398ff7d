package membership

import (
	"slices"

	"chainmail/internal/upgrade"
	"chainmail/ring"
)

// Event is something that happens to a member, and that may change its State and Cause.
type Event uint8

// The events of a member's life cycle.
const (
	EventAdd        Event = iota + 1 // an operator adds it, or it calls JoinRing
	EventRemove                      // an operator removes it, or it calls Leave
	EventShutdown                    // it leaves until its next start
	EventAbort                       // a change that names it is aborted
	EventAutoAdd                     // the leader adds it; see heal.go
	EventAutoRemove                  // the leader removes it; see heal.go
	EventStep                        // the step that adds or removes it has ended
	EventDrained                     // it has handed over all its copies
	EventExpire                      // it is down and off the ring, and the leader stops waiting
	EventRestart                     // a new process has registered
	EventNewStore                    // that process has a new incarnation; follows EventRestart
)

// Wildcards for the causes in a transition.
const (
	anyCause  Cause = 0xff
	sameCause Cause = 0xfe
)

// transitions is the life cycle of a member. The first matching row applies. An event without a row
// changes nothing. A member with an unknown ID begins as Standby.
// docs/internals/membership.md has the diagram.
var transitions = []struct {
	event     Event
	from      State
	fromCause Cause
	to        State
	toCause   Cause
}{
	// An operator's request replaces any earlier cause.
	{EventAdd, Standby, anyCause, Joining, NoCause},
	{EventAdd, Active, anyCause, Active, NoCause},
	{EventAdd, Leaving, anyCause, Active, NoCause},
	{EventAdd, Draining, anyCause, Joining, NoCause},

	// Members off the ring drain too, because they may have copies from an unfinished join.
	{EventRemove, Standby, anyCause, Draining, CauseRequested},
	{EventRemove, Joining, anyCause, Draining, CauseRequested},
	{EventRemove, Active, anyCause, Leaving, CauseRequested},
	{EventRemove, Leaving, anyCause, Leaving, CauseRequested},
	{EventRemove, Draining, anyCause, Draining, CauseRequested},
	{EventRemove, Left, anyCause, Left, CauseRequested},

	// Only a member that belongs on the ring gets CauseShutdown, which brings it back later.
	{EventShutdown, Standby, NoCause, Draining, CauseRequested},
	{EventShutdown, Standby, CauseDown, Draining, CauseShutdown},
	{EventShutdown, Joining, anyCause, Draining, CauseShutdown},
	{EventShutdown, Active, NoCause, Leaving, CauseShutdown},
	{EventShutdown, Active, CauseRequested, Leaving, CauseRequested},
	{EventShutdown, Leaving, CauseDown, Leaving, CauseShutdown},
	{EventShutdown, Draining, CauseDown, Draining, CauseShutdown},

	{EventAbort, Standby, anyCause, Standby, NoCause},
	{EventAbort, Joining, anyCause, Standby, NoCause},
	{EventAbort, Active, anyCause, Active, NoCause},
	{EventAbort, Leaving, anyCause, Active, NoCause},

	// The leader's changes keep the operator's request in the cause, so that they can be undone.
	{EventAutoRemove, Joining, anyCause, Standby, CauseDown},
	{EventAutoRemove, Active, NoCause, Leaving, CauseDown},
	{EventAutoRemove, Active, CauseRequested, Leaving, CauseRequested},
	{EventAutoAdd, Standby, CauseDown, Joining, NoCause},
	{EventAutoAdd, Leaving, CauseDown, Active, NoCause},
	{EventAutoAdd, Leaving, CauseRequested, Active, CauseRequested}, // in place of a dead member
	{EventAutoAdd, Draining, CauseDown, Joining, NoCause},

	{EventStep, Joining, anyCause, Active, NoCause},
	{EventStep, Leaving, anyCause, Draining, sameCause},

	// With CauseDown, a member that is up does not leave. It waits for EventAutoAdd.
	{EventDrained, Draining, CauseRequested, Left, sameCause},
	{EventDrained, Draining, CauseShutdown, Left, sameCause},
	{EventExpire, Standby, anyCause, Left, sameCause},
	{EventExpire, Draining, anyCause, Left, sameCause},

	// After its shutdown, a member returns to the ring like one that was down.
	{EventRestart, Leaving, CauseShutdown, Leaving, CauseDown},
	{EventRestart, Draining, CauseShutdown, Draining, CauseDown},
	{EventRestart, Left, CauseShutdown, Left, CauseDown},

	// Left is final for an incarnation. A new one has nothing to hand over.
	{EventNewStore, Draining, CauseDown, Standby, CauseDown},
	{EventNewStore, Draining, anyCause, Standby, NoCause},
	{EventNewStore, Left, CauseDown, Standby, CauseDown},
	{EventNewStore, Left, anyCause, Standby, NoCause},
}

// after returns m with its state and cause after an event. It reports whether a transition applies.
func after(m Member, e Event) (Member, bool) {
	for _, t := range transitions {
		matchesCause := t.fromCause == anyCause || t.fromCause == m.Cause
		if t.event != e || t.from != m.State || !matchesCause {
			continue
		}
		m.State = t.to
		m.Drained = e == EventDrained || m.Drained && t.to == Left
		if t.toCause != sameCause {
			m.Cause = t.toCause
		}
		return m, true
	}
	return m, false
}

// transition applies an event to the records of the given members. It skips unknown IDs.
func (p *draft) transition(e Event, ids ...string) {
	for _, id := range ids {
		m, _ := p.Record(id)
		m, _ = after(m, e)
		if i, listed := p.find(id); listed {
			*p.editMember(i) = m
		} else if i := findDeparted(p.Departed, id); i >= 0 {
			p.Departed = slices.Clone(p.Departed)
			p.Departed[i].Cause = m.Cause
		}
	}
}

// setBase makes next the base ring, and so ends the step of each member that it adds or removes.
func (p *draft) setBase(next []ring.Member) {
	for _, m := range p.Members {
		if In(p.Base, m.ID) != In(next, m.ID) {
			p.transition(EventStep, m.ID)
		}
	}
	p.Base = next
}

// withRing returns p with the given members, and with base as its only ring. It is for a recovery
// that has lost the entries that led there. The members have their states and causes from p, and
// withRing applies the events that the lost entries most likely had. No change may be running.
func withRing(p Placement, members []Member, base []ring.Member) Placement {
	n := &draft{p, &p}
	n.Members = members
	// A member that is listed again has registered in the lost entries.
	n.Departed = slices.DeleteFunc(slices.Clone(p.Departed), func(d Departure) bool {
		_, listed := n.find(d.Member)
		return listed
	})
	for _, m := range members {
		old, _ := p.Member(m.ID)
		if m.Start != old.Start {
			n.transition(EventRestart, m.ID)
		}
		if m.Incarnation != old.Incarnation {
			n.transition(EventNewStore, m.ID)
		}
		switch {
		case In(base, m.ID) == In(p.Base, m.ID): // it has neither joined nor left
		case In(base, m.ID):
			n.transition(EventAdd, m.ID)
		default: // the cause is unknown, and a retired member must not come back
			n.transition(EventRemove, m.ID)
		}
	}
	n.setBase(base)
	n.Previous = base
	n.Next = base
	n.Target = base
	return n.Placement
}

// Wanted returns the sorted IDs of the members that operators have asked to be on the ring. The
// ring differs from them only during a change, and while some of them are down.
func (p *Placement) Wanted() (ids []string) {
	isAway := func(c Cause) bool { return c == CauseDown || c == CauseShutdown }
	for _, m := range p.Members {
		if isAway(m.Cause) || m.Cause == NoCause && In(p.Target, m.ID) {
			ids = append(ids, m.ID)
		}
	}
	for _, d := range p.Departed {
		if isAway(d.Cause) {
			ids = append(ids, d.Member)
		}
	}
	slices.Sort(ids)
	return ids
}

// Departure is what the placement remembers of a member that has left and is no longer listed.
type Departure struct {
	Member      string `json:"member"`
	Incarnation uint64 `json:"incarnation"`
	Start       uint64 `json:"start"`
	Nonce       uint64 `json:"nonce,omitempty"`
	Cause       Cause  `json:"cause,omitempty"`
	Drained     bool   `json:"drained,omitempty"`
	Weight      int    `json:"weight,omitempty" since:"5"`
}

// MaxDeparted is the maximum length of Placement.Departed. A member whose record was evicted
// returns as a standby, so records with CauseDown are evicted last.
const MaxDeparted = 128

func findDeparted(all []Departure, id string) int {
	return slices.IndexFunc(all, func(d Departure) bool { return d.Member == id })
}

// Record is like Member, but also finds a member in Departed, which it returns in state Left.
func (p *Placement) Record(id string) (Member, bool) {
	if i := findDeparted(p.Departed, id); i >= 0 {
		d := p.Departed[i]
		return Member{ID: id, Incarnation: d.Incarnation, Start: d.Start, Nonce: d.Nonce,
			State: Left, Cause: d.Cause, Drained: d.Drained, Weight: d.Weight, Down: true}, true
	}
	return p.Member(id)
}

// HasDrained reports whether the incarnation of a process has left after handing over all its
// copies, so that they may be deleted. The verdict HasLeft does not imply that: the leader also
// ends the departure of a member that it cannot reach.
func (p *Placement) HasDrained(x Process) bool {
	m, _ := p.Record(x.ID)
	return m.Incarnation == x.Incarnation && m.State == Left && m.Drained
}

// MayDepart reports whether the cluster has no more use for a member. It must be off the ring, and
// must not have the only copies of keys. The change that removes it must have ended, because the
// operator may be watching that change through this member.
func MayDepart(p *Placement, id string) bool {
	if p.Places(id) || p.Keeps(id) {
		return false
	}
	return p.Running == nil || !slices.Contains(p.Changes()[0].Remove, id)
}

// depart moves a member to the state Left.
func (p *draft) depart(c Depart) Result {
	m, known := p.Record(c.Member)
	_, isAllowed := after(m, c.Event)
	switch {
	case c.Event != EventDrained && c.Event != EventExpire:
		return invalid("member %s cannot leave by event %d", c.Member, c.Event)
	case !known:
		return reject(CodeUnknownMember, "no member %s", c.Member)
	case m.Incarnation == c.Incarnation && m.State == Left: // a retry
		return Result{Code: CodeUnchanged}
	case m.Incarnation != c.Incarnation || c.Version != p.Version || c.Event == EventExpire && !m.Down:
		// The member may have returned, or have received new copies.
		return reject(CodeStale,
			"member %s or the ring has changed since version %d; read the placement and try again",
			m.ID, c.Version)
	case !isAllowed:
		return invalid("member %s is %s; remove it with a change first", m.ID, m.StateText())
	case p.Keeps(m.ID):
		return invalid("member %s has the only copies of keys with one replica; "+
			"start it again, or give the copies up with: cluster operator declare-lost %s", m.ID, m.ID)
	}
	p.transition(c.Event, m.ID)
	return Result{}
}

// unregister moves a member that has left from Members to Departed.
func (p *draft) unregister(c Unregister) Result {
	i, listed := p.find(c.Member)
	if !listed { // a retry
		return Result{Code: CodeUnchanged}
	}
	m := p.Members[i]
	if c.Incarnation != m.Incarnation { // the member has come back with a new store
		return reject(CodeStale, "incarnation %x of member %s should be unregistered, but %x is listed; "+
			"read the placement and try again", c.Incarnation, m.ID, m.Incarnation)
	}
	if m.State != Left { // it may still have copies that others need
		return invalid("member %s is %s; remove it with a change first", m.ID, m.StateText())
	}
	// Its copies are stale from now on, and must never count again.
	p.ban(m.ID, m.Incarnation)
	p.dropReports(m.ID)
	p.Founders = slices.DeleteFunc(slices.Clone(p.Founders), func(id string) bool { return id == m.ID })
	p.Pins = slices.DeleteFunc(slices.Clone(p.Pins), func(x Pin) bool { return x.Member == m.ID })
	p.Members = slices.Delete(slices.Clone(p.Members), i, i+1)
	p.pruneTypes()
	d := Departure{Member: m.ID, Incarnation: m.Incarnation, Start: m.Start, Nonce: m.Nonce, Cause: m.Cause, Drained: m.Drained}
	if p.Cluster() >= upgrade.Steering {
		d.Weight = m.Weight
	}
	p.Departed = append(slices.Clone(p.Departed), d)
	if len(p.Departed) > MaxDeparted {
		// Never evict the new record: its process may not know yet that it has left.
		// Evict those with CauseDown last: without its record, a member would return as a standby.
		staysAway := func(d Departure) bool { return d.Cause != CauseDown }
		oldest := max(slices.IndexFunc(p.Departed[:MaxDeparted], staysAway), 0)
		p.Departed = slices.Delete(p.Departed, oldest, oldest+1)
	}
	return Result{}
}
