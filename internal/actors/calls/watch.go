package calls

import (
	"bytes"
	"context"
	"errors"
	"iter"
	"slices"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/syncx"
	"chainmail/internal/upgrade"
	"chainmail/rpc"
)

// PageEvent is a watch event with the raw pages of a state, which must not be modified. While nothing
// changes, there is an event without a key every few seconds.
type PageEvent = rpc.Event[map[string][]byte]

// watchTimeout is the timeout of a watcher's long poll: a key that has not changed by then sends an empty
// answer. It also bounds how long a watcher can be stuck at an owner that does not know that it has
// been replaced.
const watchTimeout = 5 * time.Second

// Watch yields the current state of one key, and then its latest state whenever that has changed,
// as undecoded pages.
func Watch(ctx context.Context, s Sender, typ, key string) iter.Seq2[PageEvent, error] {
	return func(yield func(PageEvent, error) bool) {
		q := protocol.Request{Key: protocol.Key{Type: typ, Name: key}, Method: protocol.WatchMethod}
		w := &watcher{call: Call{Request: q, Shown: "watch", ReadOnly: true}, placements: s}
		f := Follower{Cursor: w}
		defer f.Close()
		for {
			answer, err := f.Next(ctx, s, w.call)
			if err != nil {
				yield(PageEvent{Key: key}, err)
				return
			}
			var event PageEvent // a progress notification, if the poll has timed out
			if len(answer) > 0 {
				state, err := kinds.ParseWatchedState(answer)
				if err != nil {
					yield(PageEvent{Key: key}, err)
					return
				}
				// With the ETag, the next poll waits until the state differs from this one.
				w.etag = state.ETag
				event = PageEvent{Key: key, Deleted: len(state.Pages) == 0, State: state.Pages}
			}
			if !yield(event, nil) {
				return
			}
		}
	}
}

// watcher is the Cursor of a watch.
type watcher struct {
	call       Call
	placements Placements
	etag       []byte // of the last state that it has yielded
}

func (w *watcher) Find(c Cache) Lookup {
	switch state := c.(*stateCache); {
	case bytes.Equal(state.etag, w.etag):
		return AtEnd
	case state.encoded == nil:
		return Outside
	}
	return Behind
}

func (w *watcher) Unseen(c Cache) []byte { return c.(*stateCache).encoded }

func (w *watcher) Fetch(base Cache, waits bool, send func(Call) (protocol.Result, error)) (Cache, error) {
	old, _ := base.(*stateCache)
	if old == nil {
		old = &stateCache{etag: w.etag}
	}
	c := w.call
	hasDeltas := w.placements.Placement().Cluster() >= upgrade.WatchDeltas
	if hasDeltas {
		c.Body = kinds.DeltaRequest{ETag: old.etag, Since: old.stamp, Waits: waits}.Append(nil)
	} else if waits { // an older owner waits whenever it has the same ETag
		c.Body = old.etag
	}
	r, err := send(c)
	if err != nil || len(r.Body) == 0 {
		return old, err
	}
	state, ok := r.Body, true
	if hasDeltas {
		state, ok = kinds.ApplyDelta(old.encoded, r.Body)
	}
	switch {
	case ok:
		return &stateCache{etag: kinds.ETagIn(state), stamp: r.Stamp, encoded: state}, nil
	case old.encoded != nil:
		return w.Fetch(nil, false, send)
	}
	return nil, protocol.Errorf(protocol.AppInvalid, "cannot decode %d bytes as the state of %s", len(r.Body), c.Key)
}

// stateCache is the Cache of a watch.
type stateCache struct {
	etag    []byte
	stamp   protocol.Stamp // that the key had with this state; zero if it is trimmed
	encoded []byte         // see kinds.ParseWatchedState; nil if it is trimmed
}

func (c *stateCache) Merge(older Cache) Cache {
	if old := older.(*stateCache); c.encoded == nil && bytes.Equal(c.etag, old.etag) {
		return old
	}
	return c
}

func (c *stateCache) Trim(int) Cache { return &stateCache{etag: c.etag} }

func (c *stateCache) Size() int { return cap(c.encoded) }

// Decode converts watch events with raw pages to typed events, using the function read to decode
// each state. Raw events without a key become progress notifications if opts ask for them, and are
// dropped otherwise.
func Decode[T any](in iter.Seq2[PageEvent, error], read func(pages map[string][]byte) (T, error),
	opts []rpc.WatchOption) iter.Seq2[rpc.Event[T], error] {
	progress := slices.Contains(opts, rpc.WithProgress())
	return func(yield func(rpc.Event[T], error) bool) {
		for e, err := range in {
			out := rpc.Event[T]{Key: e.Key, Deleted: e.Deleted && e.Key != "", Progress: e.Key == "" && err == nil}
			if out.Progress && !progress {
				continue
			}
			hasEnded := err != nil
			// A state that cannot be decoded must not hide the other keys, or its own next state.
			if !hasEnded && !out.Deleted && !out.Progress {
				out.State, err = read(e.State)
			}
			if !yield(out, err) || hasEnded {
				return
			}
		}
	}
}

// Poll makes a read-only call, which may be a long poll, and returns the answer. It retries after
// transient errors until ctx ends or s is closed.
func Poll(ctx context.Context, s Sender, c Call) ([]byte, error) {
	for {
		wait, done := context.WithTimeout(ctx, watchTimeout)
		r, err := s.Do(wait, c)
		done()
		switch {
		case err == nil:
			return r.Body, nil
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case !mayRepeat(err):
			return nil, err
		case !syncx.Sleep(ctx, retryBackoff.Max):
			return nil, ctx.Err()
		}
	}
}

// mayRepeat reports whether a call has failed with a transient error, so that a retry may succeed.
func mayRepeat(err error) bool {
	call, ok := errors.AsType[*rpc.Error](err)
	return ok && call.Class.Transient()
}
