package balance

import (
	"cmp"
	"slices"
	"sync"

	"chainmail/coordinator/membership"
)

// A member may be reserved for a key that causes reserveFrom of its share. It is released when
// no key causes releaseBelow.
const (
	reserveFrom  = 0.5
	releaseBelow = 0.3
)

// planReservation returns a round that reserves or releases one member, or nil. A reservation is for a member
// whose other keys are too many and too cold to be moved one by one. Among few members, those keys would
// make the others busier still, so a forecast decides.
func planReservation(p *membership.Placement, owners []*owner) *membership.Balance {
	isAnyBusy := slices.ContainsFunc(owners, func(o *owner) bool { return o.load >= busyLoad })
	unchanged := sync.OnceValue(func() float64 { return forecast(p, owners, newRound(p)) })
	helps := func(b *membership.Balance) bool { return settledExcess*forecast(p, owners, b) < unchanged() }
	for _, o := range owners {
		b := newRound(p)
		switch i, isReserved := slices.BinarySearch(b.Reserved, o.id); {
		case isReserved && isAnyBusy:
			b.Reserved = slices.Delete(b.Reserved, i, i+1)
			if o.highestKey < releaseBelow*o.share || helps(b) {
				return b
			}
		case !isReserved && o.needsRelief && o.hottest() >= reserveFrom*o.share:
			b.Reserved = slices.Insert(b.Reserved, i, o.id)
			k := slices.MaxFunc(o.keys, func(a, b *hotKey) int { return cmp.Compare(a.load, b.load) })
			if !k.isFixed {
				b.Moves = append(b.Moves, k.preference(o, "it alone causes %.2f times that member's share", k.load/o.share))
			}
			// If the key has no other replica, the member's other keys may have none either.
			if len(k.targets) > 1 && helps(b) {
				return b
			}
		}
	}
	return nil
}

// forecast returns the highest load, as a multiple of its member's share, after the round b and the moves that
// would follow it. It assumes that the load of a member's cold keys is even over its part of the ring.
func forecast(p *membership.Placement, owners []*owner, b *membership.Balance) (peak float64) {
	layout, err := p.Layout()
	if err != nil {
		return 0
	}
	next := *p
	next.Steering.Reserved = b.Reserved
	after := map[string]*owner{}
	var all []*owner
	for _, o := range owners {
		after[o.id] = &owner{id: o.id, share: o.share}
		all = append(all, after[o.id])
	}
	// heirs has, for each member, the sizes of its ranges by their next owner.
	heirs, owned := map[[2]string]float64{}, map[string]float64{}
	for _, arc := range layout.Arcs() {
		set := layout.Replicas(arc.Hi, p.Count(""))
		from := p.OwnerAt(arc.Hi, "", set)
		heirs[[2]string{from, next.OwnerAt(arc.Hi, "", set)}] += arc.Size()
		owned[from] += arc.Size()
	}
	for _, o := range owners {
		coldLoad := o.load
		for _, k := range o.keys {
			coldLoad -= k.load
			to := after[next.OwnerAt(k.token, k.typ, layout.Replicas(k.token, max(p.Count(k.typ), 1)))]
			isKept := slices.ContainsFunc(b.Moves, func(m membership.Preference) bool { return m.Token == k.token })
			if to == nil || isKept || len(k.targets) <= 1 {
				to = after[o.id]
			}
			moved := &hotKey{load: k.load, isFixed: k.isFixed}
			for _, target := range k.targets {
				moved.targets = append(moved.targets, after[target.id])
			}
			to.keys = append(to.keys, moved)
			to.load += k.load
		}
		if owned[o.id] == 0 {
			after[o.id].load += coldLoad
		}
		for _, to := range all {
			to.load += coldLoad * fraction(heirs[[2]string{o.id, to.id}], owned[o.id])
		}
	}
	moveKeys(all)
	for _, o := range all {
		peak = max(peak, fraction(o.load, o.share))
	}
	return peak
}
