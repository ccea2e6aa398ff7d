// Package bridge converts between the types of the membership state machine, which Raft
// replicates, and those of the engine: placements in one direction and progress reports in the
// other, so that neither has to import the other. Package member and the simulator use it.
package bridge

import (
	"slices"

	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/ring"
)

// Placement returns the engine's view of the replicated placement p, or nil before the cluster is
// formed.
func Placement(p *membership.Placement) *core.Placement {
	if p.ClusterID == "" {
		return nil
	}
	v := &core.Placement{
		Revision: p.Revision, Version: p.Version, Cluster: p.Cluster(),
		StageBegan: p.StageBegan, StepBegan: p.StepBegan, ChangeBegan: p.ChangeBegan(), Stage: core.Stage(p.Stage),
		Base: p.Base, Next: p.Next, Target: p.Target, Ring: p.Ring, Replicas: p.Replicas,
		Kept: kept(p.Kept), NextKept: kept(p.NextKept()), NoSingles: !p.Single,
		Rate: p.Limits.Rate, Streams: p.Limits.MaxConcurrent, Lost: p.LostAt(),
	}
	if p.Shift != nil {
		v.NextReplicas = p.NextReplicas()
	}
	for _, m := range p.Members {
		v.Members = append(v.Members, core.MemberInfo{ID: m.ID, Incarnation: m.Incarnation, Start: m.Start, Address: m.Address,
			Yields: m.Phase != membership.Serving, Down: m.Down, Refilling: m.Refilling,
			GivenUp: m.GivenUp, Marked: m.Marked, Types: m.Types})
	}
	v.Delivery = core.Delivery{Paused: p.Delivery.Paused, Resumed: p.Delivery.Resumed}
	for _, s := range p.Delivery.Snapshots {
		v.Delivery.Snapshots = append(v.Delivery.Snapshots, s.Version)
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

// What converts the kind of a handoff progress report, such as "copied" or "filled", from the
// engine's type to that of the membership state machine.
func What(r core.Reported) membership.What {
	return map[core.Reported]membership.What{
		core.ReportCopied: membership.Copied, core.ReportFilled: membership.Filled,
		core.ReportRefilled: membership.Refilled, core.ReportSingle: membership.Single,
	}[r]
}

// Seen rebuilds the membership state from the engine's placement v, for recovery after Raft log
// entries were lost. p is the newest surviving membership state, and v is newer than p. A running
// change is ended at v's base ring, because only the Raft log had the rest of its state.
func Seen(p membership.Placement, v *core.Placement) membership.Placement {
	if p.Running != nil {
		p, _ = membership.Apply(p, membership.Command{Abort: &membership.ChangeRef{}})
	}
	p.Revision, p.Version, p.StageBegan, p.StepBegan = v.Revision, v.Version, v.Version, v.Version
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
	var members []membership.Member
	for _, x := range v.Members {
		m, known := p.Member(x.ID)
		if !known { // assume a durable store, which is then not replaced unchecked
			m = membership.Member{ID: x.ID, Weight: 1, Durable: true}
		}
		if m.Start != x.Start { // the lost entries had a registration
			m.Nonce = 0
			m.StoreMissing = false
		}
		m.Incarnation, m.Start, m.Address, m.Types = x.Incarnation, x.Start, x.Address, x.Types
		m.Down, m.Refilling, m.GivenUp, m.Marked = x.Down, x.Refilling, x.GivenUp, x.Marked
		if !slices.ContainsFunc(p.TypeSets, func(s membership.TypeSet) bool { return s.ID == m.Types }) {
			m.Types = 0 // the member registers its types again at its next start
		}
		if i := slices.IndexFunc(v.Base, func(b ring.Member) bool { return b.ID == x.ID }); i >= 0 {
			m.Zone, m.Weight = v.Base[i].Zone, v.Base[i].Weight
		}
		members = append(members, m)
	}
	return membership.WithRing(p, members, v.Base)
}
