package report

import (
	"context"
	"fmt"
	"strings"

	"chainmail/admin"
	"chainmail/engine/store"
	"chainmail/internal/calls"
	"chainmail/ring"
	"chainmail/rpc"
)

// checkIndex returns an error unless all running members with the type of a query have its secondary index.
// The writes of the others remove keys from it.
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

// Indexes returns the progress of this member's secondary indexes, on the members that answer in time.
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
		sum.MissingOn = r.Caller.MembersWithout(sum.Type, calls.FindPrefix+sum.Index)
		for _, s := range fanOut(r.Log.Placement().Base, func(m ring.Member) (s admin.IndexStatus) {
			if r.requestJSON(ctx, m.ID, kindIndexed, []byte(sum.Type+"/"+sum.Index), &s) != nil {
				s.Silent = []string{m.ID}
			}
			return s
		}) {
			sum.Indexed, sum.Unindexed, sum.Silent = sum.Indexed+s.Indexed, sum.Unindexed+s.Unindexed, append(sum.Silent, s.Silent...)
		}
		return sum
	})
}

// localIndexStatus handles kindIndexed.
func localIndexStatus(t *store.Totals, name string) (s admin.IndexStatus) {
	s.Type, s.Index, _ = strings.Cut(name, "/")
	s.Indexed, s.Unindexed = t.Indexed(s.Type, s.Index)
	return s
}
