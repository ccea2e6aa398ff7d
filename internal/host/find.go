package host

import (
	"context"
	"encoding/base64"
	"iter"
	"strings"

	"chainmail/admin"
	"chainmail/engine/core"
	"chainmail/internal/calls"
	"chainmail/rpc"
)

// FindQuery selects the keys with a value between From and To, both included.
type FindQuery struct {
	Index    *Index
	From, To string
	Cursor   string // of the hit after which it continues, or ""
}

// Hit is a result of Type.Find.
type Hit struct {
	admin.Item
	Value, Cursor string
}

// Find implements actor.SecondaryIndex.Range for raw pages.
func (d *Type) Find(ctx context.Context, a calls.Holder, q FindQuery) iter.Seq2[Hit, error] {
	return func(yield func(Hit, error) bool) {
		after, err := base64.RawURLEncoding.DecodeString(q.Cursor)
		if err != nil || len(after) > 0 && !strings.HasPrefix(string(after), q.Index.Name+"/") {
			yield(Hit{}, &rpc.Error{Class: rpc.ErrRejected, Type: d.Name, Key: "*", Method: calls.FindPrefix + q.Index.Name,
				Text: "the cursor does not come from this index"})
			return
		}
		list := calls.ListQuery{Type: d.Name, Index: q.Index.Name, From: q.From, To: q.To, After: string(after)}
		for item, err := range calls.List(ctx, calls.Of(a), list) {
			h := Hit{Item: item, Cursor: base64.RawURLEncoding.EncodeToString([]byte(item.Key))}
			var term string
			term, h.Key = core.SplitEntry(item.Key)
			if _, h.Value = core.ParseTerm(term); !yield(h, err) {
				return
			}
		}
	}
}

// Count returns the number of hits that Find yields.
func (d *Type) Count(ctx context.Context, a calls.Holder, q FindQuery) (n int, _ error) {
	for _, err := range d.Find(ctx, a, q) {
		if err != nil {
			return 0, err
		}
		n++
	}
	return n, nil
}
