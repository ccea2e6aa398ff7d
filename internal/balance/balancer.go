package balance

import (
	"slices"
	"time"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/ring"
)

// Interval is the time between two calls of Balancer.Step. The first sample after any change is
// discarded, because its rates are partly from before. So two rounds of moves are at least a minute apart.
const Interval = 15 * time.Second

const (
	// samplesPerRound is for how long a member and its keys must be hot.
	samplesPerRound = 3
	// busyLoad is the admin.Work.Load from which a member is busy.
	busyLoad = 0.1
	// Moves begin when a member's excess is above startExcess. Further rounds follow while it is above
	// settledExcess. The gap between the two keeps noise from moving keys again.
	startExcess   = 1.12
	settledExcess = 1.05
	// minHotFraction is the part of a member's load that its hottest key must cause. An even load
	// differs between members too, but that is for weights to correct.
	minHotFraction = 0.02
)

// Balancer decides which hot keys the leader moves to other replicas. The zero value has seen nothing.
type Balancer struct {
	placement  *membership.Placement // of the last sample
	last       []admin.MemberUsage
	samples    [][]admin.MemberUsage // of this round
	isSettling bool                  // the last round has moved keys
}

// Step takes the usage of the members under p, with its loads and shares. It returns the moves to make, if any.
func (b *Balancer) Step(p *membership.Placement, members []admin.MemberUsage) *membership.Balance {
	sameShare := func(a, b admin.MemberUsage) bool { return a.ID == b.ID && a.LoadShare.Fair == b.LoadShare.Fair }
	isComparable := b.placement != nil && b.placement.Steering.Revision == p.Steering.Revision &&
		slices.Equal(b.placement.Base, p.Base) && slices.EqualFunc(b.last, members, sameShare)
	b.placement = p
	b.last = members
	if !isComparable {
		b.samples = nil
		return nil
	}
	b.samples = append(b.samples, members)
	if len(b.samples) < samplesPerRound {
		return nil
	}
	owners := summarize(p, b.samples)
	b.samples = nil
	for _, o := range owners {
		hasHotKey := o.hottest() >= minHotFraction*o.load
		isAboveShare := hasHotKey && o.lowestExcess > startExcess || b.isSettling && o.lowestExcess > settledExcess
		o.needsRelief = o.load >= busyLoad && isAboveShare
	}
	moves := plan(p, owners)
	b.isSettling = moves != nil
	return moves
}

// owner is a member that should own keys, with the means of a round's samples.
type owner struct {
	id          string
	load, share float64   // share is the load that would be fair
	keys        []*hotKey // those that were hot in every sample

	lowestExcess float64 // among the samples
	highestKey   float64 // load of any key in any sample
	needsRelief  bool
}

// hotKey is a key with its mean load.
type hotKey struct {
	typ, name string
	token     ring.Token
	load      float64
	targets   []*owner // the replicas that could own it, with its owner
	isFixed   bool     // an operator has named its owner, or it has moved in this round
}

func (o *owner) hottest() (load float64) {
	for _, k := range o.keys {
		load = max(load, k.load)
	}
	return load
}

// excess returns a load as a multiple of the least that the member could have: its share, or its hottest key.
func excess(load, share, hottest float64) float64 { return fraction(load, max(share, hottest)) }

func (o *owner) excess() float64 { return excess(o.load, o.share, o.hottest()) }

// summarize returns the members that should own keys. All samples list the same members.
func summarize(p *membership.Placement, samples [][]admin.MemberUsage) (owners []*owner) {
	for i, m := range samples[0] {
		if m.LoadShare.Fair == 0 {
			continue
		}
		o := &owner{id: m.ID, keys: lastingKeys(samples, i)}
		for n, all := range samples {
			load, share, hottest := all[i].Load, m.LoadShare.Fair*ownersLoad(all), 0.0
			if len(all[i].Hot) > 0 {
				hottest = all[i].Hot[0].Load
			}
			o.load += load / float64(len(samples))
			o.share += share / float64(len(samples))
			o.highestKey = max(o.highestKey, hottest)
			if x := excess(load, share, hottest); n == 0 || x < o.lowestExcess {
				o.lowestExcess = x
			}
		}
		owners = append(owners, o)
	}
	for _, o := range owners {
		for _, k := range o.keys {
			k.findTargets(p, owners)
		}
	}
	return owners
}

// ownersLoad returns the load of the members that should own keys.
func ownersLoad(members []admin.MemberUsage) (sum float64) {
	for _, m := range members {
		if m.LoadShare.Fair > 0 {
			sum += m.Load
		}
	}
	return sum
}

// lastingKeys returns the keys that member i has reported in every sample. To move a key that is hot
// only for seconds would gain nothing.
func lastingKeys(samples [][]admin.MemberUsage, i int) (keys []*hotKey) {
	for _, first := range samples[0][i].Hot {
		k, seen := &hotKey{typ: first.Type, name: first.Key, token: ring.KeyToken(ring.HashV1, first.Type, first.Key)}, 0
		for _, members := range samples {
			for _, x := range members[i].Hot {
				if x.Type == k.typ && x.Key == k.name {
					k.load += x.Load / float64(len(samples))
					seen++
				}
			}
		}
		if seen == len(samples) {
			keys = append(keys, k)
		}
	}
	return keys
}

// findTargets sets the targets of a key, and whether it is fixed.
func (k *hotKey) findTargets(p *membership.Placement, owners []*owner) {
	k.isFixed = p.IsNamed(k.token)
	possible := p.PossibleOwners(k.token, k.typ)
	for _, o := range owners {
		if slices.Contains(possible, o.id) {
			k.targets = append(k.targets, o)
		}
	}
}
