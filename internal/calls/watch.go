package calls

import (
	"context"
	"iter"
	"slices"

	"chainmail/actor"
	"chainmail/engine/kinds"
)

// Watch yields the value of a key after each change. Each change is delivered once and in order,
// even during member failures and membership changes. With an empty token, the first event is the
// current value. With the resume token of an event, or the stamp of a write, Watch resumes after
// that point. It ends under the same conditions as the Watch method of an actor type.
func (k KV) Watch(ctx context.Context, key, token string, opts ...actor.WatchOption) iter.Seq2[actor.Event[[]byte], error] {
	return actor.Events(actor.WatchPages(ctx, k.x, kinds.KV, key, token), valueIn, opts...)
}

// WatchAll is like Watch, for all keys that begin with prefix. It behaves like the WatchAll method
// of an actor type.
func (k KV) WatchAll(ctx context.Context, prefix, token string, opts ...actor.WatchOption) iter.Seq2[actor.Event[[]byte], error] {
	return actor.Events(actor.WatchAllPages(ctx, k.x, kinds.KV, prefix, token), valueIn, opts...)
}

func valueIn(pages map[string][]byte) ([]byte, error) { return slices.Clone(kinds.ValueIn(pages)), nil }

// Watch returns the sum of a counter after each change, as KV.Watch does for a value.
func (c Counter) Watch(ctx context.Context, key, token string, opts ...actor.WatchOption) iter.Seq2[actor.Event[int64], error] {
	return actor.Events(actor.WatchPages(ctx, c.x, kinds.Counter, key, token), kinds.SumIn, opts...)
}

// WatchAll is Watch for all counters that begin with a prefix.
func (c Counter) WatchAll(ctx context.Context, prefix, token string, opts ...actor.WatchOption) iter.Seq2[actor.Event[int64], error] {
	return actor.Events(actor.WatchAllPages(ctx, c.x, kinds.Counter, prefix, token), kinds.SumIn, opts...)
}
