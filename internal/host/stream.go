package host

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"iter"
	"time"

	"chainmail/engine/core"
	"chainmail/internal/calls"
)

const (
	streamItems = 64       // maximum number of elements in a chunk
	streamBytes = 64 << 10 // a chunk ends with the element that reaches this size
	maxStreams  = 256      // maximum number of open streams per activation
	streamIdle  = time.Minute
)

// stream is the actor's side of an open stream: a suspended iterator that is resumed, in a turn of
// the actor, for each chunk that the caller requests or sends.
type stream struct {
	name    string                                      // of the method
	next    func() ([]byte, error, bool)                // for a stream that the actor sends
	push    func(in *calls.Chunk) ([]byte, bool, error) // for a stream that the actor receives
	stop    func()
	used    time.Time
	expired bool   // idle for too long; the message that closes it has been sent
	fail    error  // error of the handler; reported after the elements before it
	seq     uint64 // sequence number of the last chunk
	last    []byte // answer to the last chunk, kept for retries
}

// streamOpen starts a stream and returns its first elements. The stream's context lives as long as
// the activation, because a message's context ends with the message.
func (i *instance) streamOpen(ctx context.Context, name string, m *Method, state any, body []byte) ([]byte, error) {
	i.lastStream = name
	i.closeIdleStreams()
	elements, err := m.Open(streamCtx{i.work(), i, ctx}, state, body)
	if err != nil {
		return nil, err
	}
	next, stop := iter.Pull2(elements)
	s := &stream{name: name, next: next, stop: stop}
	return i.streamRead(newID(), s)
}

// newID returns a random stream ID. Knowing it authorizes a caller to continue the stream.
func newID() string {
	var b [16]byte
	rand.Read(b[:])
	return hex.EncodeToString(b[:])
}

// closeIdleStreams closes the streams that have been unused for longer than streamIdle, by sending the
// actor a message for each. Closing a stream resumes its handler, which must not happen in the
// current turn, because that may be a query or may fail.
func (i *instance) closeIdleStreams() {
	for id, s := range i.streams {
		if s.expired || time.Since(s.used) <= streamIdle {
			continue
		}
		s.expired = true
		method, c := calls.NextMethod, calls.Chunk{ID: id, End: true}
		if s.push != nil {
			method, c.Code, c.Err = calls.PushMethod, core.AppGone, fmt.Sprintf("the stream was idle for more than %s", streamIdle)
		}
		i.h.wg.Go(func() { i.sendInternal(method, calls.Pack(&c)) })
	}
}

