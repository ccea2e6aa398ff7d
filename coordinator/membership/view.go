package membership

import (
	"slices"

	"chainmail/internal/view"
	"chainmail/ring"
)

// View returns the engine's view of p, or nil before the cluster is formed, and while founders fill their stores.
func (p *Placement) View() *view.Placement {
	if p.ClusterID == "" || p.IsFounding() {
		return nil
	}
	v := &view.Placement{
		Revision: p.Revision, Version: p.Version, Cluster: p.Cluster(),
		StageBegan: p.StageBegan, StepBegan: p.StepBegan, ChangeBegan: p.ChangeBegan(), Stage: p.Stage,
		Base: p.Base, Next: p.Next, Target: p.Target, Ring: p.Ring, Replicas: p.Replicas,
		Kept: p.Kept, NextKept: p.NextKept(), NoSingles: !p.Single, SumKey: p.SumKey,
		Rate: p.Limits.Rate, CPUPercent: p.Limits.CPUPercent, Lost: p.LostAt(),
		Delivery: p.Delivery.View(), Steering: p.Steering,
	}
	if p.Shift != nil { // no other step changes a replica count
		v.NextReplicas = p.NextReplicas()
	}
	for _, m := range p.Members {
		v.Members = append(v.Members, view.Member{
			ID: m.ID, Incarnation: m.Incarnation, Start: m.Start, Address: m.Address, Types: m.Types,
			Yields: m.Phase != Serving, Down: m.Down, Refilling: m.Refilling, GivenUp: m.GivenUp, Marked: m.Marked,
			Leaving: m.State == Leaving || m.State == Draining || m.State == Left,
			Drained: m.Drained && m.Down, // only then, because each change of a member makes the cores review their keys
		})
	}
	for _, s := range p.TypeSets {
		set := view.TypeSet{ID: s.ID}
		for _, t := range s.Types {
			set.Types = append(set.Types, p.typeView(t))
			for _, suffix := range p.derivedSuffixes() {
				if _, isListed := findType(s.Types, t.Name+suffix); !isListed && p.wasRegistered(t.Name+suffix) {
					set.Types = append(set.Types, p.typeView(Type{Name: t.Name + suffix}))
				}
			}
		}
		v.Types = append(v.Types, set)
	}
	p.addDisputes(v)
	return v
}

// ownSetShift is the number of bits in the ID of a TypeSet, which is a revision. addDisputes uses the bits
// above them to make new IDs.
const ownSetShift = 53

// addDisputes gives each member that disputes an index a copy of its view.TypeSet, in which MayOwn is false
// for that type. The original stays, because the members that share it may have another index function.
func (p *Placement) addDisputes(v *view.Placement) {
	for i := range v.Members {
		m := &v.Members[i]
		isDisputed := func(t view.Type) bool { return len(p.disputedBy(m.ID, t.Name)) > 0 }
		j := slices.IndexFunc(v.Types, func(s view.TypeSet) bool { return s.ID == m.Types })
		if j < 0 || !slices.ContainsFunc(v.Types[j].Types, isDisputed) {
			continue
		}
		m.Types |= uint64(len(v.Types)) << ownSetShift
		own := view.TypeSet{ID: m.Types}
		for _, t := range v.Types[j].Types {
			t.MayOwn = t.MayOwn && !isDisputed(t)
			own.Types = append(own.Types, t)
		}
		v.Types = append(v.Types, own)
	}
}

// FromView rebuilds the membership state from the engine's placement v, for recovery after Raft log
// entries were lost. p is the newest surviving membership state, and v is newer than p. A running
// change is ended at v's base ring, because only the Raft log had the rest of its state.
func FromView(p Placement, v *view.Placement) Placement {
	if p.Running != nil {
		p, _ = Apply(p, Command{Abort: &ChangeRef{}})
	}
	p.Revision = v.Revision
	p.Version = v.Version
	p.ClusterVersion = max(p.ClusterVersion, v.Cluster)

	p.Stage = StageStable
	p.StageBegan = v.Version
	p.StepBegan = v.Version
	p.Shift = nil
	p.Reports = nil

	p.Replicas = v.Replicas
	p.Single = !v.NoSingles
	p.Kept = v.Kept
	p.Steering = v.Steering
	p.Delivery.ImportsUntil = v.Delivery.ImportsUntil
	p.Limits.Rate = v.Rate
	p.Limits.CPUPercent = v.CPUPercent
	if v.Lost > p.LostAt() { // the lost entries had a declared loss
		p.Lost = append(slices.Clip(p.Lost), Loss{Version: v.Lost, Why: "the log has lost the reason"})
	}
	var members []Member
	for _, x := range v.Members {
		members = append(members, memberFromView(&p, x, v.Base))
	}
	return withRing(p, members, v.Base)
}

// memberFromView returns a member's record in p, updated with its entry x in a newer view that has
// the given base ring.
func memberFromView(p *Placement, x view.Member, base []ring.Member) Member {
	m, known := p.Member(x.ID)
	if !known { // assume a durable store, which is then not replaced unchecked
		m = Member{ID: x.ID, Weight: 1, Durable: true}
	}
	if m.Start != x.Start { // the lost entries had a registration
		m.Nonce = 0
		m.StoreMissing = false
	}
	m.Incarnation = x.Incarnation
	m.Start = x.Start
	m.Address = x.Address
	m.Down = x.Down
	m.Refilling = x.Refilling
	m.GivenUp = x.GivenUp
	m.Marked = x.Marked
	m.Types = x.Types & (1<<ownSetShift - 1)
	if _, hasTypes := p.TypesOf(m); !hasTypes {
		m.Types = 0 // the member registers its types again at its next start
	}
	if i := slices.IndexFunc(base, func(b ring.Member) bool { return b.ID == x.ID }); i >= 0 {
		m.Zone = base[i].Zone
		m.Weight = base[i].Weight
	}
	return m
}
