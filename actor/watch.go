package actor

import (
	"context"
	"errors"
	"iter"

	"chainmail/internal/actors/calls"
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
	return calls.Decode(calls.Watch(ctx, calls.Of(a), t.d.Name, key), t.reader(a), opts)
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
	return calls.Decode(calls.WatchAll(ctx, calls.Of(a), t.d.Name, prefix, nil), t.reader(a), opts)
}

// reader returns the function that decodes the states that are read through a.
func (t *Type[S]) reader(a Asker) func(pages map[string][]byte) (*S, error) {
	return func(pages map[string][]byte) (*S, error) {
		pages = t.d.AsOwnVersion(calls.Of(a).Placement(), pages)
		s, err := t.d.Read(pages)
		if err != nil && t.d.IsNewer(pages) {
			return nil, &rpc.Error{Class: rpc.ErrUnavailable, Type: t.d.Name, Key: "*", Method: "read", Text: err.Error()}
		}
		state, _ := s.(*S)
		return state, err
	}
}

// entry decodes one key of a listing or of an index query. The Entry has the key even if that fails.
func (t *Type[S]) entry(a Asker, x raw.Item) (Entry[S], error) {
	state, err := t.reader(a)(x.Pages)
	if newer, ok := errors.AsType[*rpc.Error](err); ok && newer.Class == rpc.ErrUnavailable {
		newer.Key = x.Key
	} else if err != nil {
		err = &rpc.Error{Class: rpc.ErrFailed, Type: t.d.Name, Key: x.Key, Method: "read", Text: err.Error()}
	}
	return Entry[S]{Key: x.Key, Stamp: x.Stamp, State: state}, err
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
	return func(yield func(Entry[S], error) bool) {
		for x, err := range calls.List(ctx, calls.Of(a), calls.ListQuery{Type: t.d.Name, Prefix: prefix}) {
			if err != nil {
				yield(Entry[S]{}, err)
				return
			}
			if !yield(t.entry(a, x)) {
				return
			}
		}
	}
}
