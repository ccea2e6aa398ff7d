package ring

import (
	"cmp"
	"fmt"
	"slices"
)

// Kind is what a step does to its member: Join or Leave.
type Kind uint8

const (
	Join  Kind = iota + 1 // the member is added to the ring
	Leave                 // the member is taken off the ring
)

// String returns "join" or "leave".
func (k Kind) String() string {
	if k == Join {
		return "join"
	}
	return "leave"
}

// Step is one transition of a chain. Base and Next are the member sets before and after it, sorted
// by id. They differ only by Member.
type Step struct {
	Kind       Kind
	Member     Member
	Base, Next []Member
}

// String returns +id for a member that joins and -id for one that leaves.
func (s Step) String() string {
	if s.Kind == Join {
		return "+" + s.Member.ID
	}
	return "-" + s.Member.ID
}

// Chain returns the steps that lead from the previous member set to the target. First the
// departing members that are down leave, then the new members join, then the other departing
// members leave. Each group is sorted by id. down reports whether a member is down, and may be
// nil.
//
// A member that is down cannot contribute to a quorum, so removing it first loses nothing. Keys
// that had lost their quorum because of it regain one before anything else moves. Live members
// leave only after the joins, so the number of live members never drops below the smaller of its
// values at the start and at the end. If all previous members are down and departing, the joins
// come first, because a ring must not become empty.
//
// Chain returns an error if the target is empty, if an id is listed twice, or if a member of both
// sets has a different weight or zone.
func Chain(previous, target []Member, down func(id string) bool) ([]Step, error) {
	prev, err := byID(previous)
	if err != nil {
		return nil, err
	}
	next, err := byID(target)
	if err != nil {
		return nil, err
	}
	if len(target) == 0 {
		return nil, fmt.Errorf("ring: the target set is empty; at least one member must stay")
	}
	var joins, dead, live []Member
	for _, m := range next {
		i, ok := find(prev, m.ID)
		switch {
		case !ok:
			joins = append(joins, m)
		case prev[i] != m:
			return nil, fmt.Errorf("ring: member %s is %+v in the target but was %+v; "+
				"to change its zone or weight, remove it and add it again",
				m.ID, m, prev[i])
		}
	}
	for _, m := range prev {
		if _, ok := find(next, m.ID); ok {
			continue
		}
		if down != nil && down(m.ID) {
			dead = append(dead, m)
		} else {
			live = append(live, m)
		}
	}
	var steps []Step
	now := prev
	add := func(k Kind, m Member) {
		s := Step{Kind: k, Member: m, Base: now}
		i, _ := find(now, m.ID)
		if k == Join {
			s.Next = slices.Insert(slices.Clone(now), i, m)
		} else {
			s.Next = slices.Delete(slices.Clone(now), i, i+1)
		}
		now = s.Next
		steps = append(steps, s)
	}
	late := live
	if len(dead) == len(prev) {
		// The ring would be empty if they all left before the joins.
		dead, late = nil, dead
	}
	for _, m := range dead {
		add(Leave, m)
	}
	for _, m := range joins {
		add(Join, m)
	}
	for _, m := range late {
		add(Leave, m)
	}
	return steps, nil
}

// Peaks returns the member sets along a chain on which the given member holds the most ranges.
// Every range that it holds after any step, it also holds on one of these sets or before the first
// step. That is so because a member gains ranges only when it joins or another one leaves, and
// loses ranges only in the other steps.
func Peaks(steps []Step, id string) (out [][]Member) {
	gains := func(s Step) bool {
		_, isMember := find(s.Next, id)
		return isMember && (s.Kind == Leave || s.Member.ID == id)
	}
	for i, s := range steps {
		if gains(s) && (i+1 == len(steps) || !gains(steps[i+1])) {
			out = append(out, s.Next)
		}
	}
	return out
}

func byID(ms []Member) ([]Member, error) {
	out := slices.Clone(ms)
	slices.SortFunc(out, func(a, b Member) int { return cmp.Compare(a.ID, b.ID) })
	for i := 1; i < len(out); i++ {
		if out[i].ID == out[i-1].ID {
			return nil, fmt.Errorf("ring: member %s is listed twice; list each member once", out[i].ID)
		}
	}
	return out, nil
}

func find(ms []Member, id string) (int, bool) {
	return slices.BinarySearchFunc(ms, id, func(m Member, id string) int { return cmp.Compare(m.ID, id) })
}
