package logs

import (
	"context"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/binenc"
)

// Source is an actor.Log or the partition of a topic.
type Source interface {
	// Fetch reads the entries from the offset of q on, and follows a redirect to their segment. The
	// function send makes each call.
	Fetch(q Request, send func(calls.Call) ([]byte, error)) (Chunk, error)
}

// Follower reads a Source forwards, through the poll and the ring that it shares with the other followers in
// its process. It holds only a position. Outside the ring, it reads by itself, so all errors about that
// position come from the key. It is not safe for concurrent use, and must be closed.
type Follower struct {
	shared   calls.Follower
	call     calls.Call
	position position
}

// NewFollower returns a follower of source. Interceptors see each of its polls as the given call, which needs
// no body. field names the log within its key.
func NewFollower(source Source, field string, call calls.Call) *Follower {
	f := &Follower{call: call, position: position{source: source}}
	f.shared = calls.Follower{Cursor: &f.position, Part: field}
	return f
}

// Next answers q as Source.Fetch does, and retries as calls.Poll does. Only the first request must not wait.
// The key itself answers that one, so the follower gets nothing that was redacted or trimmed before.
func (f *Follower) Next(ctx context.Context, s calls.Sender, q Request) (c Chunk, _ error) {
	f.position.Request = q
	answer, err := f.shared.Next(ctx, s, f.call)
	if err != nil || len(answer) == 0 {
		return c, err
	}
	r := binenc.NewReader(answer) // see position.Unseen
	c = Chunk{Generation: r.Number(), Redactions: r.Number(), First: r.Number(), Next: r.Number()}
	for r.More() {
		c.Batches = append(c.Batches, Batch{Offset: r.Number(), Count: int(r.Number()), Time: int64(r.Number()), Records: r.Bytes()})
	}
	return c, nil
}

// Close releases the follower's part in the shared poll.
func (f *Follower) Close() { f.shared.Close() }

// position is the calls.Cursor of a Follower.
type position struct {
	Request
	source Source
}

// offsetIn returns the offset of the next entry, in a log that begins at first.
func (q *Request) offsetIn(first uint64) uint64 {
	if q.IsAtEdge {
		return first
	}
	return q.Offset
}

func (p *position) Find(c calls.Cache) calls.Lookup {
	r := c.(*ring)
	offset := p.offsetIn(r.first)
	isSameLog := p.Generation == 0 || p.Generation == r.generation
	switch {
	case !isSameLog || offset < max(r.first, r.from) || offset > r.to:
		return calls.Outside
	case offset == r.to && p.Waits:
		return calls.AtEnd
	}
	return calls.Behind
}

// Unseen copies the entries, so that the HTTP API can count them like any other answer.
func (p *position) Unseen(c calls.Cache) (b []byte) {
	r := c.(*ring)
	for _, n := range [...]uint64{r.generation, r.redactions, r.first, r.to} {
		b = binenc.AppendNumber(b, n)
	}
	unseen := cut(r.batches, p.offsetIn(r.first))
	b = slices.Grow(b, sizeOf(unseen))
	for _, x := range unseen {
		for _, n := range [...]uint64{x.Offset, uint64(x.Count), uint64(x.Time)} {
			b = binenc.AppendNumber(b, n)
		}
		b = binenc.Append(b, x.Records)
	}
	return b
}

func (p *position) Fetch(base calls.Cache, waits bool, send func(calls.Call) (protocol.Result, error)) (calls.Cache, error) {
	q := p.Request
	if r, ok := base.(*ring); ok && q.Waits { // the key has accepted the position before
		q = Request{Field: q.Field, Generation: r.generation, Redactions: r.redactions, Offset: r.to}
	}
	q.Waits = waits
	c, err := p.source.Fetch(q, func(c calls.Call) ([]byte, error) {
		result, err := send(c)
		return result.Body, err
	})
	if err != nil {
		return nil, err
	}
	return newRing(q, c), nil
}
