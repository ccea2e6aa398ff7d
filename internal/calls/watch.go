package calls

import (
	"context"
	"errors"
	"iter"
	"slices"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/kinds"
	"chainmail/rpc"
)

// PageEvent is a watch event with the raw pages of a state, which must not be modified. While nothing
// changes, there is an event with only a Token every few seconds.
type PageEvent = rpc.Event[map[string][]byte]

// watchTimeout is the timeout of a watcher's long poll: a key that has not changed by then sends an empty
// answer. It also bounds how long a watcher can be stuck at an owner that does not know that it has
// been replaced.
const watchTimeout = 5 * time.Second

// Watch yields the states of one key as it changes, as undecoded pages. token is the resume token
// of an earlier event, or "".
func Watch(ctx context.Context, s Sender, typ, key, token string) iter.Seq2[PageEvent, error] {
	return func(yield func(PageEvent, error) bool) {
		at, err := parseToken(token)
		var state map[string][]byte
		for err == nil {
			var b []byte
			q := core.Request{Key: core.Key{Type: typ, Name: key}, Method: core.WatchMethod, Body: kinds.AppendWatch(nil, at, state != nil)}
			b, err = Poll(ctx, s, Call{Request: q, Shown: "watch", ReadOnly: true})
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

// Decode converts watch events with raw pages to typed events, using the function read to decode
// each state. Raw events without a key become progress notifications if opts ask for them, and are
// dropped otherwise.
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
func parseToken(token string) (core.Stamp, error) {
	if token == "" {
		return core.Stamp{}, nil
	}
	at, err := kinds.ParseStamp(token)
	if err != nil {
		return at, core.Errorf(core.AppBadBody, "%v", err)
	}
	return at, nil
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
		case !Sleep(ctx, maxPause):
			return nil, ctx.Err()
		}
	}
}

// mayRepeat reports whether a call has failed with a transient error, so that a retry may succeed.
func mayRepeat(err error) bool {
	call, ok := errors.AsType[*rpc.Error](err)
	return ok && call.Class.Transient()
}
