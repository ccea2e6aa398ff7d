package report

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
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

// Indexes returns how far each secondary index that any member defines has been built, summed
// over the members that answer in time.
func Indexes(ctx context.Context, r *Reporter) []admin.IndexStatus {
	ctx, done := context.WithTimeout(ctx, countTimeout)
	defer done()
	p := r.Log.Placement()
	return fanOut(definedIndexes(p), func(sum admin.IndexStatus) admin.IndexStatus {
		name := sum.Type + "/" + protocol.IndexMark(sum.Index, p.Schemas[sum.Type])
		sum.MissingOn = r.Caller.OwnersWithout(sum.Type, calls.FindPrefix+sum.Index)
		if _, isEnforced := p.Constraints.Get(sum.Type, sum.Index); isEnforced {
			sum.Excluded = membership.WithoutUnique(p, sum.Type, sum.Index)
		} else if sum.Unique {
			sum.MissingOn = membership.WithoutUnique(p, sum.Type, sum.Index)
		}
		if sum.Unique {
			name += protocol.ClaimedSuffix
		}
		for _, s := range fanOut(p.Base, func(m ring.Member) (s admin.IndexStatus) {
			if r.requestJSON(ctx, m.ID, kindIndexed, []byte(name), &s) != nil {
				s.Silent = []string{m.ID}
			}
			return s
		}) {
			sum.Indexed = sum.Indexed + s.Indexed
			sum.Unindexed = sum.Unindexed + s.Unindexed
			sum.Silent = append(sum.Silent, s.Silent...)
			sum.Problem = cmp.Or(sum.Problem, s.Problem)
		}
		return sum
	})
}

// definedIndexes returns the indexes of all members' programs, sorted by type and name. An index is
// unique if it is so in any of them.
func definedIndexes(p *membership.Placement) (all []admin.IndexStatus) {
	for _, m := range p.Members {
		types, _ := p.TypesOf(m)
		for _, t := range types {
			for _, method := range t.Methods {
				index, isIndex := strings.CutPrefix(method, calls.FindPrefix)
				isSame := func(s admin.IndexStatus) bool { return s.Type == t.Name && s.Index == index }
				if isIndex && !slices.ContainsFunc(all, isSame) {
					isUnique := len(p.Knowing(t.Name, membership.UniquePrefix+index)) > 0
					all = append(all, admin.IndexStatus{Type: t.Name, Index: index, Unique: isUnique})
				}
			}
		}
	}
	slices.SortFunc(all, func(a, b admin.IndexStatus) int {
		return cmp.Or(cmp.Compare(a.Type, b.Type), cmp.Compare(a.Index, b.Index))
	})
	return all
}

// localIndexStatus returns how many of this member's copies are in a secondary index, and how many
// are not yet. name is an actor type, a slash and the result of host.Index.Mark.
func localIndexStatus(r *Reporter, name string) (s admin.IndexStatus) {
	typ, mark, _ := strings.Cut(name, "/")
	s.Indexed, s.Unindexed = r.Store.Totals().Indexed(typ, mark)
	if s.Unindexed > 0 {
		index, _, _ := strings.Cut(mark, "@")
		s.Problem = r.Host.IndexProblem(typ, index)
	}
	return s
}
