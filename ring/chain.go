package ring

import (
	"cmp"
	"fmt"
	"slices"
)

// Kind is what a step does to its member: Join, Leave, Swap or Reweigh.
type Kind uint8

const (
	Join    Kind = iota + 1 // the member is added to the ring
	Leave                   // the member is taken off the ring
	Swap                    // the member is added, and the one whose tokens it inherits is taken off
	Reweigh                 // the member gets another weight, and so gains or loses its last tokens
)

// String returns "join", "leave", "swap" or "weight".
func (k Kind) String() string {
	switch k {
	case Join:
		return "join"
	case Swap:
		return "swap"
	case Reweigh:
		return "weight"
	}
	return "leave"
}

// Step is one transition of a chain. Base and Next are the member sets before and after it, sorted
// by id. They differ only by Member and Leaver.
type Step struct {
	Kind       Kind
	Member     Member
	Base, Next []Member
	Leaver     string // in a Swap, the id of the member that leaves
}

// String returns +id for a member that joins, -id for one that leaves, both for a swap, and
// "weight id=2" for a new weight.
func (s Step) String() string {
	switch s.Kind {
	case Join:
		return "+" + s.Member.ID
	case Swap:
		return "+" + s.Member.ID + " -" + s.Leaver
	case Reweigh:
		return fmt.Sprintf("weight %s=%d", s.Member.ID, s.Member.Weight)
	}
	return "-" + s.Member.ID
}

// givesUpTokens reports whether the member of a step has fewer tokens after it.
func (s Step) givesUpTokens() bool {
	i, wasMember := find(s.Base, s.Member.ID)
	return s.Kind == Leave || wasMember && s.Member.Weight < s.Base[i].Weight
}

// Chain returns the steps that lead from the previous member set to the target. A new member that
// [Member.Succeeds] a departing one is its heir, and the two swap in one step. down reports whether
// a member is down, and may be nil. The steps come in these groups, each sorted by id:
//
//  1. Departing members that are down swap with their heirs, if those are up.
//  2. The other departing members that are down leave.
//  3. New members without a departing member to succeed join.
//  4. Members get a higher weight.
//  5. The remaining departing members swap with their heirs.
//  6. Members get a lower weight.
//  7. Departing members without an heir leave.
//
// A member that is down cannot contribute to a quorum, so removing it first loses nothing. Keys
// that had lost their quorum because of it regain one before anything else moves. Its swap comes
// before the others leave, because it would gain their ranges. Live members leave only after the
// joins, so the number of live members never drops below the smaller of its values at the start
// and at the end. The second group comes last if it would leave the ring empty.
//
// Chain returns an error if the target is empty, if an id is listed twice, or if a member of both
// sets has a different zone or seed. It also does if two members of a set have one seed.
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
	if down == nil {
		down = func(string) bool { return false }
	}
	var joins, heavier, lighter, dead, live []Member
	for _, m := range next {
		i, ok := find(prev, m.ID)
		switch {
		case !ok:
			joins = append(joins, m)
		case prev[i].Zone != m.Zone || prev[i].TokenSeed != m.TokenSeed:
			return nil, fmt.Errorf("ring: member %s is %+v in the target but was %+v; "+
				"to change its zone, remove it and add it again",
				m.ID, m, prev[i])
		case m.Weight > prev[i].Weight:
			heavier = append(heavier, m)
		case m.Weight < prev[i].Weight:
			lighter = append(lighter, m)
		}
	}
	for _, m := range prev {
		if _, ok := find(next, m.ID); ok {
			continue
		}
		if down(m.ID) {
			dead = append(dead, m)
		} else {
			live = append(live, m)
		}
	}
	c := chain{now: prev, joins: joins}
	dead = c.swap(dead, down)
	late := live
	if len(dead) == len(c.now) {
		// The ring would be empty if they all left before the joins.
		dead, late = nil, dead
	}
	for _, m := range dead {
		c.add(Step{Kind: Leave, Member: m})
	}
	for _, m := range c.joins {
		if !slices.ContainsFunc(late, m.Succeeds) {
			c.add(Step{Kind: Join, Member: m})
		}
	}
	for _, m := range heavier {
		c.add(Step{Kind: Reweigh, Member: m})
	}
	// A live member waits even for an heir that is down, as it would for any join.
	late = c.swap(late, func(string) bool { return false })
	for _, m := range lighter {
		c.add(Step{Kind: Reweigh, Member: m})
	}
	for _, m := range late {
		c.add(Step{Kind: Leave, Member: m})
	}
	return c.steps, nil
}

// chain collects the steps of Chain.
type chain struct {
	steps []Step
	now   []Member // after the last step
	joins []Member // the new members that have not swapped
}

// add appends a step, and sets its Base and Next.
func (c *chain) add(s Step) {
	s.Base = c.now
	s.Next = slices.DeleteFunc(slices.Clone(c.now), func(m Member) bool {
		return m.ID == s.Member.ID || s.Kind == Swap && m.ID == s.Leaver
	})
	if s.Kind != Leave {
		i, _ := find(s.Next, s.Member.ID)
		s.Next = slices.Insert(s.Next, i, s.Member)
	}
	c.now = s.Next
	c.steps = append(c.steps, s)
}

// swap adds a Swap for each of the leavers that has an heir, unless that is to be skipped. It
// returns the other leavers.
func (c *chain) swap(leavers []Member, skip func(heir string) bool) (rest []Member) {
	for _, old := range leavers {
		i := slices.IndexFunc(c.joins, old.Succeeds)
		if i < 0 || skip(c.joins[i].ID) {
			rest = append(rest, old)
			continue
		}
		c.add(Step{Kind: Swap, Member: c.joins[i], Leaver: old.ID})
		c.joins = slices.Delete(c.joins, i, i+1)
	}
	return rest
}

// Peaks returns the member sets along a chain on which the given member holds the most ranges.
// Every range that it holds after any step, it also holds on one of these sets or before the first
// step. That is so because a member gains ranges only when it adds tokens or another one gives
// some up, and loses ranges only in the other steps. A swap of two other members does neither.
func Peaks(steps []Step, id string) (out [][]Member) {
	gains := func(s Step) bool {
		_, isMember := find(s.Next, id)
		return isMember && s.givesUpTokens() != (s.Member.ID == id)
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
	bySeed := make(map[string]string, len(out))
	for _, m := range out {
		if twin, isTaken := bySeed[m.Seed()]; isTaken {
			return nil, fmt.Errorf("ring: members %s and %s have the same tokens; give one of them another seed", twin, m.ID)
		}
		bySeed[m.Seed()] = m.ID
	}
	return out, nil
}

func find(ms []Member, id string) (int, bool) {
	return slices.BinarySearchFunc(ms, id, func(m Member, id string) int { return cmp.Compare(m.ID, id) })
}
