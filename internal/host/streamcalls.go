package host

import (
	"context"
	"errors"
	"fmt"

	"chainmail/engine/core"
	"chainmail/internal/calls"
)

// ErrStreamGone means that a stream ended early because its key moved, its activation ended, or
// its last answer was lost. Package actor exports it.
var ErrStreamGone = errors.New("stream is gone")

// Receive calls a method whose answer is a stream, and yields the encoded elements. body is the
// encoded message.
func (m *Method) Receive(ctx context.Context, s calls.Sender, key string, body []byte) Elements {
	return func(yield func([]byte, error) bool) {
		c, open := m.Call(key, body), "" // open is the stream's ID while the actor keeps it
		c.ReadLocal = false
		defer func() {
			if open != "" {
				m.abandon(ctx, s, key, calls.NextMethod, &calls.Chunk{ID: open, End: true})
			}
		}()
		for seq := uint64(1); ; seq++ {
			got, err := m.askChunk(ctx, s, c)
			if err != nil {
				yield(nil, err)
				return
			}
			if open = got.ID; got.End {
				open = ""
			}
			for _, b := range got.Items {
				if !yield(b, nil) {
					return
				}
			}
			if got.End {
				return
			}
			c = m.chunkCall(key, calls.NextMethod, &calls.Chunk{ID: open, Seq: seq})
		}
	}
}

// Send streams the elements of in to m, and decodes the answer into the value that answer points to.
func (m *Method) Send(ctx context.Context, s calls.Sender, key string, in Elements, answer any) (err error) {
	c, size := calls.Chunk{ID: newID(), Seq: 1, Name: m.Name}, 0
	var last calls.Chunk
	send := func() bool {
		call := m.chunkCall(key, calls.PushMethod, &c)
		call.Idempotent, call.Continues = true, c.Seq > 1
		last, err = m.askChunk(ctx, s, call)
		c, size = calls.Chunk{ID: c.ID, Seq: c.Seq + 1}, 0
		return err == nil && !last.End
	}
	for b, failed := range in {
		if failed != nil {
			c.Code, c.Err = core.AppFailed, failed.Error()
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
	if err == nil {
		return m.unreadable(key, &core.Result{}, "cannot be decoded", m.d.Decode(last.Body, answer))
	}
	if calls.AppCode(err) == 0 { // the handler may be waiting for more
		end := calls.Chunk{ID: c.ID, End: true, Code: core.AppGone, Err: "the sender stopped before the end"}
		m.abandon(ctx, s, key, calls.PushMethod, &end)
	}
	return err
}

// chunkCall returns the call that carries a chunk of m's stream with the given internal method.
func (m *Method) chunkCall(key, method string, c *calls.Chunk) calls.Call {
	q := core.Request{Key: core.Key{Type: m.d.Name, Name: key}, Method: method, Body: calls.Pack(c)}
	return calls.Call{Request: q, Shown: m.Name, ReadOnly: m.ReadOnly}
}

// abandon tells the actor that the caller has ended a stream early, even if ctx has ended.
func (m *Method) abandon(ctx context.Context, s calls.Sender, key, method string, last *calls.Chunk) {
	c := m.chunkCall(key, method, last)
	c.OneWay = true
	s.Do(context.WithoutCancel(ctx), c)
}

// askChunk makes one call of a stream between a caller and an actor, and decodes the chunk in the
// answer.
func (m *Method) askChunk(ctx context.Context, s calls.Sender, c calls.Call) (calls.Chunk, error) {
	r, err := s.Do(ctx, c)
	if calls.AppCode(err) == core.AppGone {
		next := "start the stream again"
		if c.Method == calls.PushMethod { // sending all elements again could apply some of them twice
			next = "ask the actor what it has received, and send the rest"
		}
		err = fmt.Errorf("%w: %w; %s", ErrStreamGone, err, next)
	}
	if err != nil {
		return calls.Chunk{}, m.d.withListed(err)
	}
	return calls.ParseChunk(r.Body)
}
