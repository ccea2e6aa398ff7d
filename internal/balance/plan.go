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
// unknown. So it is the only move of its round.
func plan(p *membership.Placement, owners []*owner) *membership.Balance {
	b := &membership.Balance{Revision: p.Steering.Revision, Reserved: slices.Clone(p.Steering.Reserved)}
	isAnyBusy := slices.ContainsFunc(owners, func(o *owner) bool { return o.load >= busyLoad })
	for _, o := range owners {
		i, isReserved := slices.BinarySearch(b.Reserved, o.id)
		others := unreservedExcept(o, owners, b.Reserved)
		if isReserved && isAnyBusy && (o.highestKey < releaseBelow*o.share || others.isBurdenedBy(o)) {
			b.Reserved = slices.Delete(b.Reserved, i, i+1)
			return b
		}
		if k := o.dominantKey(others); k != nil && !isReserved {
			b.Reserved = slices.Insert(b.Reserved, i, o.id)
			if !k.isFixed {
				b.Moves = append(b.Moves, k.preference(o, "it alone causes %.2f times that member's share", k.load/o.share))
			}
			return b
		}
	}
	if b.Moves = moveKeys(owners); b.Moves == nil {
		return nil
	}
	return b
}

// pool is the load and the share of the members that own the keys of reserved ones.
type pool struct{ load, share float64 }

func unreservedExcept(except *owner, owners []*owner, reserved []string) (sum pool) {
	for _, o := range owners {
		if o != except && !slices.Contains(reserved, o.id) {
			sum.load += o.load
			sum.share += o.share
		}
	}
	return sum
}

// ratioWith estimates the load of o, as a multiple of its share, if it has a load of its own and its part of the pool.
func (p pool) ratioWith(o *owner, own float64) float64 { return own/o.share + p.load/(p.share+o.share) }

// isBurdenedBy reports whether the pool is clearly busier than the reserved member o would be after its release.
func (p pool) isBurdenedBy(o *owner) bool {
	return p.load > settledExcess*p.ratioWith(o, o.load)*p.share
}

// dominantKey returns the key for which a member should be reserved, or nil. That is needed if most of the
// member's share goes to one key, and its other keys are too many and too cold to be moved one by one.
// The others must not become as busy as the member is now.
func (o *owner) dominantKey(others pool) *hotKey {
	if !o.needsRelief || o.hottest() < reserveFrom*o.share {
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
	others.load += o.load - dominant.load
	helps := goalExcess*others.load < others.share*min(rest/o.share, others.ratioWith(o, dominant.load))
	if !hasReplicas || !helps || excess(rest, o.share, dominant.load) <= settledExcess {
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
