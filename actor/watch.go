package actor

import (
	"context"
	"errors"
	"iter"
	"maps"
	"slices"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/kinds"
	"chainmail/internal/feeds"
)

// Event is the state of a key after a change.
type Event[T any] struct {
	Key     string
	Token   string // resume token: pass it to Watch or WatchAll to continue after this event
	Deleted bool   // the key has no state: it was deleted, or never written
	State   T      // the zero value if Deleted is true
	// Progress marks a progress notification, which has no Key and no State; see WithProgress.
	Progress bool
}

// WatchOption is an option of Watch and WatchAll.
type WatchOption func(*watchOptions)

type watchOptions struct{ progress bool }

// WithProgress requests an event with Progress set about every 5 seconds while nothing changes.
// Like a progress notification of etcd, it confirms that the watcher has seen all changes. A
// longer silence means that the watcher is disconnected or the key is unavailable, so the last
// state may be stale.
func WithProgress() WatchOption { return func(o *watchOptions) { o.progress = true } }

const (
	// watchWait is the timeout of a watcher's long poll: a key that has not changed by then sends
	// an empty answer. It also bounds how long a watcher can be stuck at an owner that does not
	// know that it has been replaced.
	watchWait = 5 * time.Second
	// watchPause is a watcher's retry interval while the key is unavailable.
	watchPause = 100 * time.Millisecond
)

// Watch yields a key's state after each change. Every change is delivered once and in order, even
// across member failures and membership changes. If token is empty, the first event is the current
// state. Otherwise token is the resume token of an event or the stamp of a write, and Watch
// continues after it. A key starts recording its history when it is first watched, and stops after
// an hour without watchers.
//
// While the key is unavailable, Watch waits. It ends with an error when ctx ends, and with
// chainmail.ErrCompacted if the changes after token are no longer retained. In that case, watch
// again without a token.
func (t *Type[S]) Watch(ctx context.Context, a Asker, key, token string, opts ...WatchOption) iter.Seq2[Event[*S], error] {
	return Events(WatchPages(ctx, a, t.d.name, key, token), t.read, opts...)
}

// WatchAll is like Watch, for all keys that begin with prefix. The prefix "" selects all keys of
// the type. The first events are the current states of the existing keys. Every change follows, in
// order for each key.
//
// Of the initial events, only the last has a resume token, because resuming from an earlier one
// could miss keys.
func (t *Type[S]) WatchAll(ctx context.Context, a Asker, prefix, token string, opts ...WatchOption) iter.Seq2[Event[*S], error] {
	return Events(WatchAllPages(ctx, a, t.d.name, prefix, token), t.read, opts...)
}

// read decodes a state from its pages, migrating it if it has an earlier schema version.
func (t *Type[S]) read(pages map[string][]byte) (*S, error) {
	s, _, err := t.d.loadAndMigrate(t.d.anyKey(), pagesFrom(pages))
	if err != nil {
		return nil, err
	}
	return s.ptr.Interface().(*S), nil
}

func pagesFrom(pages map[string][]byte) core.Pages {
	var kept []core.Page
	for _, name := range slices.Sorted(maps.Keys(pages)) {
		kept = append(kept, core.Page{Name: name, Data: pages[name]})
	}
	return core.NewPages(kept)
}

// Events converts the raw events of WatchPages or WatchAllPages to typed events, using read to
// decode each state. Raw events without a key become progress notifications if WithProgress is
// set, and are dropped otherwise.
func Events[T any](in iter.Seq2[Event[map[string][]byte], error], read func(pages map[string][]byte) (T, error),
	opts ...WatchOption) iter.Seq2[Event[T], error] {
	var o watchOptions
	for _, set := range opts {
		set(&o)
	}
	return func(yield func(Event[T], error) bool) {
		for e, err := range in {
			out := Event[T]{Key: e.Key, Token: e.Token, Deleted: e.Deleted && e.Key != "", Progress: e.Key == "" && err == nil}
			if out.Progress && !o.progress {
				continue
			}
			if err == nil && !out.Deleted && !out.Progress {
				out.State, err = read(e.State)
			}
			if !yield(out, err) || err != nil {
				return
			}
		}
	}
}

// WatchPages is like Type.Watch, but takes a type name and yields each state as raw pages, which
// the caller must not modify. While nothing changes, it yields an event with only a Token every
// few seconds.
func WatchPages(ctx context.Context, a Asker, typ, key, token string) iter.Seq2[Event[map[string][]byte], error] {
	return func(yield func(Event[map[string][]byte], error) bool) {
		at, err := parseToken(token, kinds.ParseStamp)
		var state map[string][]byte
		for err == nil {
			var b []byte
			if b, err = insist(ctx, a, Call{Type: typ, Key: key, Method: core.WatchMethod, Body: kinds.AppendWatch(nil, at, state != nil)}); err != nil {
				break
			}
			var events []kinds.Event
			events, err = kinds.ParseEvents(b)
			if len(b) == 0 && !at.IsZero() && !yield(Event[map[string][]byte]{Token: kinds.StampString(at)}, nil) {
				return
			}
			for _, e := range events {
				state, at = e.Apply(state), e.Stamp // Apply copies: the caller may still hold the previous state
				if !yield(Event[map[string][]byte]{Key: key, Token: kinds.StampString(at), Deleted: len(state) == 0, State: state}, nil) {
					return
				}
			}
		}
		yield(Event[map[string][]byte]{Key: key}, err)
	}
}

// WatchAllPages is WatchPages for all keys that begin with a prefix, see Type.WatchAll.
func WatchAllPages(ctx context.Context, a Asker, typ, prefix, token string) iter.Seq2[Event[map[string][]byte], error] {
	ask := func(ctx context.Context, k core.Key, method string, body []byte) ([]byte, error) {
		return insist(ctx, a, Call{Type: k.Type, Key: k.Name, Method: method, Body: body})
	}
	return func(yield func(Event[map[string][]byte], error) bool) {
		from, err := parseToken(token, kinds.ParseToken)
		if err != nil {
			yield(Event[map[string][]byte]{}, err)
			return
		}
		for c, err := range feeds.Watch(ctx, ask, typ, prefix, from) {
			if !yield(Event[map[string][]byte]{Key: c.Key, Token: c.Token, Deleted: err == nil && len(c.State) == 0, State: c.State}, err) {
				return
			}
		}
	}
}

// parseToken returns the stamp in a resume token, or the zero stamp for "".
func parseToken(token string, parse func(string) (core.Stamp, error)) (core.Stamp, error) {
	if token == "" {
		return core.Stamp{}, nil
	}
	at, err := parse(token)
	if err != nil {
		return at, &Error{CodeBadBody, err.Error()}
	}
	return at, nil
}

// insist sends a watcher's message, and retries until ctx ends while the key is unavailable or
// overloaded or the outcome is unknown.
func insist(ctx context.Context, a Asker, c Call) ([]byte, error) {
	c.Shown, c.Reads, c.made = "watch", true, true
	for {
		wait, done := context.WithTimeout(ctx, watchWait)
		b, err := a.AskActor(wait, c)
		done()
		var failed interface{ Code() string }
		switch {
		case err == nil:
			return b, nil
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case !errors.As(err, &failed) || !slices.Contains([]string{"unavailable", "unknown-outcome", "overloaded"}, failed.Code()):
			return nil, err
		}
		select {
		case <-time.After(watchPause):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}
