package actor

import (
	"context"
	"errors"
	"iter"

	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/internal/raw"
	"chainmail/rpc"
)

// Watch yields the current state of a key, and then its latest state whenever that has changed.
// It shows only committed states, never goes back, and always reaches the latest state, even across
// member failures and membership changes. It may skip the states in between. To get every change,
// use a change feed of package topic.
//
// The watchers of a key on one member or client share one poll if their metadata is equal. It transfers only
// the pages that have changed. Each of them decodes the whole state. While the key is unavailable, Watch
// waits. It ends with an error when ctx ends.
func (t *Type[S]) Watch(ctx context.Context, a Asker, key string, opts ...rpc.WatchOption) iter.Seq2[rpc.Event[*S], error] {
	return watch[*S](ctx, a, t.d, key, opts)
}

// watch implements Type.Watch. For P and for noinline, see docs/internals/code.md#generic-code.
//
//go:noinline
func watch[P any](ctx context.Context, a Asker, d *host.Type, key string, opts []rpc.WatchOption) iter.Seq2[rpc.Event[P], error] {
	return calls.Decode(calls.Watch(ctx, calls.Of(a), d.Name, key), stateReader[P](a, d), opts)
}

// WatchAll follows the current state of all keys that begin with prefix, like an informer of Kubernetes. The
// prefix "" selects all keys of the type. It yields the existing keys, and then each key whose state has changed
// or that was deleted. With rpc.WithProgress, a progress notification follows the existing keys.
//
// For each key, WatchAll never goes back, and always reaches the latest state. It may skip the states in between.
// To get every change, use a change feed of package topic.
//
// WatchAll writes nothing. It remembers about 150 bytes for each key, and lists the prefix again after a member
// has failed, after its consumer has fallen behind, and periodically, with pauses of 30 s or more. While the keys are
// unavailable, it waits. It ends with an error when ctx ends. For a state that cannot be decoded, it yields the key
// with an error, and continues.
func (t *Type[S]) WatchAll(ctx context.Context, a Asker, prefix string, opts ...rpc.WatchOption) iter.Seq2[rpc.Event[*S], error] {
	return watchAll[*S](ctx, a, t.d, prefix, opts)
}

//go:noinline
func watchAll[P any](ctx context.Context, a Asker, d *host.Type, prefix string, opts []rpc.WatchOption) iter.Seq2[rpc.Event[P], error] {
	return calls.Decode(calls.WatchAll(ctx, calls.Of(a), d.Name, prefix, nil), stateReader[P](a, d), opts)
}

// stateReader returns readState for a P, the pointer to the state.
func stateReader[P any](a Asker, d *host.Type) func(pages map[string][]byte) (P, error) {
	return func(pages map[string][]byte) (P, error) {
		s, err := readState(a, d, pages)
		state, _ := s.(P)
		return state, err
	}
}

// readState decodes a state that was read through a.
func readState(a Asker, d *host.Type, pages map[string][]byte) (any, error) {
	pages = d.AsOwnVersion(calls.Of(a).Placement(), pages)
	state, err := d.Read(pages)
	if err != nil && d.IsNewer(pages) {
		return nil, &rpc.Error{Class: rpc.ErrUnavailable, Type: d.Name, Key: "*", Method: "read", Text: err.Error()}
	}
	return state, err
}

// newEntry returns the Entry of an item. state is a *S, or nil.
func newEntry[S any](x raw.Item, state any) Entry[S] {
	typed, _ := state.(*S)
	return Entry[S]{Key: x.Key, Stamp: x.Stamp, State: typed}
}

// readItem decodes the state of one key of a listing or of an index query.
func readItem(a Asker, d *host.Type, x raw.Item) (any, error) {
	state, err := readState(a, d, x.Pages)
	if newer, ok := errors.AsType[*rpc.Error](err); ok && newer.Class == rpc.ErrUnavailable {
		newer.Key = x.Key
	} else if err != nil {
		err = &rpc.Error{Class: rpc.ErrFailed, Type: d.Name, Key: x.Key, Method: "read", Text: err.Error()}
	}
	return state, err
}

// Entry is a key with its state, as Type.List yields it. Its JSON has the names of the HTTP API.
//
// If the state of a key cannot be read, its Entry has no State and comes with an error. An iteration
// can continue after it. The error is rpc.ErrFailed if decoding or Options.Migrate fails. It is
// rpc.ErrUnavailable if a later schema version has removed a field of this program's S, or changed its type,
// or if its Migrate changes the values of such a field.
type Entry[S any] struct {
	Key   string `json:"key"`
	Stamp string `json:"stamp"` // version of the state, formatted as in rpc.Result
	State *S     `json:"value"`
}

// List yields the keys that begin with prefix, with their states, sorted by key. It omits no key that
// exists throughout the iteration. Each state is one that a query could have seen meanwhile, but
// together they are not a snapshot. An error without a key ends the iteration; it is rpc.ErrUnavailable if a majority
// of the replicas of some keys does not answer. For permissions and interceptors, a listing is a watch.
func (t *Type[S]) List(ctx context.Context, a Asker, prefix string) iter.Seq2[Entry[S], error] {
	return t.ListAfter(ctx, a, prefix, "")
}

// ListAfter is like List, but continues after the given key, which need not exist. With "", it begins with the first.
func (t *Type[S]) ListAfter(ctx context.Context, a Asker, prefix, after string) iter.Seq2[Entry[S], error] {
	return t.entries(ctx, a, calls.ListQuery{Type: t.d.Name, Prefix: prefix, After: after})
}

// Scan is like ListAfter for all keys, in the order of their tokens on the ring. That order looks random, but never
// changes, so a scan can be resumed at any later time with the last key that it has yielded.
//
// Scan takes a fraction of the time of List, if the type has a large part of the cluster's keys. It passes those of
// all other types, so List is faster for a type with less than about a tenth. The member that gets the call needs
// Chainmail 0.7.0; an earlier one answers with rpc.ErrRejected.
func (t *Type[S]) Scan(ctx context.Context, a Asker, after string) iter.Seq2[Entry[S], error] {
	return t.entries(ctx, a, calls.ListQuery{Type: t.d.Name, After: after, IsByToken: true})
}

func (t *Type[S]) entries(ctx context.Context, a Asker, q calls.ListQuery) iter.Seq2[Entry[S], error] {
	return func(yield func(Entry[S], error) bool) {
		list(ctx, a, t.d, q, func(x raw.Item, state any, err error) bool { return yield(newEntry[S](x, state), err) })
	}
}

func list(ctx context.Context, a Asker, d *host.Type, q calls.ListQuery, yield func(x raw.Item, state any, err error) bool) {
	for x, err := range calls.List(ctx, calls.Of(a), q) {
		if err != nil {
			yield(raw.Item{}, nil, err)
			return
		}
		if state, err := readItem(a, d, x); !yield(x, state, err) {
			return
		}
	}
}
