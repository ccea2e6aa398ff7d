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
	Token   string // to continue after this event
	Deleted bool   // the key has no state: it was deleted, or never written
	State   T      // the zero value if Deleted is true
	// Progress marks a notification that is no change, see WithProgress. It has no Key and no State.
	Progress bool
}

// WatchOption is an option of Watch and WatchAll.
type WatchOption func(*watchOptions)

type watchOptions struct{ progress bool }

// WithProgress makes a watcher get an event with Progress about every 5 seconds while nothing changes.
// It confirms that the watcher has seen all changes, as a progress notification of etcd does. If no
// event comes for longer, the watcher is cut off or the key is unavailable, and its state may be old.
func WithProgress() WatchOption { return func(o *watchOptions) { o.progress = true } }

const (
	// watchWait is how long a key waits for a change before it answers a watcher that there is none.
	// An owner that another member has replaced without its knowledge holds a watcher up for at most
	// that long.
	watchWait = 5 * time.Second
	// watchPause is the pause of a watcher while a key is not available.
	watchPause = 100 * time.Millisecond
)

// Watch returns a key's state after each change, every change once and in order, also while members
// fail or change. Without a token, the first event is the present state. With the token of an
// event, Watch continues after that event. The stamp of a write is such a token, too. A key keeps
// changes only from its first watcher on, and until nobody has watched it for an hour.
//
// While the key is unavailable, Watch waits. It ends with an error when ctx ends, and with
// chainmail.ErrCompacted if the key no longer knows all changes after the token. Watch it without a
// token then.
func (t *Type[S]) Watch(ctx context.Context, a Asker, key, token string, opts ...WatchOption) iter.Seq2[Event[*S], error] {
	return Events(WatchPages(ctx, a, t.d.name, key, token), t.read, opts...)
}

// WatchAll is Watch for all keys that begin with a prefix. With the prefix "", these are all keys of the
// type. The first events are the present states of the keys that have one. After that comes every
// change, the changes of each key in their order.
//
// The first events have no token, because somebody who continues there could miss something. The
// last of them has one.
func (t *Type[S]) WatchAll(ctx context.Context, a Asker, prefix, token string, opts ...WatchOption) iter.Seq2[Event[*S], error] {
	return Events(WatchAllPages(ctx, a, t.d.name, prefix, token), t.read, opts...)
}

// read returns the state that pages stand for. It converts a state of an earlier schema version.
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

// Events returns events with the states that read makes of pages. Those without a key become progress
// notifications, or are left out.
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

// WatchPages is Watch for keys of any type. A state consists of pages, which must not be changed.
// An event without a key comes every few seconds while nothing changes. It has only a token.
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
				state, at = e.Apply(state), e.Stamp // the caller may have the state before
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

// parseToken returns the stamp in a token. It is zero for "".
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

// insist sends a message of a watcher. It tries again while the key is not available.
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
