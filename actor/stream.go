package actor

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"iter"
	"time"

	"chainmail/engine/core"
)

// ErrStreamGone means that a stream ended early because its key moved, its activation ended, or
// its last answer was lost. The error also matches chainmail.ErrUnavailable, or
// chainmail.ErrUnknownOutcome if the actor has received elements.
var ErrStreamGone = errors.New("stream is gone")

const (
	streamItems = 64       // maximum number of elements in a chunk
	streamBytes = 64 << 10 // a chunk ends with the element that reaches this size
	maxStreams  = 256      // maximum number of open streams per activation
	streamIdle  = time.Minute
)

// stream is the actor's side of an open stream: a suspended iterator that is resumed, in a turn of
// the actor, for each chunk that the caller requests or sends.
type stream struct {
	name string                                // of the method
	next func() ([]byte, error, bool)          // for a stream that the actor sends
	push func(in *chunk) ([]byte, bool, error) // for a stream that the actor receives
	stop func()
	used time.Time
	late bool   // idle for too long; the message that closes it has been sent
	fail error  // error of the handler; reported after the elements before it
	seq  uint64 // sequence number of the last chunk
	last []byte // answer to the last chunk, kept for retries
}

// IsStream reports whether method is one of the internal methods that carry stream chunks. Callers
// may send these, unlike the engine's own methods, whose names also begin with "@".
func IsStream(method string) bool { return method == nextMethod || method == pushMethod }

// Called returns the application-level method name of a message, for authorization and
// interceptors. It is "watch" for a watcher's message. For the first chunk of a stream to an
// actor, it is the name in body. For later chunks of any stream, it is "". Those need no check,
// because the caller must know the stream's random ID.
func Called(method string, body []byte) string {
	if method == core.WatchMethod {
		return "watch"
	}
	if !IsStream(method) {
		return method
	}
	c, err := unpack(body)
	if err != nil || method == nextMethod {
		return "" // the actor refuses a body that cannot be decoded
	}
	return c.Name
}

// chunk is a part of a stream on the wire.
type chunk struct {
	ID    string
	Seq   uint64 `codec:",omitempty"` // sequence number from 1, so that a retry gets the same answer; 0: unnumbered
	Items [][]byte
	End   bool   // this is the last chunk
	Err   string // error that ended the stream
	Code  uint16
	Name  string // name of the method, in the caller's first chunk
	Body  []byte // answer at the end of a stream that the actor receives
}

// Source is a typed handle for calling a method that answers with a stream of T (server
// streaming). Stream creates it.
type Source[Req, T any] struct {
	d    *def
	name string
}

// Stream defines a read-only method of t that answers with a stream. The iterator that f returns
// runs in the actor's turns, a few elements at a time, whenever the caller wants more. Other
// messages run in between. So the stream is not a snapshot: each element reflects the state when
// it was produced. A slow caller does not block the actor.
func Stream[S, Req, T any](t *Type[S], name string, f func(ctx context.Context, state *S, req Req) iter.Seq2[T, error]) *Source[Req, T] {
	d := t.d
	define[Req, T](d, name, f == nil, &methodDef{reads: true, fromJSON: fromJSON[Req](d), toJSON: toJSON[T](d), open: func(ctx context.Context, state any, body []byte) (func() ([]byte, error, bool), func(), error) {
		req, err := decode[Req](d, body)
		if err != nil {
			return nil, nil, err
		}
		next, stop := iter.Pull2(f(ctx, state.(*S), req))
		return func() ([]byte, error, bool) {
			v, err, ok := next()
			if !ok || err != nil {
				return nil, err, ok
			}
			b, err := encode(d, &v)
			return b, err, true
		}, stop, nil
	}})
	return &Source[Req, T]{d, name}
}

// Ask opens the stream and iterates over its elements. An error is yielded last and ends the
// iteration. If the key moved before the end, the error is ErrStreamGone.
func (s *Source[Req, T]) Ask(ctx context.Context, a Asker, key string, req Req) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		var zero T
		body, err := encode(s.d, &req)
		if err != nil {
			yield(zero, err)
			return
		}
		for b, err := range s.d.elements(ctx, a, key, s.name, body) {
			if err != nil {
				yield(zero, err)
				return
			}
			v, err := decode[T](s.d, b)
			if !yield(v, err) || err != nil {
				return
			}
		}
	}
}

