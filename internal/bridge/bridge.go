// Package bridge converts the log's placement into the engine's, and the engine's reports into the
// log's. So the log and the engine need not know each other. Package member and the simulator use
// it.
package bridge

import (
	"slices"

	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/ring"
)

// Placement returns what the engine needs of the log's placement, or nil before the cluster is
// formed.
func Placement(p *membership.Placement) *core.Placement {
	if p.ClusterID == "" {
		return nil
	}
	v := &core.Placement{
		Revision: p.Revision, Version: p.Version, Cluster: p.Cluster(), StageBegan: p.StageBegan, StepBegan: p.StepBegan, Stage: core.Stage(p.Stage),
		Base: p.Base, Next: p.Next, Target: p.Target, Ring: p.Ring, Replicas: p.Replicas, Kept: kept(p.Kept), NextKept: kept(p.NextKept()), NoSingles: !p.Single,
		Rate: p.Limits.Rate, Streams: p.Limits.MaxConcurrent, Lost: p.LostAt(),
	}
	if p.Shift != nil {
		v.NextReplicas = p.NextReplicas()
	}
	for _, m := range p.Members {
		v.Members = append(v.Members, core.MemberInfo{ID: m.ID, Incarnation: m.Incarnation, Start: m.Start, Address: m.Address, Yields: m.Phase != membership.Serving, Down: m.Down, Refilling: m.Refilling, GivenUp: m.GivenUp, Marked: m.Marked, Types: m.Types})
	}
	for _, w := range p.Watched {
		v.Watched = append(v.Watched, core.Watched(w))
	}
	for _, s := range p.TypeSets {
		x := core.TypeSet{ID: s.ID}
		for _, t := range s.Types {
			if p.MayOwn(t) {
				x.Names = append(x.Names, t.Name)
			}
		}
		v.Types = append(v.Types, x)
	}
	return v
}

func kept(in []membership.Kept) (out []core.Kept) {
	for _, k := range in {
		out = append(out, core.Kept(k))
	}
	return out
}

// What returns the log's name for a report of the engine.
func What(r core.Reported) membership.What {
	return map[core.Reported]membership.What{
		core.ReportCopied: membership.Copied, core.ReportFilled: membership.Filled, core.ReportRefilled: membership.Refilled, core.ReportSingle: membership.Single,
	}[r]
}

// Seen returns the log's placement according to a newer one of the engine. p is the newest placement
// that is left of the log. A change has ended at the base ring, because what else belongs to it is
// known only to the log.
func Seen(p membership.Placement, v *core.Placement) membership.Placement {
	if p.Running != nil {
		p, _ = membership.Apply(p, membership.Command{Abort: &membership.ChangeRef{}})
	}
	p.Revision, p.Version, p.StageBegan, p.StepBegan = v.Revision, v.Version, v.Version, v.Version
	p.Previous, p.Base, p.Next, p.Target = v.Base, v.Base, v.Base, v.Base
	p.Stage, p.Shift, p.Reports = membership.StageStable, nil, nil
	p.Replicas, p.Single, p.Kept = v.Replicas, !v.NoSingles, nil
	for _, k := range v.Kept {
		p.Kept = append(p.Kept, membership.Kept(k))
	}
	p.ClusterVersion = max(p.ClusterVersion, v.Cluster)
	p.Limits.Rate, p.Limits.MaxConcurrent = v.Rate, v.Streams
	if v.Lost > p.LostAt() {
		p.Lost = append(slices.Clip(p.Lost), membership.Loss{Version: v.Lost, Why: "the log has lost the reason"})
	}
	old := p.Members
	p.Members = nil
	for _, x := range v.Members {
		m := membership.Member{ID: x.ID, Weight: 1}
		if i := slices.IndexFunc(old, func(o membership.Member) bool { return o.ID == x.ID }); i >= 0 {
			m = old[i]
		}
		m.Incarnation, m.Start, m.Address, m.Down, m.Refilling, m.GivenUp, m.Marked, m.Types = x.Incarnation, x.Start, x.Address, x.Down, x.Refilling, x.GivenUp, x.Marked, x.Types
		if !slices.ContainsFunc(p.TypeSets, func(s membership.TypeSet) bool { return s.ID == m.Types }) {
			m.Types = 0 // it registers them at its next start
		}
		i := slices.IndexFunc(v.Base, func(b ring.Member) bool { return b.ID == x.ID })
		m.Removed = m.Removed || i < 0 && m.State != membership.Standby
		if m.State = membership.Standby; i >= 0 {
			m.State, m.Removed, m.Zone, m.Weight = membership.Active, false, v.Base[i].Zone, v.Base[i].Weight
		}
		p.Members = append(p.Members, m)
	}
	return p
}
