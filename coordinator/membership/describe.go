package membership

import (
	"slices"

	"chainmail/admin"
	"chainmail/ring"
)

// Describe returns p as applications see it. The result shares no memory with p.
func (p *Placement) Describe() (admin.Placement, error) {
	owners, err := p.PreferredOwners()
	if err != nil {
		return admin.Placement{}, err
	}
	out := admin.Placement{
		ClusterID: p.ClusterID, Revision: p.Revision, Version: p.Version, Members: slices.Clone(p.Members),
		Previous: describeRing(p.Previous), Base: describeRing(p.Base), Next: describeRing(p.Next), Target: describeRing(p.Target),
		Step: p.describeStep(), Replicas: map[string]int{}, Cordoned: slices.Clone(p.Steering.Cordoned), Owners: owners,
	}
	for typ := range p.Replicas {
		out.Replicas[typ] = max(p.Count(typ), 1) // a pinned key has one copy
	}
	if p.Running != nil {
		ch := *p.Running
		ch.Add, ch.Remove, ch.Members = slices.Clone(ch.Add), slices.Clone(ch.Remove), slices.Clone(ch.Members)
		ch.Replicas, ch.Weights = slices.Clone(ch.Replicas), slices.Clone(ch.Weights)
		out.Change = &ch
	}
	return out, nil
}

func describeRing(members []ring.Member) (out admin.Ring) {
	for _, m := range members {
		out = append(out, admin.RingMember{ID: m.ID, Zone: m.Zone, Weight: m.Weight})
	}
	return out
}

func (p *Placement) describeStep() *admin.Step {
	if p.Stage == StageStable {
		return nil
	}
	step := &admin.Step{Stage: p.Stage.String()}
	for _, m := range p.Next {
		switch i := slices.IndexFunc(p.Base, func(old ring.Member) bool { return old.ID == m.ID }); {
		case i < 0:
			step.Add = append(step.Add, m.ID)
		case p.Base[i].Weight != m.Weight:
			step.Weight = &admin.Weight{Member: m.ID, Weight: m.Weight}
		}
	}
	for _, m := range p.Base {
		if !In(p.Next, m.ID) {
			step.Remove = append(step.Remove, m.ID)
		}
	}
	if p.Shift != nil {
		step.Release = p.Shift.Release
		if p.Shift.Count != nil {
			step.Replicas = new(*p.Shift.Count)
		}
	}
	return step
}
