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
	// minKeyGain is the same as a part of the key's load. Otherwise noise would pass a large key back and forth.
	minKeyGain = 0.1
	// maxMoves limits a round, because each move is an event, and writes the state of its key again.
	maxMoves = 64
)

// plan returns the moves of a round, or nil. A reservation or a release moves many keys whose loads are
// unknown. So it is the only move of its round.
func plan(p *membership.Placement, owners []*owner) *membership.Balance {
	if b := planReservation(p, owners); b != nil {
		return b
	}
	b := newRound(p)
	b.Moves = moveKeys(owners)
	if b.Moves == nil {
		return nil
	}
	return b
}

// newRound returns a round that changes nothing.
func newRound(p *membership.Placement) *membership.Balance {
	return &membership.Balance{Revision: p.Steering.Revision, Reserved: slices.Clone(p.Steering.Reserved)}
}

// moveKeys evens out the owners, one key at a time. It returns nil unless that helps one that needs
// relief. Otherwise a member that cannot be helped would make the others follow their noise.
func moveKeys(owners []*owner) (moves []membership.Preference) {
	measured := map[*owner]float64{}
	for _, o := range owners {
		measured[o] = o.load / o.share
	}
	for len(moves) < maxMoves {
		// A large key on a member without capacity for it could never move again.
		from, k, to := nextMove(owners, (*owner).hasCapacityFor)
		if k == nil {
			from, k, to = nextMove(owners, func(*owner, *hotKey) bool { return true })
		}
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
func nextMove(owners []*owner, accepts func(*owner, *hotKey) bool) (from *owner, key *hotKey, to *owner) {
	slices.SortStableFunc(owners, func(a, b *owner) int { return cmp.Compare(b.excess(), a.excess()) })
	for _, from := range owners {
		if from.excess() <= goalExcess {
			break
		}
		best := from.load / from.share
		for _, k := range from.keys {
			for _, target := range k.targets {
				after := max((from.load-k.load)/from.share, (target.load+k.load)/target.share)
				gains := from.load/from.share-after > max(minGain, minKeyGain*k.load/from.share)
				if after < best && gains && !k.isFixed && accepts(target, k) {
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

// hasCapacityFor reports whether o would be within its share with k, after it gave away all keys but its hottest.
func (o *owner) hasCapacityFor(k *hotKey) bool {
	stays, hottest := o.load, o.hottest()
	for _, x := range o.keys {
		if !x.isFixed && x.load < hottest {
			stays -= x.load
		}
	}
	return stays+k.load <= settledExcess*o.share
}

// preference returns the preference of k for a member, with a formatted reason.
func (k *hotKey) preference(to *owner, format string, args ...any) membership.Preference {
	x := membership.NewPreference(k.typ, k.name, to.id)
	x.Why = fmt.Sprintf(format, args...)
	return x
}
