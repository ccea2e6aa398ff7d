package host

import (
	"context"
	"encoding/base64"
	"iter"
	"strings"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/raw"
	"chainmail/rpc"
)

// FindQuery selects the keys whose value in a secondary index is between From and To, both
// included.
type FindQuery struct {
	Index      *Index
	From, To   string
	IsBackward bool
	Cursor     string // of the hit after which it continues, or ""
}

// Hit is a key that a query of a secondary index has found, with its state, its indexed value and
// the position from which to continue the query.
type Hit struct {
	raw.Item
	Value, Cursor string
}

// Find yields the keys whose value in a secondary index is in the range of q, with their undecoded
// pages. They are sorted by value, and then by key, in descending order if q.IsBackward.
func (d *Type) Find(ctx context.Context, a calls.Holder, q FindQuery) iter.Seq2[Hit, error] {
	return func(yield func(Hit, error) bool) {
		after, err := base64.RawURLEncoding.DecodeString(q.Cursor)
		if err != nil || len(after) > 0 && !strings.HasPrefix(string(after), q.Index.Name+"/") {
			yield(Hit{}, d.findError(q.Index, rpc.ErrRejected, "the cursor does not come from this index"))
			return
		}
		if why := calls.Of(a).Placement().WhyUnfitFor(d.Name, q.Index.Name, d.SchemaVersion); why != "" {
			yield(Hit{}, d.findError(q.Index, rpc.ErrUnavailable, why))
			return
		}
		list := calls.ListQuery{Type: d.Name, Index: q.Index.Name, From: q.From, To: q.To, After: string(after)}
		if q.IsBackward {
			list.Direction = protocol.Backward
		}
		for item, err := range calls.List(ctx, calls.Of(a), list) {
			h := Hit{Item: item, Cursor: base64.RawURLEncoding.EncodeToString([]byte(item.Key))}
			var term string
			term, h.Key = protocol.SplitEntry(item.Key)
			_, h.Value = protocol.ParseTerm(term)
			if !yield(h, err) {
				return
			}
		}
	}
}

func (d *Type) findError(x *Index, class rpc.Class, text string) error {
	return &rpc.Error{Class: class, Type: d.Name, Key: "*", Method: calls.FindPrefix + x.Name, Text: text}
}

// Count returns the number of entries of a secondary index whose values are in the range of q.
func (d *Type) Count(ctx context.Context, a calls.Holder, q FindQuery) (n int, _ error) {
	for _, err := range d.Find(ctx, a, q) {
		if err != nil {
			return 0, err
		}
		n++
	}
	return n, nil
}

// Get returns the key that has a value of a unique index. It fails with rpc.ErrNotFound if there is
// none, and with rpc.ErrUnavailable if there are several. Which of them has claimed it is a matter of timing.
func (d *Type) Get(ctx context.Context, a calls.Holder, x *Index, value string) (Hit, error) {
	// A value that moves during a query may be found under both keys, so two hits prove nothing yet.
	const maxQueries = 3
	for range maxQueries {
		var hits []Hit
		for h, err := range d.Find(ctx, a, FindQuery{Index: x, From: value, To: value}) {
			if err != nil {
				return Hit{}, err
			}
			hits = append(hits, h)
			if len(hits) > 1 {
				break
			}
		}
		switch len(hits) {
		case 0:
			return Hit{}, d.findError(x, rpc.ErrNotFound, "no key has this value")
		case 1:
			return hits[0], nil
		}
	}
	return Hit{}, d.findError(x, rpc.ErrUnavailable, "several keys have this value; see: cluster index status")
}
