package logs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/binenc"
	"chainmail/internal/upgrade"
	"chainmail/rpc"
)

// maxReadBytes is the size of the answer to a read, which is what a reader holds at a time.
const maxReadBytes = 128 << 10

// Request asks the key of an actor.Log for the entries from an offset on, or for those before it.
type Request struct {
	Field      string `json:"field"`
	Generation uint64 `json:"generation"` // that the reader expects; 0: any
	Offset     uint64 `json:"offset"`
	IsAtEdge   bool   `json:"edge,omitempty"` // in place of Offset: the oldest end, or the newest for Backward
	Backward   bool   `json:"backward,omitempty"`
	// Waits delays an answer without entries until there is one, or until the log's count of redactions
	// differs from Redactions.
	Waits      bool   `json:"waits,omitempty"`
	Redactions uint64 `json:"redactions,omitempty"`
}

// Chunk is the answer to a Request. It is zero if a long poll has timed out.
type Chunk struct {
	Generation uint64    `json:"generation"`
	Redactions uint64    `json:"redactions,omitempty"` // how many there have been
	First      uint64    `json:"first"`
	Next       uint64    `json:"next"`
	Batches    []Batch   `json:"batches"` // oldest first
	Redirect   *redirect `json:"redirect,omitempty"`

	Ancestors []ancestor `json:"ancestors,omitempty"`
}

// redirect sends a reader to the segment that has an offset. The reader passes it on.
type redirect struct {
	Segment    uint64      `json:"segment"`
	Generation uint64      `json:"generation"` // of the segment
	End        uint64      `json:"end"`
	Offset     uint64      `json:"offset"` // of the first entry that the reader wants
	Backward   bool        `json:"backward"`
	Pending    []Redaction `json:"pending"`
	Version    uint64      `json:"version"` // of the placement
}

func serveRead(pages Pages, e *protocol.Execute) (answer []byte, waits bool, _ error) {
	var q Request
	if err := decode(e.Body, &q); err != nil {
		return nil, false, err
	}
	c, err := Open(pages, q.Field).read(q)
	switch {
	case err != nil:
		return nil, false, err
	case c.Redirect != nil:
		c.Redirect.Version = e.Version
	case q.Waits && len(c.Batches) == 0 && q.Redactions == c.Redactions:
		return nil, true, nil
	}
	return encode(&c), false, nil
}

func (f *Field) read(q Request) (Chunk, error) {
	c := Chunk{Generation: f.history, Redactions: f.head.Redactions, First: f.First, Next: f.Next, Ancestors: f.head.Ancestors}
	const remedy = "; read it again without a cursor"
	switch {
	case f.err != nil:
		return c, f.err
	case q.IsAtEdge && q.Backward:
		q.Offset = f.Next
	case q.IsAtEdge:
		q.Offset = f.First
	case q.Generation != 0 && q.Generation != f.history || q.Offset > f.Next:
		return c, protocol.Errorf(protocol.AppCompacted, "the cursor is not valid for log %.128s, "+
			"which may since have been deleted, restored or set back by a declared loss"+remedy, f.name)
	case q.Offset < f.First && !q.Backward:
		return c, protocol.Errorf(protocol.AppCompacted, "offset %d of log %s was trimmed, and it begins at %d"+remedy,
			q.Offset, f.name, f.First)
	}
	if q.Backward && q.Offset <= f.First || !q.Backward && q.Offset == f.Next {
		return c, nil
	}
	if q.Backward {
		q.Offset--
	}
	if q.Offset >= f.Tail.First() {
		c.Batches = f.ReadTail(q.Offset, q.Backward, maxReadBytes)
	} else {
		n, s, _ := f.SegmentOf(q.Offset)
		c.Redirect = &redirect{Segment: n, Generation: s.Generation, End: s.End, Offset: q.Offset, Backward: q.Backward,
			Pending: f.head.Pending}
	}
	return c, f.err
}

// Direction tells which entries a Reader yields.
type Direction uint8

// The directions of a read.
const (
	Forward  Direction = iota // those after the cursor, at least up to the end at the time of the call
	Backward                  // those before the cursor, down to the oldest
	Live                      // those after the cursor, and then the new ones
)

// Entry is an entry of an actor.Log with its encoded value, which must not be modified.
type Entry struct {
	Cursor   string
	Offset   uint64
	Time     time.Time
	Key      string
	Value    []byte
	Redacted bool
	Resume   string // only in a progress notification, which has no Cursor: the cursor at which to resume
}