// StreamJSON opens a stream with a JSON message and returns its elements as JSON. Errors are
// reported as in Source.Ask.
func StreamJSON(ctx context.Context, a Asker, t Registered, key, method string, message []byte) iter.Seq2[[]byte, error] {
	return func(yield func([]byte, error) bool) {
		d := t.definition()
		m := d.methods[method]
		if m == nil || m.open == nil {
			yield(nil, &Error{CodeNoMethod, fmt.Sprintf("type %s has no stream %q", d.name, method)})
			return
		}
		body, err := m.fromJSON(message)
		if err != nil {
			yield(nil, err)
			return
		}
		for b, err := range d.elements(ctx, a, key, method, body) {
			if err == nil {
				b, err = m.toJSON(b)
			}
			if !yield(b, err) || err != nil {
				return
			}
		}
	}
}

// elements starts a stream and returns its encoded elements.
func (d *def) elements(ctx context.Context, a Asker, key, method string, body []byte) iter.Seq2[[]byte, error] {
	return func(yield func([]byte, error) bool) {
		c := Call{Type: d.name, Key: key, Method: method, Body: body, Reads: true, made: true}
		id := ""
		for seq := uint64(1); ; seq++ {
			got, err := askChunk(ctx, a, c)
			if err != nil {
				d.closeStream(ctx, a, key, method, id)
				yield(nil, d.known(err))
				return
			}
			if id = got.ID; got.End {
				id = ""
			}
			for _, b := range got.Items {
				if !yield(b, nil) {
					d.closeStream(ctx, a, key, method, id)
					return
				}
			}
			if got.End {
				return
			}
			c = Call{Type: d.name, Key: key, Method: nextMethod, Shown: method, Body: marshalInternal(&chunk{ID: id, Seq: seq}), Reads: true, made: true}
		}
	}
}

// remote is an error of a stream's handler on another member.
type remote struct {
	code uint16
	text string
}

func (r *remote) Error() string       { return r.text }
func (r *remote) HandlerCode() uint16 { return r.code }

// closeStream tells the actor that the caller does not want more elements.
func (d *def) closeStream(ctx context.Context, a Asker, key, method, id string) {
	if id != "" {
		a.TellActor(context.WithoutCancel(ctx), Call{Type: d.name, Key: key, Method: nextMethod, Shown: method, Body: marshalInternal(&chunk{ID: id, End: true}), made: true})
	}
}

func askChunk(ctx context.Context, a Asker, c Call) (chunk, error) {
	body, err := a.AskActor(ctx, c)
	if code := coded(nil); errors.As(err, &code) && code.HandlerCode() == CodeGone {
		next := "start the stream again"
		if c.Method == pushMethod { // sending all elements again could apply some of them twice
			next = "ask the actor what it has received, and send the rest"
		}
		return chunk{}, fmt.Errorf("%w: %w; %s", ErrStreamGone, err, next)
	}
	if err != nil {
		return chunk{}, err
	}
	return unpack(body)
}

func unpack(b []byte) (c chunk, err error) {
	if err := unmarshalInternal(b, &c); err != nil {
		return c, &Error{CodeBadBody, fmt.Sprintf("cannot decode %d bytes as a part of a stream: %v", len(b), err)}
	}
	return c, nil
}

// streamOpen starts a stream and returns its first elements. The stream's context lives as long as
// the activation, because a message's context ends with the message.
func (i *instance) streamOpen(ctx context.Context, name string, m *methodDef, state any, body []byte) ([]byte, error) {
	i.flowing = name
	i.endIdle()
	next, stop, err := m.open(streamCtx{i.work(), i, ctx}, state, body)
	if err != nil {
		return nil, err
	}
	s := &stream{name: name, next: next, stop: stop}
	return i.streamRead(newID(), s)
}

func newID() string {
	var b [16]byte
	rand.Read(b[:])
	return hex.EncodeToString(b[:])
}

// endIdle closes the streams that have been unused for longer than streamIdle, by sending the
// actor a message for each. Closing a stream resumes its handler, which must not happen in the
// current turn, because that may be a query or may fail.
func (i *instance) endIdle() {
	for id, s := range i.streams {
		if s.late || time.Since(s.used) <= streamIdle {
			continue
		}
		s.late = true
		method, c := nextMethod, chunk{ID: id, End: true}
		if s.push != nil {
			method, c.Code, c.Err = pushMethod, CodeGone, fmt.Sprintf("the stream was idle for more than %s", streamIdle)
		}
		i.h.wg.Go(func() { i.own(method, marshalInternal(&c)) })
	}
}

