package report

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/internal/calls"
	"chainmail/ring"
	"chainmail/rpc"
)

// checkIndex returns an error unless all members that may write the query's actor type keep its
// secondary index up to date, in the caller's schema version. A member without the index removes the
// keys that it writes from it.
func checkIndex(c *calls.Caller, q listQuery) error {
	if q.secondary == "" {
		return nil
	}
	method := calls.FindPrefix + q.secondary
	without := c.OwnersWithout(q.Type, method)
	schema := c.Placements.Placement().Schemas[q.Type]
	switch {
	case len(without) > 0 && len(c.MembersWith(q.Type, method)) == 0:
		return &rpc.Error{Class: rpc.ErrRejected, Text: fmt.Sprintf("no member has index %q; see: cluster index status", q.secondary)}
	case len(without) > 0:
		return retryLater("the program of %s does not have the index yet; upgrade it", strings.Join(without, ", "))
	case schema != q.schema:
		return retryLater("the index has the values of schema version %d, and the caller's program has version %d; "+
			"see: cluster upgrade status", schema, q.schema)
	}
	return nil
}

// Indexes returns how far each secondary index that this member defines has been built, summed
// over the members that answer in time.
func Indexes(ctx context.Context, r *Reporter) []admin.IndexStatus {
	ctx, done := context.WithTimeout(ctx, countTimeout)
	defer done()
	all := []admin.IndexStatus{}
	p := r.Log.Placement()
	for _, t := range r.Host.Types() {
		for _, x := range t.Indexes() {
			all = append(all, admin.IndexStatus{Type: t.Name, Index: x.Name, Unique: x.IsUnique})
		}
	}
	return fanOut(all, func(sum admin.IndexStatus) admin.IndexStatus {
		name := sum.Type + "/" + core.IndexMark(sum.Index, p.Schemas[sum.Type])
		sum.MissingOn = r.Caller.OwnersWithout(sum.Type, calls.FindPrefix+sum.Index)
		if _, isEnforced := p.Constraints.Get(sum.Type, sum.Index); isEnforced {
			sum.Excluded = membership.WithoutUnique(p, sum.Type, sum.Index)
		} else if sum.Unique {
			sum.MissingOn = membership.WithoutUnique(p, sum.Type, sum.Index)
		}
		if sum.Unique {
			name += core.ClaimedSuffix
		}
		for _, s := range fanOut(p.Base, func(m ring.Member) (s admin.IndexStatus) {
			if r.requestJSON(ctx, m.ID, kindIndexed, []byte(name), &s) != nil {
				s.Silent = []string{m.ID}
			}
			return s
		}) {
			sum.Indexed, sum.Unindexed, sum.Silent = sum.Indexed+s.Indexed, sum.Unindexed+s.Unindexed, append(sum.Silent, s.Silent...)
			sum.Problem = cmp.Or(sum.Problem, s.Problem)
		}
		return sum
	})
}

// localIndexStatus returns how many of this member's copies are in a secondary index, and how many
// are not yet. name is an actor type, a slash and the result of host.Index.Mark.
func localIndexStatus(r *Reporter, name string) (s admin.IndexStatus) {
	typ, mark, _ := strings.Cut(name, "/")
	if s.Indexed, s.Unindexed = r.Store.Totals().Indexed(typ, mark); s.Unindexed > 0 {
		index, _, _ := strings.Cut(mark, "@")
		s.Problem = r.Host.IndexProblem(typ, index)
	}
	return s
}
