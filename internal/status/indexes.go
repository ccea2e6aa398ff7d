package status

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/engine/store"
	"chainmail/internal/plural"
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
		return withBuild(p, r.indexStatus(ctx, p, index)), nil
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
	build := p.BuildOf(c.Type, c.Index)
	c.Index = build.Build.Mark() // a member that does not know this build yet must not count an earlier one
	ask := func(ctx context.Context, m ring.Member) (admin.IndexStatus, error) {
		return requestIndex.Call(ctx, r.Member.To(m.ID), c)
	}
	for _, answer := range syncx.FanOut(ctx, p.Base, ask) {
		if answer.Err != nil {
			sum.Silent = append(sum.Silent, answer.Target.ID)
			continue
		}
		if m, _ := p.Member(answer.Target.ID); m.DiskFull && answer.Value.Unindexed > 0 { // it ignores the new entries
			sum.Silent = append(sum.Silent, m.ID)
			sum.Problem = max(sum.Problem, "the disk of member "+m.ID+" is full")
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

// withBuild adds to the status of an index what the placement knows of its disputes and its rebuild.
func withBuild(p *membership.Placement, x admin.IndexStatus) admin.IndexStatus {
	s := p.BuildOf(x.Type, x.Index)
	if s.IsRebuilding {
		x.Unindexed = max(x.Unindexed, 1) // it is not ready until the leader has said so
		if x.Problem == "" && !hasMajorities(p, x.Type, x.Silent) {
			missing := slices.Sorted(slices.Values(slices.Concat(x.Silent, UnavailableReplicas(p))))
			x.Problem = "waiting for members that are silent or refilling: " + plural.List(slices.Compact(missing), ", ")
		}
		x.Problem = cmp.Or(p.WhyRebuildWaits(s), x.Problem)
		return x
	}
	excluded := slices.DeleteFunc(slices.Concat(x.Excluded, s.DisputedBy), func(id string) bool { return !p.Places(id) })
	x.Excluded = slices.Compact(slices.Sorted(slices.Values(excluded)))
	return x
}

// builtInterval is the interval at which the leader asks whether a new unique index is built.
const builtInterval = 2 * time.Second

// rebuiltInterval is the same for a rebuild. It is shorter, because queries wait for the result.
const rebuiltInterval = 250 * time.Millisecond

// MarkBuiltIndexes records in the placement which unique indexes have been built, and which indexes have
// been rebuilt, while this member is the leader. It returns when ctx ends.
func MarkBuiltIndexes(ctx context.Context, r *Reporter) {
	isRebuilding := func(p *membership.Placement) bool {
		return slices.ContainsFunc(p.Builds, func(s membership.BuildState) bool { return s.IsRebuilding && p.WhyRebuildWaits(s) == "" })
	}
	isBuilding := func(p *membership.Placement) bool { return len(p.Building) > 0 || isRebuilding(p) }
	for r.Log.Await(ctx, isBuilding) == nil {
		interval := builtInterval
		if isRebuilding(r.Log.Placement()) {
			interval = rebuiltInterval
		}
		if !syncx.Sleep(ctx, interval) {
			return
		}
		for _, x := range definedIndexes(r.Log.Placement()) {
			if r.Log.IsLeader() {
				_ = r.markIfBuilt(ctx, x) // the next round repeats it
			}
		}
	}
}

// markIfBuilt records that an index is built or rebuilt, if that is so and the placement waits for it.
func (r *Reporter) markIfBuilt(ctx context.Context, x admin.IndexStatus) error {
	p := r.Log.Placement()
	s := p.BuildOf(x.Type, x.Index)
	if !s.IsRebuilding && !p.Building.Has(membership.Constraint{Type: x.Type, Index: x.Index, IsUnique: true}) {
		return nil
	}
	// A program may add uniqueness to an index whose rebuild does not have to wait for that.
	x.Unique = p.Constraints.Has(membership.Constraint{Type: x.Type, Index: x.Index, IsUnique: true})
	counting, done := context.WithTimeout(ctx, countTimeout)
	defer done()
	x = r.indexStatus(counting, p, x)
	ctx, done = context.WithTimeout(ctx, builtInterval)
	defer done()
	switch {
	case x.Unindexed > 0:
	case s.IsRebuilding && hasMajorities(p, x.Type, x.Silent):
		return r.Log.MarkRebuilt(ctx, s.Build)
	case !s.IsRebuilding && x.Failed == 0 && len(x.Silent) == 0:
		return r.Log.MarkBuilt(ctx, x.Type, x.Index)
	}
	return nil
}

// hasMajorities reports whether each key of a type has a majority of complete replicas without the silent members.
func hasMajorities(p *membership.Placement, typ string, silent []string) bool {
	isMissing := func(id string) bool {
		m, _ := p.Member(id)
		return m.Refilling || slices.Contains(silent, id)
	}
	for set := range p.ReplicaSets(max(p.Count(typ), 1)) { // a pinned key has one replica
		if !membership.HasMajority(set, isMissing) {
			return false
		}
	}
	return true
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
// are not yet. In place of its name, c has the mark of a build.
func (r *Reporter) localIndexStatus(ctx context.Context, c membership.Constraint) (s admin.IndexStatus, _ error) {
	typ, mark := c.Type, c.Index
	index, _, _ := strings.Cut(mark, membership.MarkSeparator)
	if c.IsUnique {
		mark += protocol.ClaimedSuffix
	}
	totals := r.Store.Totals()
	s.Indexed, s.Unindexed = totals.Indexed(typ, mark)
	s.Failed, _ = totals.Indexed(typ, protocol.FailedPrefix+c.Index)
	// A rebuild may end only after this member has had its chance to dispute the copies that it has counted.
	build := r.Log.Placement().BuildOf(typ, index)
	if s.Unindexed == 0 && (build.Build.Mark() != c.Index || build.IsRebuilding && r.Member.AwaitTrial(ctx, build.Build) != nil) {
		s.Unindexed = 1
	}
	if s.Unindexed+s.Failed > 0 {
		s.Problem = r.Host.IndexProblem(typ, index)
	}
	if s.Unindexed > 0 && build.IsRebuilding {
		s.Problem = "waiting for member " + r.ID + ": " + cmp.Or(s.Problem, "some copies are not indexed or not tried yet")
	}
	return s, nil
}

// failedIndexes returns, as TYPE/INDEX, the enforced indexes for which some copy on this member has failed.
func failedIndexes(p *membership.Placement, totals *store.Totals) (names []string) {
	for _, c := range p.Constraints {
		mark := protocol.FailedPrefix + p.BuildOf(c.Type, c.Index).Build.Mark()
		if failed, _ := totals.Indexed(c.Type, mark); failed > 0 && !c.IsUnique {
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
