package report

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"chainmail/admin"
	"chainmail/internal/calls"
	"chainmail/internal/host"
	"chainmail/ring"
	"chainmail/rpc"
)

// checkIndex returns an error unless every running member with the query's actor type defines the
// secondary index that the query uses. A member without the index removes the keys that it writes
// from it, so the query would miss them.
func checkIndex(c *calls.Caller, q listQuery) error {
	if q.secondary == "" {
		return nil
	}
	method := calls.FindPrefix + q.secondary
	without := c.MembersWithout(q.Type, method)
	switch {
	case len(without) == 0:
		return nil
	case len(c.MembersWith(q.Type, method)) == 0:
		return &rpc.Error{Class: rpc.ErrRejected, Text: fmt.Sprintf("no member has index %q; see: cluster index status", q.secondary)}
	}
	return retryLater("the program of %s does not have the index yet; upgrade it", strings.Join(without, ", "))
}

// Indexes returns how far each secondary index that this member defines has been built, summed
// over the members that answer in time.
func Indexes(ctx context.Context, r *Reporter) []admin.IndexStatus {
	ctx, done := context.WithTimeout(ctx, countTimeout)
	defer done()
	all := []admin.IndexStatus{}
	for _, t := range r.Host.Types() {
		for _, x := range t.Indexes() {
			all = append(all, admin.IndexStatus{Type: t.Name, Index: x.Name, Unique: x.IsUnique})
		}
	}
	return fanOut(all, func(sum admin.IndexStatus) admin.IndexStatus {
		name := sum.Type + "/" + (&host.Index{Name: sum.Index, IsUnique: sum.Unique}).Mark()
		sum.MissingOn = r.Caller.MembersWithout(sum.Type, calls.FindPrefix+sum.Index)
		for _, s := range fanOut(r.Log.Placement().Base, func(m ring.Member) (s admin.IndexStatus) {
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
		index, _, _ := strings.Cut(mark, "/")
		s.Problem = r.Host.IndexProblem(typ, index)
	}
	return s
}
