package core

import (
	"cmp"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

// Assignment has the rings of a placement, and the token ranges that they assign to one member. It
// is immutable. Computing it takes milliseconds in a large cluster, so the caller of a Core should
// do that beforehand, see Placement.Prebuilt.
type Assignment struct {
	holder string              // the member
	source *protocol.Placement // any placement for which it is valid

	base, next, target *ring.Ring
	now, then          ring.Layout // before and after the active step
	// later has the rings of the remaining steps on which the member holds the most, see
	// ring.Peaks.
	later  []ring.Layout
	counts []replicaCounts // see distinctReplicaCounts

	ranges []assignedRange // sorted by replica counts, then by token
	// The distinct replica sets from which the member must fill in the switch stage, and in a
	// refill.
	stepNeeds, refillNeeds [][]string
	gains                  bool // the member gains ranges in the active step
}

// assignedRange is a token range that a member holds, now or later in the change. It applies to
// the actor types with one pair of replica counts.
type assignedRange struct {
	protocol.TokenRange
	counts         replicaCounts
	from           []string // replica set on Base
	inBase, inNext bool
}

// phase returns copyingEarly if the member gains the range only in a later step, and otherwise
// copying.
func (x *assignedRange) phase() phase {
	if x.inBase || x.inNext {
		return copying
	}
	return copyingEarly
}

// RingBuilder returns the ring for a list of members. It is ring.New, or a function that returns
// the same rings from a cache.
type RingBuilder func(ring.Params, []ring.Member) (*ring.Ring, error)

// Assign computes the rings of placement v, and the token ranges that they assign to a member. The
// argument previous is an earlier result for the same member, or nil. Assign reuses its rings, and
// returns it if it is still valid. It returns an error if a ring cannot be built.
func Assign(v *protocol.Placement, member string, previous *Assignment, build RingBuilder) (*Assignment, error) {
	if previous != nil && sameRings(previous.source, v) {
		return previous, nil
	}
	a := &Assignment{holder: member, source: v, counts: distinctReplicaCounts(v)}
	b := layoutBuilder{params: v.Ring, build: build}
	if previous != nil {
		b.built = previous.rings()
	}
	a.now = b.layout(v.Base, v.Kept)
	a.then = b.layout(v.Next, v.NextKept)
	a.base = a.now.Ring
	a.next = a.then.Ring
	a.target = b.ring(v.Target)
	// Early copies need the rings of the later steps.
	steps, _ := ring.Chain(v.Next, v.Target, v.IsDown) // none before the first ring
	for _, members := range ring.Peaks(steps, member) {
		a.later = append(a.later, b.layout(members, v.NextKept))
	}
	if b.err != nil {
		return nil, b.err
	}
	for _, w := range a.counts {
		a.addRanges(w)
	}
	a.stepNeeds = distinctSets(a.stepNeeds)
	a.refillNeeds = distinctSets(a.refillNeeds)
	return a, nil
}

// sameRings reports whether two placements assign the same ranges.
func sameRings(a, b *protocol.Placement) bool {
	sameMembers := slices.Equal(a.Base, b.Base) && slices.Equal(a.Next, b.Next) && slices.Equal(a.Target, b.Target)
	return sameMembers && a.Ring == b.Ring && a.NoSingles == b.NoSingles && sameLayout(a, b)
}

// layoutBuilder builds the rings of a placement. It builds each ring only once, and records the
// first error.
type layoutBuilder struct {
	params ring.Params
	build  RingBuilder
	built  []*ring.Ring
	err    error
}

func (b *layoutBuilder) ring(members []ring.Member) *ring.Ring {
	for _, r := range b.built {
		if r.Params() == b.params && slices.Equal(r.Members(), members) {
			return r
		}
	}
	r, err := b.build(b.params, members)
	b.err = cmp.Or(b.err, err)
	if err == nil {
		b.built = append(b.built, r)
	}
	return r
}

func (b *layoutBuilder) layout(members []ring.Member, kept []protocol.Kept) ring.Layout {
	l := ring.Layout{Ring: b.ring(members)}
	for _, k := range kept {
		l.Kept = append(l.Kept, ring.Kept{Member: k.Member, Ring: b.ring(k.Ring)})
	}
	return l
}

// rings returns every ring that the assignment uses, possibly with duplicates.
func (a *Assignment) rings() []*ring.Ring {
	out := []*ring.Ring{a.base, a.next, a.target}
	for _, l := range a.later {
		out = append(out, l.Ring)
	}
	for _, k := range a.now.Kept { // NextKept adds no others
		out = append(out, k.Ring)
	}
	return out
}

// holdsLater reports whether the member is a replica of a token after some later step of the
// change.
func (a *Assignment) holdsLater(t ring.Token, w replicaCounts) bool {
	return slices.ContainsFunc(a.later, func(l ring.Layout) bool {
		return slices.Contains(l.Replicas(t, w.next), a.holder)
	})
}

// addRanges computes the ranges that the member holds for the actor types with the replica counts
// w, and the replica sets from which it must fill them. In the switch stage the member must fill
// the ranges that it gains, and those that it keeps while their replica set shrinks.
func (a *Assignment) addRanges(w replicaCounts) {
	rings := distinctRings(a.rings())
	// If no key with one replica was ever used, such ranges are empty, and no step needs to move
	// them.
	mayHaveKeys := w.base != 1 || !a.source.NoSingles
	next := ring.Token(0)
	for {
		// End the range at the next token of any ring, so that all its keys have the same replica
		// sets.
		bounds := arc{last: lastToken}
		for _, r := range rings {
			bounds.narrow(r, next)
		}
		x := assignedRange{TokenRange: protocol.TokenRange{First: next, Last: bounds.last}, counts: w, from: a.now.Replicas(next, w.base)}
		to := a.then.Replicas(next, w.next)
		x.inBase = slices.Contains(x.from, a.holder)
		x.inNext = mayHaveKeys && slices.Contains(to, a.holder)
		if x.inBase || x.inNext || mayHaveKeys && a.holdsLater(next, w) {
			a.ranges = append(a.ranges, x)
		}
		if x.inBase {
			a.refillNeeds = append(a.refillNeeds, x.from)
		}
		gains := x.inNext && !x.inBase
		// A majority of a smaller set need not overlap the quorum of an earlier write. So the
		// members that stay must catch up too.
		isInSmallerSet := x.inNext && len(to) < len(x.from)
		if gains || isInSmallerSet {
			a.stepNeeds = append(a.stepNeeds, x.from)
		}
		a.gains = a.gains || gains
		if x.Last == lastToken {
			return
		}
		next = x.Last + 1
	}
}

// rangesWhere returns the ranges that meet a condition.
func (a *Assignment) rangesWhere(condition func(*assignedRange) bool) (out []assignedRange) {
	for i := range a.ranges {
		if condition(&a.ranges[i]) {
			out = append(out, a.ranges[i])
		}
	}
	return out
}

func distinctRings(rings []*ring.Ring) (out []*ring.Ring) {
	for _, r := range rings {
		if !slices.Contains(out, r) {
			out = append(out, r)
		}
	}
	return out
}

func distinctSets(sets [][]string) [][]string {
	slices.SortFunc(sets, slices.Compare)
	return slices.CompactFunc(sets, slices.Equal)
}

// compare orders a range against a token, for binary search: by the replica counts w first, then
// by t. It returns -1 if the range comes before, 0 if it contains the token, and 1 if it comes
// after.
func (x *assignedRange) compare(w replicaCounts, t ring.Token) int {
	nearest := min(max(t, x.First), x.Last) // t itself if the range contains it
	return cmp.Or(x.counts.compare(w), cmp.Compare(nearest, t))
}

// subtract returns the parts of the ranges a that are not in the ranges b. All are sorted like
// Assignment.ranges.
func subtract(a, b []assignedRange) (out []assignedRange) {
	for _, x := range a {
		for len(b) > 0 && b[0].compare(x.counts, x.First) < 0 {
			b = b[1:]
		}
		// Cut each overlapping range out of x: keep the part before it, and go on with the part
		// after.
		isCovered := false
		for i := 0; i < len(b) && b[i].compare(x.counts, x.Last) <= 0 && !isCovered; i++ {
			if x.First < b[i].First {
				out = append(out, x)
				out[len(out)-1].Last = b[i].First - 1
			}
			isCovered = b[i].Last >= x.Last
			x.First = b[i].Last + 1
		}
		if !isCovered {
			out = append(out, x)
		}
	}
	return out
}

// sizeOf returns the fraction of the ring that the ranges cover together.
func sizeOf(ranges []assignedRange) (size float64) {
	for i := range ranges {
		size += (float64(ranges[i].Last-ranges[i].First) + 1) / float64(lastToken)
	}
	return size
}
