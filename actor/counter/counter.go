// Package counter calls the built-in actor type "counter", which holds a signed 64-bit sum for each
// key. Every member has this type. chainmail.Node.Counter and client.Client.Counter return a Client.
package counter

import (
	"context"
	"iter"

	"chainmail/actor"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/kinds"
	"chainmail/rpc"
)

// Client makes calls to the actor type counter. It is safe for concurrent use. Its errors have the
// classes of package rpc.
type Client struct{ a actor.Asker }

// New returns a Client that makes its calls through a.
func New(a actor.Asker) Client { return Client{a} }

// Add adds delta to a counter and returns the new sum. Counters begin at 0. If the sum would overflow,
// the error is rpc.ErrRejected.
func (c Client) Add(ctx context.Context, key string, delta int64, opts ...rpc.Option) (int64, error) {
	return sum(calls.Builtin(ctx, c.a, kinds.Counter, key, kinds.Add, kinds.AppendInt(nil, delta), opts))
}

// Get returns the sum of a counter.
func (c Client) Get(ctx context.Context, key string, opts ...rpc.Option) (int64, error) {
	return sum(calls.Builtin(ctx, c.a, kinds.Counter, key, kinds.Get, nil, opts))
}

func sum(r protocol.Result, err error) (int64, error) {
	if err != nil {
		return 0, err
	}
	return kinds.ParseInt(r.Body)
}

// Watch follows the current sum of a counter. It behaves like actor.Type.Watch.
func (c Client) Watch(ctx context.Context, key string, opts ...rpc.WatchOption) iter.Seq2[rpc.Event[int64], error] {
	return calls.Decode(calls.Watch(ctx, calls.Of(c.a), kinds.Counter, key), kinds.SumIn, opts)
}

// WatchAll follows the current state of all counters that begin with prefix. It behaves like actor.Type.WatchAll.
func (c Client) WatchAll(ctx context.Context, prefix string, opts ...rpc.WatchOption) iter.Seq2[rpc.Event[int64], error] {
	return calls.Decode(calls.WatchAll(ctx, calls.Of(c.a), kinds.Counter, prefix, nil), kinds.SumIn, opts)
}