func (i *instance) keepStream(id string, s *stream) error {
	n := 0
	for _, s := range i.streams {
		if !s.late {
			n++
		}
	}
	if i.streams[id] == nil && n >= maxStreams {
		s.stop()
		return &Error{CodeFailed, fmt.Sprintf("%s has %d open streams; at most %d are allowed", i.key, n, maxStreams)}
	}
	if i.streams == nil {
		i.streams = map[string]*stream{}
	}
	s.used = time.Now()
	i.streams[id] = s
	return nil
}

// dropStream closes a stream without an answer. Its handler is resumed so that it can return, but
// gets no Turn in which to change the state. It is called when the caller wants no more elements,
// when the state is reloaded, and when the activation ends.
func (i *instance) dropStream(id string) {
	if s := i.streams[id]; s != nil {
		delete(i.streams, id)
		t := i.turn.Swap(nil)
		i.protected(s.name, func() error { s.stop(); return nil })
		i.turn.Store(t)
	}
}

func (i *instance) gone(id string) error {
	return &Error{CodeGone, fmt.Sprintf("stream %s of %s is no longer on member %s, because the key moved, the stream was idle for %s, or its last answer was lost", id, i.key, i.h.cfg.Member, streamIdle)}
}

// streamNext returns the next elements of a stream, or ends it.
func (i *instance) streamNext(body []byte) ([]byte, error) {
	c, err := unpack(body)
	if err != nil {
		return nil, err
	}
	s := i.streams[c.ID]
	if i.flowing = ""; s != nil {
		i.flowing = s.name
	}
	switch {
	case c.End:
		if s != nil && s.next != nil { // closing an inbound stream may change the state, so streamPush does that
			i.dropStream(c.ID)
		}
		return nil, nil
	case s == nil || s.next == nil || c.Seq != 0 && c.Seq != s.seq && c.Seq != s.seq+1:
		return nil, i.gone(c.ID)
	case c.Seq != 0 && c.Seq == s.seq:
		s.used = time.Now()
		return s.last, nil
	}
	return i.streamRead(c.ID, s)
}

func (i *instance) streamRead(id string, s *stream) ([]byte, error) {
	out := chunk{ID: id}
	goesOn := false
	defer func() {
		if !goesOn { // also if the handler panicked
			delete(i.streams, id)
			s.stop()
		}
	}()
	if s.fail != nil {
		return nil, s.fail
	}
	for size := 0; len(out.Items) < streamItems && size < streamBytes; {
		b, failed, ok := s.next()
		if failed != nil && len(out.Items) > 0 { // deliver the elements first, and fail the next request
			s.fail = failed
			break
		}
		if failed != nil {
			return nil, failed
		}
		if !ok {
			out.End = true
			return marshalInternal(&out), nil
		}
		out.Items = append(out.Items, b)
		size += len(b)
	}
	s.last = marshalInternal(&out)
	if i.streams[id] != nil {
		s.seq++
	}
	err := i.h.fits(i.key, s.name, s.last)
	if err == nil {
		err = i.keepStream(id, s)
	}
	goesOn = err == nil
	return s.last, err
}

// Sink is a typed handle for calling a method that receives a stream of T and answers with a Resp
// (client streaming). Collect creates it.
type Sink[T, Resp any] struct {
	d    *def
	name string
}

// Collect defines a method of t that receives a stream of elements. The handler receives them in
// the actor's turns, a few at a time. Other messages run in between. Changes are committed at the
// end of each turn, so if the stream is interrupted, the changes for earlier elements persist.
func Collect[S, T, Resp any](t *Type[S], name string, f func(ctx context.Context, state *S, in iter.Seq2[T, error]) (Resp, error)) *Sink[T, Resp] {
	d := t.d
	define[T, Resp](d, name, f == nil, &methodDef{take: func(ctx context.Context, state any) *stream { return collect(d, ctx, state.(*S), f) }})
	return &Sink[T, Resp]{d, name}
}

// collect runs a handler as a coroutine. It pauses whenever the handler has used all elements that
// have arrived.
func collect[S, T, Resp any](d *def, ctx context.Context, state *S, f func(context.Context, *S, iter.Seq2[T, error]) (Resp, error)) *stream {
	var in *chunk
	var resp Resp
	var failed error
	run := func(wait func(struct{}) bool) {
		resp, failed = f(ctx, state, func(yield func(T, error) bool) {
			var zero T
			for {
				for len(in.Items) > 0 {
					v, err := decode[T](d, in.Items[0])
					in.Items = in.Items[1:] // consumed first, so that a second loop in the handler resumes after it
					if !yield(v, err) || err != nil {
						return
					}
				}
				if in.End {
					if in.Code != 0 {
						yield(zero, broken(in))
					}
					return
				}
				if !wait(struct{}{}) {
					yield(zero, ErrStreamGone)
					return
				}
			}
		})
	}
	next, stop := iter.Pull(run)
	return &stream{stop: stop, push: func(c *chunk) ([]byte, bool, error) {
		in = c
		if _, more := next(); more {
			return nil, false, nil
		}
		if failed != nil {
			return nil, true, failed
		}
		b, err := encode(d, &resp)
		return b, true, err
	}}
}

