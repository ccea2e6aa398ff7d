package restore

import (
	"slices"

	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/snapshot"
)

// Whole is the plan to restore all keys of a snapshot into an empty cluster, for package founding.
type Whole struct {
	Summary        *Summary
	Pause          membership.RunningRestore
	AbandonedTypes []string // see Result
	// NeedsOwners reports that the snapshot is a selection, of which owners must hold work or tell a feed.
	NeedsOwners bool
}

// PlanWhole reads a snapshot, passes each key to visit, and plans its restore as Run does.
func PlanWhole(p *membership.Placement, in *snapshot.Chain, visit func(snapshot.Key) error) (Whole, error) {
	r := &restorer{in: in, placement: *p}
	summary, err := verify(in, nil, r.isWanted, visit)
	if err != nil {
		return Whole{}, err
	}
	r.summary = summary
	if err := r.planVersionAndTypes(); err != nil {
		return Whole{}, err
	}
	hasFeed := false
	for typ := range p.Replicas {
		hasFeed = hasFeed || slices.ContainsFunc(summary.Types, func(t TypeSummary) bool { return t.Type == p.SourceOf(typ) })
	}
	pause := membership.RunningRestore{ID: coordinator.NewKey(), NewTypes: r.newTypes, IsForeign: true, Origins: summary.clusters()}
	return Whole{Summary: summary, Pause: pause, AbandonedTypes: r.result.AbandonedTypes,
		NeedsOwners: !r.isWhole() && (r.bringsWork() || hasFeed)}, nil
}