const cursorFormat = "%016x-%016x"

// beforeFirst is the offset in the cursor that precedes offset 0. Its generation is 0 if the log does
// not exist yet.
const beforeFirst = math.MaxUint64

// Cursor returns the cursor of an entry.
func Cursor(generation, offset uint64) string { return fmt.Sprintf(cursorFormat, generation, offset) }

// ParseCursor returns the request that begins at a cursor. The cursor "" stands for the end at which a read begins.
func ParseCursor(cursor string) (Request, error) {
	q := Request{IsAtEdge: cursor == ""}
	if q.IsAtEdge {
		return q, nil
	}
	_, _ = fmt.Sscanf(cursor, cursorFormat, &q.Generation, &q.Offset) // the comparison finds all errors
	if cursor != Cursor(q.Generation, q.Offset) || q.Generation == 0 && q.Offset != beforeFirst {
		return q, fmt.Errorf("%.64q is not a cursor; pass the cursor of an entry, or none", cursor)
	}
	return q, nil
}

// Reader reads one actor.Log.
type Reader struct {
	Key    protocol.Key
	Field  string
	Sender calls.Sender
	Own    Pages // of the running handler, if it reads its own log; otherwise nil
}

// AtCursor yields the entries after or before a cursor; see Entries and ParseCursor.
func (r *Reader) AtCursor(ctx context.Context, cursor string, d Direction) iter.Seq2[Entry, error] {
	q, err := ParseCursor(cursor)
	if err != nil {
		return func(yield func(Entry, error) bool) { yield(Entry{}, r.fail(rpc.ErrRejected, "%s", err)) }
	}
	if !q.IsAtEdge && (d != Backward || q.Offset == beforeFirst) {
		q.Offset++
	}
	return r.Entries(ctx, q, d)
}

// BeforeLast returns the cursor after which the last count entries follow, or "" if there are no others.
func (r *Reader) BeforeLast(ctx context.Context, count uint64) (string, error) {
	c, err := r.bounds(ctx)
	if err != nil || c.Next-c.First <= count {
		return "", r.explain(err)
	}
	return Cursor(c.Generation, c.Next-count-1), nil
}

// bounds returns an answer of the key without entries.
func (r *Reader) bounds(ctx context.Context) (Chunk, error) {
	// No entry is before offset 0.
	return r.Fetch(Request{Field: r.Field, Backward: true}, func(c calls.Call) ([]byte, error) { return r.send(ctx, c) })
}

// carryOver handles the error of q. If a declared loss has ended its generation, but has spared all entries before
// its position, it gives q the log's generation, and returns nil.
func (r *Reader) carryOver(ctx context.Context, q *Request, failure error) error {
	if !errors.Is(failure, rpc.ErrCompacted) {
		return failure
	}
	c, err := r.bounds(ctx)
	isSpared := func(a ancestor) bool { return a.Generation == q.Generation && q.Offset <= a.End }
	if err != nil || !slices.ContainsFunc(c.Ancestors, isSpared) {
		return cmp.Or(err, failure)
	}
	q.Generation = c.Generation
	return nil
}

// explain replaces the error of an owner that does not know logs yet.
func (r *Reader) explain(err error) error {
	if calls.AppCode(err) == protocol.AppNoMethod && r.Sender.Placement().Cluster() < upgrade.Logs {
		return r.fail(rpc.ErrUnavailable, "%s", NeedsUpgrade)
	}
	return err
}

// Entries yields the entries from the position in q on, or those before it. An error ends the iteration.
// Live also yields a progress notification once the key has accepted the position, and after each poll without entries.
func (r *Reader) Entries(ctx context.Context, start Request, d Direction) iter.Seq2[Entry, error] {
	return func(yield func(Entry, error) bool) {
		q, end := start, uint64(0)
		q.Field = r.Field
		q.Backward = d == Backward
		next := func() (Chunk, error) {
			return r.Fetch(q, func(c calls.Call) ([]byte, error) { return r.send(ctx, c) })
		}
		if d == Live {
			f := NewFollower(r, r.Field, readCall(r.Key, protocol.ReadLogMethod, nil))
			defer f.Close()
			next = func() (Chunk, error) { return f.Next(ctx, r.Sender, q) }
		}
		for isFirst := true; ; isFirst = false {
			c, err := next()
			for ; err != nil; c, err = next() {
				if err = r.carryOver(ctx, &q, err); err != nil {
					yield(Entry{}, r.explain(err))
					return
				}
			}
			if d == Live && (isFirst || len(c.Batches) == 0) && !yield(q.progress(&c), nil) {
				return
			}
			if isFirst {
				end = c.Next
			}
			if !q.advance(&c, yield) || d == Forward && q.Offset >= end || d == Backward && q.Offset <= c.First {
				return
			}
			q.Waits = d == Live
		}
	}
}

