package scan

import (
	"context"
	"maps"
	"math"
	"strings"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/raw"
	"chainmail/internal/snapshot"
	"chainmail/rpc"
)

// scanByToken returns the next keys of a type in the order of their tokens. It reads as a snapshot does: each copy
// from one replica, and in the order of the store. But it passes the keys of all other types, so a page may be empty.
func (r *Scanner) scanByToken(ctx context.Context, q calls.ListQuery) (out raw.ListPage, err error) {
	// A snapshot passes no interceptors. This listing passes those of all members, and hardly finds a key.
	if q.Method != "" {
		probe := listQuery{ListQuery: raw.ListQuery{Type: q.Type, Prefix: q.Prefix, After: q.Prefix + "\xff\xff\xff\xff"},
			index: protocol.ByName, method: q.Method, metadata: q.Metadata}
		if _, err := r.list(ctx, probe); err != nil {
			return out, err
		}
	}
	from := raw.SnapshotCursor{Token: q.FromToken, Type: q.Type, Key: q.After}
	if q.After != "" {
		from.Token = uint64(protocol.Key{Type: q.Type, Name: q.After}.Token())
	}
	// Only a token tells where an empty page ends, because the caller may not know the keys of other types.
	for began := from.Token; ; {
		out, from, err = r.readByToken(ctx, q, from)
		if err != nil || len(out.Items) > 0 || !out.More || from.Token > began {
			out.NextToken = from.Token
			return out, err
		}
	}
}

// readByToken returns the keys of one page of a snapshot, and where the type's next key may be.
func (r *Scanner) readByToken(ctx context.Context, q calls.ListQuery, from raw.SnapshotCursor,
) (out raw.ListPage, next raw.SnapshotCursor, _ error) {
	query := snapshot.NewQuery(raw.SnapshotQuery{Types: []string{q.Type}, From: from}, nil)
	err := r.read(ctx, query, rpc.Error{Type: q.Type, Key: q.Prefix + "*", Method: "scan"}, func(ctx context.Context, s *snapshotRead) error {
		if !permitOf(ctx).acquire(ctx) {
			return retryLater("member %s serves too many listings; ask for fewer at a time", r.ID)
		}
		page, err := s.run(ctx)
		out = raw.ListPage{Items: s.itemsOf(page.Keys, q), More: page.More}
		next = page.Next
		return err
	})
	switch {
	case next.Type < q.Type:
		next = raw.SnapshotCursor{Token: next.Token, Type: q.Type}
	case next.Type > q.Type: // such as the records of a busy key
		out.More = out.More && next.Token < math.MaxUint64
		next = raw.SnapshotCursor{Token: next.Token + 1, Type: q.Type}
	}
	return out, next, err
}

// itemsOf returns the states that q selects among the keys of a result of run.
func (s *snapshotRead) itemsOf(keys []snapshot.Key, q calls.ListQuery) []raw.Item {
	items, found := make([]raw.Item, 0, len(keys)), s.keys
	for _, k := range keys {
		// The snapshot of a type also has its outcome records and the segments of its logs.
		if k.Type != q.Type || !strings.HasPrefix(k.Key, q.Prefix) {
			continue
		}
		for found[0].position.Key != (protocol.Key{Type: k.Type, Name: k.Key}) { // run omits some
			found = found[1:]
		}
		maps.DeleteFunc(k.Pages, func(name string, _ []byte) bool { return !protocol.IsStatePage(name) })
		if len(k.Pages) > 0 {
			items = append(items, raw.Item{Key: k.Key, Stamp: found[0].agreed.stamp, Pages: k.Pages})
		}
	}
	return items
}