// streamPush passes new elements to a handler.
func (i *instance) streamPush(ctx context.Context, state any, body []byte) ([]byte, error) {
	c, err := unpack(body)
	if err != nil {
		return nil, err
	}
	s := i.streams[c.ID]
	i.flowing = ""
	if s == nil {
		m := i.d.methods[c.Name]
		if c.Name == "" {
			return nil, i.gone(c.ID)
		}
		if m == nil || m.take == nil {
			return nil, &Error{CodeNoMethod, fmt.Sprintf("type %s has no method %q that takes a stream", i.d.name, c.Name)}
		}
		i.endIdle()
		s = m.take(streamCtx{i.work(), i, ctx}, state)
		s.name = c.Name
	}
	i.flowing = s.name
	switch {
	case c.Seq != 0 && c.Seq == s.seq && s.last != nil:
		return s.last, nil
	case c.Seq != 0 && s.seq != 0 && c.Seq != s.seq+1:
		return nil, i.gone(c.ID)
	}
	goesOn := false
	defer func() {
		if !goesOn { // also if the handler panicked
			delete(i.streams, c.ID)
			s.stop()
		}
	}()
	answer, end, err := s.push(&c)
	if end || err != nil {
		return marshalInternal(&chunk{ID: c.ID, End: true, Body: answer}), err
	}
	s.seq, s.last = c.Seq, marshalInternal(&chunk{ID: c.ID})
	err = i.keepStream(c.ID, s)
	goesOn = err == nil
	return s.last, err
}

// broken returns the error that ended a stream.
func broken(in *chunk) error {
	if in.Code == CodeGone {
		return fmt.Errorf("%w: %s", ErrStreamGone, in.Err)
	}
	return &remote{in.Code, in.Err}
}

// Send streams the elements of in to the actor, as fast as it accepts them, and returns its
// answer. The actor may answer before the end. An error yielded by in is passed to the handler and
// ends the stream. If the key moved meanwhile, Send returns ErrStreamGone. If the stream is
// interrupted after the actor has received elements, the outcome is unknown, and the changes
// committed so far persist.
func (s *Sink[T, Resp]) Send(ctx context.Context, a Asker, key string, in iter.Seq2[T, error]) (resp Resp, err error) {
	c := chunk{ID: newID(), Seq: 1, Name: s.name}
	size := 0
	var last chunk
	send := func() bool {
		last, err = askChunk(ctx, a, Call{Type: s.d.name, Key: key, Method: pushMethod, Shown: s.name, Body: marshalInternal(&c), Once: true, Further: c.Seq > 1, made: true})
		c, size = chunk{ID: c.ID, Seq: c.Seq + 1}, 0
		return err == nil && !last.End
	}
	for v, failed := range in {
		if failed != nil {
			c.End, c.Code, c.Err = true, CodeFailed, failed.Error()
			break
		}
		b, err := encode(s.d, &v)
		if err != nil {
			c.End, c.Code, c.Err = true, CodeFailed, err.Error()
			break
		}
		c.Items = append(c.Items, b)
		if size += len(b); (len(c.Items) >= streamItems || size >= streamBytes) && !send() {
			break
		}
	}
	if err == nil && !last.End {
		c.End = true
		send()
	}
	if err != nil {
		if e := coded(nil); !errors.As(err, &e) || e.HandlerCode() == 0 { // the handler may be waiting for more
			a.TellActor(context.WithoutCancel(ctx), Call{Type: s.d.name, Key: key, Method: pushMethod, Shown: s.name,
				Body: marshalInternal(&chunk{ID: c.ID, End: true, Code: CodeGone, Err: "the sender stopped before the end"}), made: true})
		}
		return resp, s.d.known(err)
	}
	if resp, err = decode[Resp](s.d, last.Body); err != nil {
		err = s.d.tookEffect(s.name, key, "cannot be decoded", err)
	}
	return resp, err
}
