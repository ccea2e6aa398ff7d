package calls

import (
	"context"
	"errors"
	"iter"
	"slices"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/kinds"
	"chainmail/internal/feeds"
	"chainmail/rpc"
)

// PageEvent is a watch event with the raw pages of a state, which must not be modified. While nothing
// changes, there is an event with only a Token every few seconds.
type PageEvent = rpc.Event[map[string][]byte]

// watchTimeout is the timeout of a watcher's long poll: a key that has not changed by then sends an empty
// answer. It also bounds how long a watcher can be stuck at an owner that does not know that it has
// been replaced.
const watchTimeout = 5 * time.Second

// Watch implements actor.Type.Watch for raw pages.
func Watch(ctx context.Context, s Sender, typ, key, token string) iter.Seq2[PageEvent, error] {
	return func(yield func(PageEvent, error) bool) {
		at, err := parseToken(token, kinds.ParseStamp)
		var state map[string][]byte
		for err == nil {
			var b []byte
			b, err = poll(ctx, s, core.Key{Type: typ, Name: key}, core.WatchMethod, kinds.AppendWatch(nil, at, state != nil))
			if err != nil {
				break
			}
			var events []kinds.Event
			events, err = kinds.ParseEvents(b)
			if len(b) == 0 && !at.IsZero() && !yield(PageEvent{Token: at.String()}, nil) {
				return
			}
			for _, e := range events {
				state, at = e.Apply(state), e.Stamp // Apply copies: the caller may still hold the previous state
				if !yield(PageEvent{Key: key, Token: at.String(), Deleted: len(state) == 0, State: state}, nil) {
					return
				}
			}
		}
		yield(PageEvent{Key: key}, err)
	}
}

// WatchAll implements actor.Type.WatchAll for raw pages.
func WatchAll(ctx context.Context, s Sender, typ, prefix, token string) iter.Seq2[PageEvent, error] {
	ask := func(ctx context.Context, k core.Key, method string, body []byte) ([]byte, error) {
		return poll(ctx, s, k, method, body)
	}
	return func(yield func(PageEvent, error) bool) {
		from, err := parseToken(token, kinds.ParseToken)
		if err != nil {
			yield(PageEvent{}, err)
			return
		}
		for c, err := range feeds.Watch(ctx, ask, typ, prefix, from) {
			if !yield(PageEvent{Key: c.Key, Token: c.Token, Deleted: err == nil && len(c.State) == 0, State: c.State}, err) {
				return
			}
		}
	}
}

// Decode converts raw events to typed events, using read to decode each state. Raw events without a
// key become progress notifications if opts ask for them, and are dropped otherwise.
func Decode[T any](in iter.Seq2[PageEvent, error], read func(pages map[string][]byte) (T, error),
	opts []rpc.WatchOption) iter.Seq2[rpc.Event[T], error] {
	progress := slices.Contains(opts, rpc.WithProgress())
	return func(yield func(rpc.Event[T], error) bool) {
		for e, err := range in {
			out := rpc.Event[T]{Key: e.Key, Token: e.Token, Deleted: e.Deleted && e.Key != "", Progress: e.Key == "" && err == nil}
			if out.Progress && !progress {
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

// parseToken returns the stamp in a resume token, or the zero stamp for "".
func parseToken(token string, parse func(string) (core.Stamp, error)) (core.Stamp, error) {
	if token == "" {
		return core.Stamp{}, nil
	}
	at, err := parse(token)
	if err != nil {
		return at, core.Errorf(core.AppBadBody, "%v", err)
	}
	return at, nil
}

// poll makes a watcher's long poll. While the cluster does not serve it, poll makes a new one, until
// ctx ends or the caller is closed.
func poll(ctx context.Context, s Sender, k core.Key, method string, body []byte) ([]byte, error) {
	c := Call{Request: core.Request{Key: k, Method: method, Body: body}, Shown: "watch", ReadOnly: true}
	for {
		wait, done := context.WithTimeout(ctx, watchTimeout)
		r, err := s.Do(wait, c)
		done()
		switch call, ok := errors.AsType[*rpc.Error](err); {
		case err == nil:
			return r.Body, nil
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case !ok || !call.Class.Transient():
			return nil, err
		case !Sleep(ctx, maxPause):
			return nil, ctx.Err()
		}
	}
}
