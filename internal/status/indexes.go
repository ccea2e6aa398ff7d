package status

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/engine/store"
	"chainmail/internal/syncx"
	"chainmail/ring"
)

// Indexes returns how far each secondary index that any member defines has been built, summed
// over the members that answer in time.
func Indexes(ctx context.Context, r *Reporter) []admin.IndexStatus {
	ctx, done := context.WithTimeout(ctx, countTimeout)
	defer done()
	p := r.Log.Placement()
	all := definedIndexes(p)
	ask := func(ctx context.Context, index admin.IndexStatus) (admin.IndexStatus, error) {
		return r.indexStatus(ctx, p, index), nil
	}
	for i, answer := range syncx.FanOut(ctx, all, ask) {
		all[i] = answer.Value
	}
	return all
}

// indexStatus completes the status of one index with the counts of all members on the ring.
func (r *Reporter) indexStatus(ctx context.Context, p *membership.Placement, sum admin.IndexStatus) admin.IndexStatus {
	c := membership.Constraint{Type: sum.Type, Index: sum.Index, IsUnique: sum.Unique}
	if p.Constraints.Has(c) {
		sum.Excluded = membership.MembersWithout(p, c)
	} else {
		sum.MissingOn = membership.MembersWithout(p, c)
	}
	ask := func(ctx context.Context, m ring.Member) (admin.IndexStatus, error) {
		return requestIndex.Call(ctx, r.Member.To(m.ID), c)
	}
	for _, answer := range syncx.FanOut(ctx, p.Base, ask) {
		if answer.Err != nil {
			sum.Silent = append(sum.Silent, answer.Target.ID)
			continue
		}
		sum.Indexed += answer.Value.Indexed
		sum.Unindexed += answer.Value.Unindexed
		sum.Failed += answer.Value.Failed
		sum.Problem = max(sum.Problem, answer.Value.Problem) // the same one, whoever answers first
	}
	slices.Sort(sum.Silent)
	return sum
}

// builtInterval is the interval at which the leader asks whether a new unique index is built.
const builtInterval = 2 * time.Second

// MarkBuiltIndexes records in the placement which unique indexes have been built, while this member is
// the leader. It returns when ctx ends.
func MarkBuiltIndexes(ctx context.Context, r *Reporter) {
	isBuilding := func(p *membership.Placement) bool { return len(p.Building) > 0 }
	for r.Log.Await(ctx, isBuilding) == nil && syncx.Sleep(ctx, builtInterval) {
		if !r.Log.IsLeader() {
			continue
		}
		building := r.Log.Placement().Building
		for _, x := range Indexes(ctx, r) {
			c := membership.Constraint{Type: x.Type, Index: x.Index, IsUnique: true}
			if building.Has(c) && x.Unindexed+x.Failed == 0 && len(x.Silent) == 0 {
				attempt, done := context.WithTimeout(ctx, builtInterval)
				_ = r.Log.MarkBuilt(attempt, x.Type, x.Index) // the next round repeats it
				done()
			}
		}
	}
}

// definedIndexes returns the indexes of all members' programs, sorted by type and name. An index is
// unique if it is so in any of them.
func definedIndexes(p *membership.Placement) (all []admin.IndexStatus) {
	for _, set := range p.TypeSets {
		for _, t := range set.Types {
			for _, x := range t.Indexes {
				i := slices.IndexFunc(all, func(s admin.IndexStatus) bool { return s.Type == t.Name && s.Index == x.Name })
				if i < 0 {
					i = len(all)
					all = append(all, admin.IndexStatus{Type: t.Name, Index: x.Name})
				}
				all[i].Unique = all[i].Unique || x.IsUnique
			}
		}
	}
	slices.SortFunc(all, func(a, b admin.IndexStatus) int {
		return cmp.Or(cmp.Compare(a.Type, b.Type), cmp.Compare(a.Index, b.Index))
	})
	return all
}

// localIndexStatus returns how many of this member's copies are in a secondary index, and how many
// are not yet.
func (r *Reporter) localIndexStatus(_ context.Context, c membership.Constraint) (s admin.IndexStatus, _ error) {
	typ, index := c.Type, c.Index
	mark := index
	if c.IsUnique {
		mark += protocol.ClaimedSuffix
	}
	totals := r.Store.Totals()
	s.Indexed, s.Unindexed = totals.Indexed(typ, mark)
	s.Failed, _ = totals.Indexed(typ, protocol.FailedPrefix+index)
	if s.Unindexed+s.Failed > 0 {
		s.Problem = r.Host.IndexProblem(typ, index)
	}
	return s, nil
}

// failedIndexes returns, as TYPE/INDEX, the enforced indexes for which some copy on this member has failed.
func failedIndexes(p *membership.Placement, totals *store.Totals) (names []string) {
	for _, c := range p.Constraints {
		if failed, _ := totals.Indexed(c.Type, protocol.FailedPrefix+c.Index); failed > 0 && !c.IsUnique {
			names = append(names, c.Type+"/"+c.Index)
		}
	}
	return names
}

// abandonedTypes returns the sorted actor types that no member has any more, and of which this member
// stores states.
func abandonedTypes(p *membership.Placement, totals *store.Totals) (names []string) {
	for _, typ := range slices.Sorted(maps.Keys(p.Replicas)) {
		if totals.States(typ) > 0 && p.IsAbandoned(typ) {
			names = append(names, typ)
		}
	}
	return names
}
