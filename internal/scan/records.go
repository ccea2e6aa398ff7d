package scan

import (
	"context"
	"iter"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/raw"
	"chainmail/internal/snapshot"
)

// Records yields the records with the outcomes of one actor, in batches. It is complete in the same way as
// List, and fails like it. It reads about as much as these records have, however many other actors have.
func (r *Scanner) Records(ctx context.Context, actor protocol.Key) iter.Seq2[[]raw.SavedKey, error] {
	return func(yield func([]raw.SavedKey, error) bool) {
		if r.yieldBranchRecords(ctx, actor, yield) {
			r.yieldOlderRecords(ctx, actor, yield)
		}
	}
}

// yieldBranchRecords reads the part of a snapshot that follows the actor, because its records have its token.
// It reports whether it has reached their end.
func (r *Scanner) yieldBranchRecords(ctx context.Context, actor protocol.Key, yield func([]raw.SavedKey, error) bool) bool {
	token, recordType := actor.Token(), actor.Record("").Type
	isOther := func(k raw.SavedKey) bool {
		return k.Type != recordType || protocol.Key{Type: k.Type, Name: k.Key}.Actor() != actor
	}
	// A page has at least one bucket, and no other is needed.
	q := snapshot.Query{Last: token, SnapshotQuery: raw.SnapshotQuery{Types: []string{actor.Type}, Limit: 1,
		From: raw.SnapshotCursor{Token: uint64(token), Type: recordType}}}
	for {
		page, err := r.ReadChanges(ctx, q)
		if !yield(slices.DeleteFunc(page.Keys, isOther), err) || err != nil {
			return false
		}
		if !page.More || page.Next.Token != uint64(token) {
			return true
		}
		q.From = page.Next
	}
}

// yieldOlderRecords lists the records of cluster version 1, whose names begin with a hash of the actor's.
func (r *Scanner) yieldOlderRecords(ctx context.Context, actor protocol.Key, yield func([]raw.SavedKey, error) bool) {
	q := raw.ListQuery{Type: protocol.OutcomeType, Prefix: dedup.RecordPrefix(actor), Limit: calls.MaxListItems}
	for {
		page, err := r.List(ctx, q)
		var records []raw.SavedKey
		for _, x := range page.Items {
			records = append(records, raw.SavedKey{Type: q.Type, Key: x.Key, Pages: x.Pages})
			q.After = x.Key
		}
		if !yield(records, err) || !page.More {
			return
		}
	}
}
