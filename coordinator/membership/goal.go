package membership

import (
	"cmp"
	"fmt"
	"slices"

	"chainmail/admin"
	"chainmail/internal/plural"
)

// FirstRingKey is the idempotency key of the change that puts the founders on the ring.
const FirstRingKey = "bootstrap"

// Goal returns how far the request behind a change is fulfilled. It returns false if the placement
// does not have the change.
func (p *Placement) Goal(id string) (admin.Goal, bool) {
	changes := p.Changes()
	i := slices.IndexFunc(changes, func(ch Change) bool { return ch.ID == id })
	if i < 0 {
		return admin.Goal{}, false
	}
	first := changes[i]
	for changes[i].Outcome == Retargeted { // the next newer one has replaced it
		i--
	}
	last := changes[i]
	goal := func(o Outcome, why string) (admin.Goal, bool) {
		return admin.Goal{Outcome: o, Change: last.ID, Why: why}, true
	}
	var pending, undone string
	removed := last.Remove
	switch first.Outcome {
	case Aborted:
		return goal(Aborted, fmt.Sprintf("change %s was aborted after %d of %s (%s)",
			id, first.StepDone, plural.Of(first.Steps, "step", "steps"), cmp.Or(first.Because, "by an operator")))
	case Retargeted:
		// Changes has added what the change has inherited, which was not part of its request.
		own := p.History[slices.IndexFunc(p.History, func(ch Change) bool { return ch.ID == id })]
		pending, undone = p.compareRequest(own, last)
		removed = slices.Concat(removed, p.removedBy(own))
	}
	if undone != "" {
		return goal(Aborted, "change "+id+" was replaced, and "+undone)
	}
	if last.Outcome == Running {
		return goal(Running, fmt.Sprintf("change %s has made %d of %d steps", last.ID, last.StepDone, last.Steps))
	}
	if pending != "" {
		return goal(Running, cmp.Or(p.HeldBack.String(), pending)+"; see: cluster status")
	}
	for _, member := range removed {
		if m, _ := p.Member(member); p.IsHandingOver(m) {
			return goal(Running, "member "+member+" hands over its last copies and its vote")
		}
	}
	return goal(Done, "")
}

// compareRequest compares the request of a change that was replaced with the members' records. It
// returns what is still pending, and what will not happen any more. Each is "" if there is nothing.
// last is the newest change that has continued it.
func (p *Placement) compareRequest(own, last Change) (pending, undone string) {
	add, remove, counts, weights := own.Add, p.removedBy(own), own.Replicas, own.Weights
	switch {
	case own.Members != nil:
		// The request names the whole ring, including the members that were on it already.
		add = own.Members
	case last.Outcome == Done: // what it has done counts, even if a later change has undone it
		add = difference(add, last.Add)
		remove = difference(remove, last.Remove)
		counts = difference(counts, last.Replicas)
		weights = difference(weights, last.Weights)
	}
	wanted := p.Wanted()
	for _, id := range add {
		if !slices.Contains(wanted, id) {
			return "", "member " + id + " is no longer meant to be on the ring"
		}
		if !In(p.Base, id) {
			pending = "member " + id + " is off the ring until it runs again"
		}
	}
	for _, id := range remove {
		if m, _ := p.Member(id); In(p.Target, id) && m.Cause == NoCause {
			return "", "member " + id + " is meant to be on the ring now"
		}
		if In(p.Base, id) {
			pending = cmp.Or(pending, "member "+id+" stays in place of a member that is down")
		}
	}
	for _, w := range weights {
		if !p.hasWeight(w) {
			return "", fmt.Sprintf("the weight of member %s is no longer meant to be %d", w.Member, w.Weight)
		}
	}
	for _, c := range counts {
		if p.Count(c.Type) != c.Replicas && !slices.Contains(p.Counts, c) {
			return "", fmt.Sprintf("%s is no longer meant to be %d", countName(c.Type), c.Replicas)
		}
	}
	return pending, ""
}

// removedBy returns the members that the request of a change wants off the ring.
func (p *Placement) removedBy(own Change) []string {
	if own.Members == nil {
		return own.Remove
	}
	return idsOf(p.Members, func(m Member) bool { return !slices.Contains(own.Members, m.ID) })
}

// Leavers returns which of the members that a change removes may be switched off now.
func (p *Placement) Leavers(ch Change) (l admin.Leavers) {
	for _, id := range ch.Remove {
		if p.Needs(id) {
			l.Needed = append(l.Needed, id)
		} else {
			l.Released = append(l.Released, id)
		}
	}
	return l
}

// Needs reports whether the cluster depends on a member or on its data. Any other one may be switched off.
func (p *Placement) Needs(id string) bool {
	m, _ := p.Member(id)
	return p.Places(id) || p.Keeps(id) || m.State == Draining
}

// IsHandingOver reports whether a removed member is still needed, and is about to leave. It has left only
// when it has neither copies nor a vote.
func (p *Placement) IsHandingOver(m Member) bool {
	isOffAlready := m.Down && p.Keeps(m.ID) // it stays listed until it is back, or is declared lost
	return m.State == Draining && !hasReturned(m) && !isOffAlready
}

// difference returns the elements of a that b does not have.
func difference[T comparable](a, b []T) []T {
	return slices.DeleteFunc(slices.Clone(a), func(x T) bool { return slices.Contains(b, x) })
}
