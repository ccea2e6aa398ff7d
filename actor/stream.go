package actor

import (
	"context"
	"iter"

	"chainmail/internal/calls"
	"chainmail/internal/host"
)

// ErrStreamGone means that a stream ended early because its key moved, its activation ended, or
// its last answer was lost. The error also matches rpc.ErrUnavailable, or
// rpc.ErrUnknownOutcome if the actor has received elements.
var ErrStreamGone = host.ErrStreamGone

// Source is a typed handle for calling a method that answers with a stream of T (server
// streaming). Stream creates it.
type Source[Req, T any] struct{ m *host.Method }

// Stream defines a read-only method of t that answers with a stream. The iterator that f returns
// runs in the actor's turns, a few elements at a time, whenever the caller wants more. Other
// messages run in between. So the stream is not a snapshot: each element reflects the state when
// it was produced. A slow caller does not block the actor.
func Stream[S, Req, T any](t *Type[S], name string, f func(ctx context.Context, state *S, req Req) iter.Seq2[T, error],
	opts ...MethodOption) *Source[Req, T] {
	m := describe[Req, T](t.d, name, true, opts)
	m.Open = func(ctx context.Context, state any, body []byte) (host.Elements, error) {
		var req Req
		if err := t.d.Decode(body, &req); err != nil {
			return nil, err
		}
		return encodeAll(t.d, f(ctx, state.(*S), req)), nil
	}
	return &Source[Req, T]{t.d.Define(m, f != nil)}
}

// Ask opens the stream and iterates over its elements. An error is yielded last and ends the
// iteration. If the key moved before the end, the error is ErrStreamGone.
func (s *Source[Req, T]) Ask(ctx context.Context, a Asker, key string, req Req) iter.Seq2[T, error] {
	return decodeAll[T](s.m.Type(), func(yield func([]byte, error) bool) {
		if body, err := s.m.Type().Encode(&req); err != nil {
			yield(nil, err)
		} else {
			s.m.Receive(ctx, calls.Of(a), key, body)(yield)
		}
	})
}

// Sink is a typed handle for calling a method that receives a stream of T and answers with a Resp
// (client streaming). Collect creates it.
type Sink[T, Resp any] struct{ m *host.Method }

// Collect defines a method of t that receives a stream of elements. The handler receives them in
// the actor's turns, a few at a time. Other messages run in between. Changes are committed at the
// end of each turn, so if the stream is interrupted, the changes for earlier elements persist.
func Collect[S, T, Resp any](t *Type[S], name string,
	f func(ctx context.Context, state *S, in iter.Seq2[T, error]) (Resp, error), opts ...MethodOption) *Sink[T, Resp] {
	m := describe[T, Resp](t.d, name, false, opts)
	m.Collect = func(ctx context.Context, state any, in host.Elements) ([]byte, error) {
		resp, err := f(ctx, state.(*S), decodeAll[T](t.d, in))
		if err != nil {
			return nil, err
		}
		return t.d.Encode(&resp)
	}
	return &Sink[T, Resp]{t.d.Define(m, f != nil)}
}

// Send streams the elements of in to the actor, as fast as it accepts them, and returns its
// answer. The actor may answer before the end. An error yielded by in is passed to the handler and
// ends the stream. If the key moved meanwhile, Send returns ErrStreamGone. If the stream is
// interrupted after the actor has received elements, the outcome is unknown, and the changes
// committed so far persist.
func (s *Sink[T, Resp]) Send(ctx context.Context, a Asker, key string, in iter.Seq2[T, error]) (resp Resp, err error) {
	err = s.m.Send(ctx, calls.Of(a), key, encodeAll(s.m.Type(), in), &resp)
	return resp, err
}

// encodeAll encodes the elements of a stream. It ends after the first error.
func encodeAll[T any](d *host.Type, in iter.Seq2[T, error]) host.Elements {
	return func(yield func([]byte, error) bool) {
		for v, err := range in {
			var b []byte
			if err == nil {
				b, err = d.Encode(&v)
			}
			if !yield(b, err) || err != nil {
				return
			}
		}
	}
}

// decodeAll decodes the elements of a stream as values of type T. It ends after the first error.
func decodeAll[T any](d *host.Type, in host.Elements) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		for b, err := range in {
			var v T
			if err == nil {
				err = d.Decode(b, &v)
			}
			if !yield(v, err) || err != nil {
				return
			}
		}
	}
}
