package actor

import (
	"context"
	"iter"

	"chainmail/admin"
	"chainmail/internal/calls"
	"chainmail/rpc"
)

// Watch yields a key's state after each change. Every change is delivered once and in order, even
// across member failures and membership changes. If token is empty, the first event is the current
// state. Otherwise token is the resume token of an event or the stamp of a write, and Watch
// continues after it. A key starts recording its history when it is first watched, and stops after
// an hour without watchers.
//
// While the key is unavailable, Watch waits. It ends with an error when ctx ends, and with
// rpc.ErrCompacted if the changes after token are no longer retained. In that case, watch
// again without a token.
func (t *Type[S]) Watch(ctx context.Context, a Asker, key, token string, opts ...rpc.WatchOption) iter.Seq2[rpc.Event[*S], error] {
	return calls.Decode(calls.Watch(ctx, calls.Of(a), t.d.Name, key, token), t.read, opts)
}

// WatchAll is like Watch, for all keys that begin with prefix. The prefix "" selects all keys of
// the type. The first events are the current states of the existing keys. Every change follows, in
// order for each key.
//
// Of the initial events, only the last has a resume token, because resuming from an earlier one
// could miss keys.
func (t *Type[S]) WatchAll(ctx context.Context, a Asker, prefix, token string, opts ...rpc.WatchOption) iter.Seq2[rpc.Event[*S], error] {
	return calls.Decode(calls.WatchAll(ctx, calls.Of(a), t.d.Name, prefix, token), t.read, opts)
}

func (t *Type[S]) read(pages map[string][]byte) (*S, error) {
	s, err := t.d.Read(pages)
	state, _ := s.(*S)
	return state, err
}

// Lister lists the keys of a cluster for Type.List. *chainmail.Node implements it.
type Lister interface {
	List(ctx context.Context, q admin.ListQuery) (admin.ListPage, error)
}

// Entry is a key with its state, as Type.List yields it.
type Entry[S any] struct {
	Key   string
	Stamp string // version of the state, formatted as in rpc.Result
	State *S
}

// listPage is the number of keys that List fetches at a time.
const listPage = 500

// List yields the keys that begin with prefix, with their states, sorted by key. It omits no key that
// exists throughout the iteration. Each state is one that a query could have seen meanwhile, but
// together they are not a snapshot. An error ends the iteration; it is rpc.ErrUnavailable if a majority
// of the replicas of some keys does not answer.
func (t *Type[S]) List(ctx context.Context, l Lister, prefix string) iter.Seq2[Entry[S], error] {
	return func(yield func(Entry[S], error) bool) {
		q := admin.ListQuery{Type: t.d.Name, Prefix: prefix, Limit: listPage}
		for more := true; more; {
			page, err := l.List(ctx, q)
			if err != nil {
				yield(Entry[S]{}, err)
				return
			}
			for _, x := range page.Items {
				s, err := t.read(x.Pages)
				if !yield(Entry[S]{x.Key, x.Stamp, s}, err) || err != nil {
					return
				}
				q.After = x.Key
			}
			more = page.More
		}
	}
}