// keepStream keeps a stream open for its next chunk. It fails if the actor has too many open
// streams.
func (i *instance) keepStream(id string, s *stream) error {
	n := 0
	for _, s := range i.streams {
		if !s.expired {
			n++
		}
	}
	if i.streams[id] == nil && n >= maxStreams {
		s.stop()
		return core.Errorf(core.AppFailed, "%s has %d open streams; at most %d are allowed", i.key, n, maxStreams)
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

func (i *instance) errStreamGone(id string) error {
	return core.Errorf(core.AppGone, "stream %s of %s is no longer on member %s, because the key moved, "+
		"the stream was idle for %s, or its last answer was lost", id, i.key, i.h.cfg.Caller.Self, streamIdle)
}

// streamNext handles a caller's request for the next chunk of a stream that the actor sends, or
// for closing it.
func (i *instance) streamNext(body []byte) ([]byte, error) {
	c, err := calls.ParseChunk(body)
	if err != nil {
		return nil, err
	}
	s := i.streams[c.ID]
	if i.lastStream = ""; s != nil {
		i.lastStream = s.name
	}
	switch {
	case c.End:
		if s != nil && s.next != nil { // closing an inbound stream may change the state, so streamPush does that
			i.dropStream(c.ID)
		}
		return nil, nil
	case s == nil || s.next == nil || c.Seq != 0 && c.Seq != s.seq && c.Seq != s.seq+1:
		return nil, i.errStreamGone(c.ID)
	case c.Seq != 0 && c.Seq == s.seq:
		s.used = time.Now()
		return s.last, nil
	}
	return i.streamRead(c.ID, s)
}

// streamRead resumes a stream that the actor sends, and returns its next chunk.
func (i *instance) streamRead(id string, s *stream) ([]byte, error) {
	out := calls.Chunk{ID: id}
	staysOpen := false
	defer func() {
		if !staysOpen { // also if the handler panicked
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
			return calls.Pack(&out), nil
		}
		out.Items = append(out.Items, b)
		size += len(b)
	}
	s.last = calls.Pack(&out)
	if i.streams[id] != nil {
		s.seq++
	}
	err := checkAnswer(i.key, s.name, s.last)
	if err == nil {
		err = i.keepStream(id, s)
	}
	staysOpen = err == nil
	return s.last, err
}

// collect starts a stream that the actor receives. It runs the handler of m as a coroutine, which
// pauses whenever it has used all elements that have arrived.
func collect(ctx context.Context, m *Method, state any) *stream {
	var in *calls.Chunk
	var answer []byte
	var failed error
	next, stop := iter.Pull(func(wait func(struct{}) bool) {
		answer, failed = m.Collect(ctx, state, func(yield func([]byte, error) bool) {
			for {
				for len(in.Items) > 0 {
					b := in.Items[0]
					in.Items = in.Items[1:] // consumed first, so that a second loop in the handler resumes after it
					if !yield(b, nil) {
						return
					}
				}
				if in.End {
					if in.Code != 0 {
						yield(nil, chunkError(in))
					}
					return
				}
				if !wait(struct{}{}) {
					yield(nil, ErrStreamGone)
					return
				}
			}
		})
	})
	return &stream{name: m.Name, stop: stop, push: func(c *calls.Chunk) ([]byte, bool, error) {
		in = c
		_, more := next()
		return answer, !more, failed
	}}
}

// streamPush passes a caller's chunk to the handler that receives the stream. The first chunk
// starts that handler.
func (i *instance) streamPush(ctx context.Context, state any, body []byte) ([]byte, error) {
	c, err := calls.ParseChunk(body)
	if err != nil {
		return nil, err
	}
	s := i.streams[c.ID]
	i.lastStream = ""
	if s == nil {
		m := i.d.methods[c.Name]
		if c.Name == "" {
			return nil, i.errStreamGone(c.ID)
		}
		if m == nil || m.Collect == nil {
			return nil, core.Errorf(core.AppNoMethod, "type %s has no method %q that takes a stream", i.d.Name, c.Name)
		}
		i.closeIdleStreams()
		s = collect(streamCtx{i.work(), i, ctx}, m, state)
	}
	i.lastStream = s.name
	switch {
	case c.Seq != 0 && c.Seq == s.seq && s.last != nil:
		return s.last, nil
	case c.Seq != 0 && s.seq != 0 && c.Seq != s.seq+1:
		return nil, i.errStreamGone(c.ID)
	}
	staysOpen := false
	defer func() {
		if !staysOpen { // also if the handler panicked
			delete(i.streams, c.ID)
			s.stop()
		}
	}()
	answer, end, err := s.push(&c)
	if end || err != nil {
		return calls.Pack(&calls.Chunk{ID: c.ID, End: true, Body: answer}), err
	}
	s.seq, s.last = c.Seq, calls.Pack(&calls.Chunk{ID: c.ID})
	err = i.keepStream(c.ID, s)
	staysOpen = err == nil
	return s.last, err
}

// chunkError returns the error that ended a stream.
func chunkError(in *calls.Chunk) error {
	if in.Code == core.AppGone {
		return fmt.Errorf("%w: %s", ErrStreamGone, in.Err)
	}
	return errors.New(in.Err)
}
