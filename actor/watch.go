package actor

import (
	"context"
	"iter"

	"chainmail/internal/calls"
	"chainmail/rpc"
)

// Watch yields the current state of a key, and then its latest state whenever that has changed.
// It shows only committed states, never goes back, and always reaches the latest state, even across
// member failures and membership changes. It may skip the states in between. To get every change,
// use a change feed of package topic.
//
// Each event transfers the whole state. While the key is unavailable, Watch waits. It ends with an
// error when ctx ends.
func (t *Type[S]) Watch(ctx context.Context, a Asker, key string, opts ...rpc.WatchOption) iter.Seq2[rpc.Event[*S], error] {
	return calls.Decode(calls.Watch(ctx, calls.Of(a), t.d.Name, key), t.read, opts)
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
// unavailable, it waits. It ends with an error when ctx ends.
func (t *Type[S]) WatchAll(ctx context.Context, a Asker, prefix string, opts ...rpc.WatchOption) iter.Seq2[rpc.Event[*S], error] {
	return calls.Decode(calls.WatchAll(ctx, calls.Of(a), t.d.Name, prefix, nil), t.read, opts)
}

func (t *Type[S]) read(pages map[string][]byte) (*S, error) {
	s, err := t.d.Read(pages)
	state, _ := s.(*S)
	return state, err
}

// Entry is a key with its state, as Type.List yields it. Its JSON has the names of the HTTP API.
type Entry[S any] struct {
	Key   string `json:"key"`
	Stamp string `json:"stamp"` // version of the state, formatted as in rpc.Result
	State *S     `json:"value"`
}

// List yields the keys that begin with prefix, with their states, sorted by key. It omits no key that
// exists throughout the iteration. Each state is one that a query could have seen meanwhile, but
// together they are not a snapshot. An error ends the iteration; it is rpc.ErrUnavailable if a majority
// of the replicas of some keys does not answer. For permissions and interceptors, a listing is a watch.
func (t *Type[S]) List(ctx context.Context, a Asker, prefix string) iter.Seq2[Entry[S], error] {
	return func(yield func(Entry[S], error) bool) {
		for x, err := range calls.List(ctx, calls.Of(a), calls.ListQuery{Type: t.d.Name, Prefix: prefix}) {
			e := Entry[S]{Key: x.Key, Stamp: x.Stamp}
			if err == nil {
				e.State, err = t.read(x.Pages)
			}
			if !yield(e, err) || err != nil {
				return
			}
		}
	}
}
