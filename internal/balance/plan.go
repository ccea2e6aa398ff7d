package balance

import (
	"cmp"
	"fmt"
	"slices"

	"chainmail/coordinator/membership"
)

const (
	// goalExcess is down to where a round relieves members. Less would be within the noise.
	goalExcess = 1.02
	// minGain is the part of its share by which a move must relieve a member.
	minGain = 0.003
	// maxMoves limits a round, because each move is an event, and writes the state of its key again.
	maxMoves = 64
	// A member may be reserved for a key that causes reserveFrom of its share. It is released when
	// no key causes releaseBelow.
	reserveFrom  = 0.5
	releaseBelow = 0.3
)

// plan returns the moves of a round, or nil. A reservation or a release moves many keys whose loads are
// unknown. So single keys move only in a round that has neither.
func plan(p *membership.Placement, owners []*owner) *membership.Balance {
	b := &membership.Balance{Revision: p.Steering.Revision, Reserved: slices.Clone(p.Steering.Reserved)}
	isAnyBusy := slices.ContainsFunc(owners, func(o *owner) bool { return o.load >= busyLoad })
	for _, o := range owners {
		switch i, isReserved := slices.BinarySearch(b.Reserved, o.id); {
		case isReserved && isAnyBusy && o.highestKey < releaseBelow*o.share:
			b.Reserved = slices.Delete(b.Reserved, i, i+1)
		case !isReserved && o.needsRelief:
			if k := o.dominantKey(); k != nil {
				b.Reserved = slices.Insert(b.Reserved, i, o.id)
				if !k.isFixed {
					b.Moves = append(b.Moves, k.preference(o, "it alone causes %.2f times that member's share", k.load/o.share))
				}
			}
		}
	}
	if !slices.Equal(b.Reserved, p.Steering.Reserved) {
		return b
	}
	if b.Moves = moveKeys(owners); b.Moves == nil {
		return nil
	}
	return b
}

// dominantKey returns the key for which a member should be reserved, or nil. That is needed if most of the
// member's share goes to one key, and its other keys are too many and too cold to be moved one by one.
func (o *owner) dominantKey() *hotKey {
	if o.hottest() < reserveFrom*o.share {
		return nil
	}
	dominant := slices.MaxFunc(o.keys, func(a, b *hotKey) int { return cmp.Compare(a.load, b.load) })
	rest := o.load
	for _, k := range o.keys {
		if k != dominant && !k.isFixed && len(k.targets) > 0 {
			rest -= k.load
		}
	}
	hasReplicas := len(dominant.targets) > 0 // otherwise the member's other keys may have none either
	if !hasReplicas || excess(rest, o.share, dominant.load) <= settledExcess {
		return nil
	}
	return dominant
}

// moveKeys evens out the owners, one key at a time. It returns nil unless that helps one that needs
// relief. Otherwise a member that cannot be helped would make the others follow their noise.
func moveKeys(owners []*owner) (moves []membership.Preference) {
	measured := map[*owner]float64{}
	for _, o := range owners {
		measured[o] = o.load / o.share
	}
	for len(moves) < maxMoves {
		from, k, to := nextMove(owners)
		if k == nil {
			break
		}
		moves = append(moves, k.preference(to, "member %s had %.2f times its share of the load, and this key %.1f %% of it",
			from.id, measured[from], 100*k.load/(measured[from]*from.share)))
		k.isFixed = true
		from.keys = slices.DeleteFunc(from.keys, func(x *hotKey) bool { return x == k })
		from.load -= k.load
		to.keys = append(to.keys, k)
		to.load += k.load
	}
	isRelieved := func(o *owner) bool { return o.needsRelief && o.load/o.share < measured[o]-3*minGain }
	if !slices.ContainsFunc(owners, isRelieved) {
		return nil
	}
	return moves
}

// nextMove returns the best move for the member with the highest excess that has one. The best
// leaves the busier of the two members with the least load.
func nextMove(owners []*owner) (from *owner, key *hotKey, to *owner) {
	slices.SortStableFunc(owners, func(a, b *owner) int { return cmp.Compare(b.excess(), a.excess()) })
	for _, from := range owners {
		if from.excess() <= goalExcess {
			break
		}
		best := from.load/from.share - minGain
		for _, k := range from.keys {
			for _, target := range k.targets {
				if after := max((from.load-k.load)/from.share, (target.load+k.load)/target.share); after < best && !k.isFixed {
					best = after
					key, to = k, target
				}
			}
		}
		if key != nil {
			return from, key, to
		}
	}
	return nil, nil, nil
}

// preference returns the preference of k for a member, with a formatted reason.
func (k *hotKey) preference(to *owner, format string, args ...any) membership.Preference {
	x := membership.NewPreference(k.typ, k.name, to.id)
	x.Why = fmt.Sprintf(format, args...)
	return x
}
