// Package kv calls the built-in actor type "kv", which holds one value for each key. Every member has
// this type. chainmail.Node.KV and client.Client.KV return a Client.
package kv

import (
	"bytes"
	"context"
	"iter"
	"time"

	"chainmail/actor"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/kinds"
	"chainmail/rpc"
)

// Client makes calls to the actor type kv. It is safe for concurrent use. Its errors have the classes
// of package rpc.
type Client struct{ a actor.Asker }

// New returns a Client that makes its calls through a.
func New(a actor.Asker) Client { return Client{a} }

// WithTTL makes the value of a Put or a CompareAndSwap expire after ttl, in cluster time (see actor.Now).
// The key is then deleted, and watchers see that. A write without this option, or with a ttl of 0, never
// expires. A negative ttl makes the call fail with rpc.ErrRejected.
func WithTTL(ttl time.Duration) rpc.Option {
	return func(r rpc.Request) rpc.Request {
		r.TTL = ttl
		return r
	}
}

// Get returns the value of a key and the stamp of the write that set it. If there is no value, the
// error is rpc.ErrNotFound.
func (c Client) Get(ctx context.Context, key string, opts ...rpc.Option) (value []byte, stamp string, err error) {
	r, err := calls.Builtin(ctx, c.a, kinds.KV, key, kinds.Get, nil, opts)
	if err != nil {
		return nil, "", err
	}
	stamp, value, err = kinds.ParseValue(r.Body)
	return value, stamp, err
}

// Put sets the value of a key, of at most 1 MiB, and returns the stamp of this write.
func (c Client) Put(ctx context.Context, key string, value []byte, opts ...rpc.Option) (stamp string, err error) {
	r, err := calls.Public(calls.Builtin(ctx, c.a, kinds.KV, key, kinds.Put, bytes.Clone(value), opts))
	return r.Stamp, err
}

// CompareAndSwap sets the value of a key if the present value has the expected stamp, and returns
// the stamp of this write. The stamp "" means that there must be no value yet. If the stamp
// differs, the error is rpc.ErrStampMismatch.
func (c Client) CompareAndSwap(ctx context.Context, key, expect string, value []byte, opts ...rpc.Option) (stamp string, err error) {
	r, err := calls.Public(calls.Builtin(ctx, c.a, kinds.KV, key, kinds.CAS, kinds.AppendCAS(nil, expect, value), opts))
	return r.Stamp, err
}

// Delete removes the value of a key and reports whether there was one.
func (c Client) Delete(ctx context.Context, key string, opts ...rpc.Option) (bool, error) {
	r, err := calls.Builtin(ctx, c.a, kinds.KV, key, kinds.Delete, nil, opts)
	if err != nil {
		return false, err
	}
	return kinds.ParseBool(r.Body)
}

// Watch follows the current value of a key. It behaves like actor.Type.Watch.
func (c Client) Watch(ctx context.Context, key string, opts ...rpc.WatchOption) iter.Seq2[rpc.Event[[]byte], error] {
	return calls.Decode(calls.Watch(ctx, calls.Of(c.a), kinds.KV, key), valueIn, opts)
}

// WatchAll follows the current state of all keys that begin with prefix. It behaves like actor.Type.WatchAll.
func (c Client) WatchAll(ctx context.Context, prefix string, opts ...rpc.WatchOption) iter.Seq2[rpc.Event[[]byte], error] {
	return calls.Decode(calls.WatchAll(ctx, calls.Of(c.a), kinds.KV, prefix, nil), valueIn, opts)
}

func valueIn(pages map[string][]byte) ([]byte, error) {
	value, err := kinds.ValueIn(pages)
	return bytes.Clone(value), err
}
