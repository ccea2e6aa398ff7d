package membership

import (
	"slices"

	"chainmail/internal/upgrade"
	"chainmail/ring"
)

// Member.Weight is the weight that operators have asked for, and Base has the one that is in effect.
// They differ until the step that changes it has ended. So the request outlasts a change of the leader
// that takes the member off the ring and puts it back.

// setWeights applies the weights of a change to its target.
func (p *Placement) setWeights(target []ring.Member, weights []Weight) Result {
	if len(weights) > 0 && p.Cluster() < upgrade.Steering {
		return p.TooEarly([]byte{upgrade.Steering})
	}
	for n, w := range weights {
		i := slices.IndexFunc(target, func(m ring.Member) bool { return m.ID == w.Member })
		switch {
		case n > 0 && weights[n-1].Member >= w.Member: // the coordinator has sorted them
			return invalid("the change names the weight of member %.64q twice; name it once", w.Member)
		case i < 0:
			return invalid("member %.64q cannot get a weight, because it would not be on the ring; see: cluster members", w.Member)
		case !p.belongsOnRing(w.Member) && !p.hasWeight(w): // an abort could not undo it
			return invalid(`member %s joins with the "weight" of its configuration; set that, or change the weight afterwards`, w.Member)
		case w.Weight < 1 || w.Weight > ring.MaxWeight:
			return invalid("the weight of member %s cannot be %d; 1 to %d are allowed", w.Member, w.Weight, ring.MaxWeight)
		}
		target[i].Weight = w.Weight
	}
	return Result{}
}

// adoptWeights records that the members of a set are meant to have their weights in it.
func (p *draft) adoptWeights(set []ring.Member) {
	for _, x := range set {
		if i, isListed := p.find(x.ID); isListed && p.Members[i].Weight != x.Weight {
			p.editMember(i).Weight = x.Weight
		}
	}
}

// hasWeight reports whether a member is meant to have the weight w.
func (p *Placement) hasWeight(w Weight) bool {
	m, _ := p.Record(w.Member)
	return m.Weight == w.Weight
}

// KeepsWeight reports whether a member's weight stays when it registers. Its configuration only has
// the weight with which it first joins the ring.
func (p *Placement) KeepsWeight(old Member) bool {
	return p.Cluster() >= upgrade.Steering && p.belongsOnRing(old.ID) && old.Weight != 0 // 0: it left at an earlier version
}

// belongsOnRing reports whether a member is on the ring, is about to be, or will be put back on it.
func (p *Placement) belongsOnRing(id string) bool {
	return p.Places(id) || slices.Contains(p.Wanted(), id)
}