// progress returns the notification for a follower that has got the answer c to q.
func (q *Request) progress(c *Chunk) Entry {
	return Entry{Resume: Cursor(cmp.Or(c.Generation, q.Generation), q.offsetIn(c.First)-1)} // wraps to beforeFirst
}

// advance yields the entries of the answer to q, and makes q the request for those that follow.
func (q *Request) advance(c *Chunk, yield func(Entry, error) bool) bool {
	// From now on, a trim or a new generation is an error. Otherwise the reader would skip entries.
	if q.IsAtEdge && q.Backward {
		q.Offset = c.Next
	} else if q.IsAtEdge {
		q.Offset = c.First
	}
	q.IsAtEdge = false
	if c.Generation != 0 {
		q.Generation = c.Generation
		q.Redactions = c.Redactions
	}
	batches := slices.All(c.Batches)
	if q.Backward {
		batches = slices.Backward(c.Batches)
	}
	for _, b := range batches {
		switch {
		case q.Backward && c.First <= b.Offset && b.End() == q.Offset:
			q.Offset--
		case !q.Backward && b.Offset == q.Offset:
			q.Offset++
		default:
			continue
		}
		in := binenc.NewReader(b.Records)
		e := Entry{Cursor: Cursor(q.Generation, b.Offset), Offset: b.Offset, Time: time.Unix(0, b.Time).UTC(),
			Redacted: !in.More(), Key: in.Text(), Value: in.Rest()}
		if !yield(e, nil) {
			return false
		}
	}
	return true
}

// Fetch reads the next entries, and follows a redirect to their segment. The function send makes each call.
func (r *Reader) Fetch(q Request, send func(calls.Call) ([]byte, error)) (Chunk, error) {
	ask := func(to protocol.Key, method string, body []byte, answer any) error {
		data, err := send(readCall(to, method, body))
		if err != nil || len(data) == 0 { // a long poll that times out has no answer
			return err
		}
		return decode(data, answer)
	}
	for missing := new(redirect); ; {
		var c Chunk
		var err error
		method := protocol.ReadSegmentMethod
		if r.Own != nil { // asking the key would be a cycle
			method = OwnReadMethod
			c, err = Open(r.Own, r.Field).read(q)
		} else {
			err = ask(r.Key, protocol.ReadLogMethod, encode(&q), &c)
		}
		to := c.Redirect
		if err != nil || to == nil {
			return c, err
		}
		segment := SegmentKey(r.Key, r.Field, to.Segment)
		err = ask(segment, method, append(binenc.Append(nil, r.Key.Name), encode(to)...), &c.Batches)
		if err != nil || len(c.Batches) > 0 {
			return c, err
		}
		// The segment may have been dropped since the redirect. The key knows what that means for the reader.
		if to.Generation == missing.Generation && to.Offset == missing.Offset {
			return c, r.fail(rpc.ErrFailed, "log %s has lost offsets %d to %d with its segment %s; restore the key from "+
				"a snapshot, or trim the log", r.Field, to.Offset, to.End-1, segment)
		}
		missing = to
	}
}

func readCall(to protocol.Key, method string, body []byte) calls.Call {
	return calls.Call{Request: protocol.Request{Key: to, Method: method, Body: body}, Shown: "watch", ReadOnly: true}
}

func (r *Reader) send(ctx context.Context, c calls.Call) ([]byte, error) {
	if r.Own != nil { // a handler must not wait for long
		result, err := r.Sender.Do(ctx, c)
		return result.Body, err
	}
	return calls.Poll(ctx, r.Sender, c)
}

// NeedsUpgrade is the text of the error for a log in a cluster of an earlier version.
const NeedsUpgrade = "logs need cluster version 3; upgrade all members, and run: cluster upgrade finalize"

func (r *Reader) fail(class rpc.Class, format string, args ...any) error {
	return &rpc.Error{Class: class, Type: r.Key.Type, Key: r.Key.Name, Method: "watch", Text: fmt.Sprintf(format, args...)}
}
