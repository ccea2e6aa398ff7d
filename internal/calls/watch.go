package calls

import (
	"context"
	"iter"
	"slices"

	"chainmail/actor"
	"chainmail/engine/kinds"
)

// Watch returns the value of a key after each change, every change once and in order, also while
// members fail or change. Without a token, the first event is the present value. With the token of
// an event, or the stamp of a write, Watch continues after that. It ends as the Watch of an actor
// type does.
func (k KV) Watch(ctx context.Context, key, token string, opts ...actor.WatchOption) iter.Seq2[actor.Event[[]byte], error] {
	return actor.Events(actor.WatchPages(ctx, k.x, kinds.KV, key, token), valueIn, opts...)
}

// WatchAll is Watch for all keys that begin with a prefix, as the WatchAll of an actor type.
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
