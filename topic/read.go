package topic

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"chainmail/actor"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/logs"
	"chainmail/rpc"
)

// Offsets is a position in a topic: an offset by partition number. It need not have all
// partitions.
type Offsets map[int]uint64

// String formats the offsets as PARTITION:OFFSET, separated by commas.
func (o Offsets) String() string {
	var parts []string
	for _, n := range slices.Sorted(maps.Keys(o)) {
		parts = append(parts, fmt.Sprintf("%d:%d", n, o[n]))
	}
	return strings.Join(parts, ",")
}

// ParseOffsets parses the result of Offsets.String. It returns nil for "".
func ParseOffsets(text string) (Offsets, error) {
	if text == "" {
		return nil, nil
	}
	o := Offsets{}
	for part := range strings.SplitSeq(text, ",") {
		partition, offset, _ := strings.Cut(part, ":")
		n, err := strconv.ParseUint(partition, 10, 8)
		_, isRepeated := o[int(n)]
		if err == nil {
			o[int(n)], err = strconv.ParseUint(offset, 10, 64)
		}
		if err != nil || isRepeated {
			return nil, fmt.Errorf("%.64q is not PARTITION:OFFSET, or repeats a partition; offsets are written like 0:17,1:4", part)
		}
	}
	return o, nil
}

// Oldest returns the offsets of the oldest events that are retained.
func (i Info) Oldest() Offsets { return i.offsets(func(p PartitionInfo) uint64 { return p.First }) }

// End returns the offsets at which a reader gets only the events that are published later.
func (i Info) End() Offsets { return i.offsets(func(p PartitionInfo) uint64 { return p.Next }) }

func (i Info) offsets(of func(PartitionInfo) uint64) Offsets {
	o := Offsets{}
	for n, p := range i.Partitions {
		o[n] = of(p)
	}
	return o
}

// Read yields the events of the partitions in from, beginning at their offsets, and then waits for new ones. If
// from is nil, it calls Describe, and reads all partitions from their oldest events, even while the
// retention deletes some.
// To resume later, start with the Info.Oldest or
// Info.End of Describe, and set offsets[e.Partition] = e.Offset+1 after each event.
//
// Each event of a partition comes once and in order. While a partition is unavailable, Read waits for it. It ends
// with an error when ctx ends. It ends with rpc.ErrCompacted if the next event is no longer retained, or if a restore
// or a declared loss has undone the last one before it. Info.Resume then returns where to continue.
// An offset beyond the end of its partition is rpc.ErrRejected.
// Read holds about 1 MiB for each partition. The readers in one process share a poll if their metadata is equal.
func (t *Topic[T]) Read(ctx context.Context, a actor.Asker, from Offsets) iter.Seq2[Event[T], error] {
	return func(yield func(Event[T], error) bool) { reader{t.d, t.decode, a}.forward(ctx, from, typedYield(yield)) }
}

// Entry is an event with its position in the whole topic.
type Entry[T any] struct {
	Event[T]
	// Cursor is the position after the event. It is the ID that the event has in a stream over HTTP, and the
	// text of the Offsets at which Read would continue.
	Cursor string `json:"cursor"`
}

// Follow is like Read, but takes and yields cursors, as actor.LogReader.Follow does. It begins after a cursor,
// or with the oldest events if that is "". To resume, pass the cursor of the last entry that was handled.
func (t *Topic[T]) Follow(ctx context.Context, a actor.Asker, after string) iter.Seq2[Entry[T], error] {
	return func(yield func(Entry[T], error) bool) {
		reader{t.d, t.decode, a}.forwardWithCursors(ctx, after, func(e event, cursor string, err error) bool {
			return yield(Entry[T]{Event: typedEvent[T](e), Cursor: cursor}, err)
		})
	}
}

// ReadBackward yields the events before the offsets in before, and ends with the oldest that are retained. If
// before is nil, it begins with the latest events of all partitions. It merges the partitions by the times of
// their events. It waits as Read does.
func (t *Topic[T]) ReadBackward(ctx context.Context, a actor.Asker, before Offsets) iter.Seq2[Event[T], error] {
	return func(yield func(Event[T], error) bool) {
		reader{t.d, t.decode, a}.backward(ctx, before, typedYield(yield))
	}
}

// event is an Event whose Value points into a decoded batch. With an error, it is nil.
type event = Event[any]

func typedEvent[T any](e event) Event[T] {
	out := Event[T]{Partition: e.Partition, Offset: e.Offset, Time: e.Time, Key: e.Key}
	if e.Value != nil {
		out.Value = *e.Value.(*T)
	}
	return out
}

func typedYield[T any](yield func(Event[T], error) bool) func(event, error) bool {
	return func(e event, err error) bool { return yield(typedEvent[T](e), err) }
}

// reader reads the partitions of a topic.
type reader struct {
	*definition
	decode decoder
	asker  actor.Asker
}

// start returns the offsets at which a read begins: a validated copy of the given ones. If they
// are nil, the function otherwise picks them from the topic's current Info.
func (r reader) start(ctx context.Context, at Offsets, otherwise func(Info) Offsets) (Offsets, error) {
	if at != nil {
		return maps.Clone(at), r.checkOffsets("read", at)
	}
	info, err := r.Describe(ctx, r.asker)
	return otherwise(info), err
}

func (d *definition) checkOffsets(method string, at Offsets) error {
	for n := range at {
		if n < 0 || n >= d.Partitions {
			return d.rejected(method, fmt.Sprintf("the topic has the partitions 0 to %d, not %d", d.Partitions-1, n))
		}
	}
	if at != nil && len(at) == 0 {
		return d.rejected(method, "the offsets name no partition; use nil for all")
	}
	return nil
}

// fetch reads the events at an offset of a partition, and follows a redirect to the segment that
// holds them. The function send makes each call.
func (d *definition) fetch(partition int, q readRequest, send func(calls.Call) ([]byte, error)) (out logs.Chunk, _ error) {
	for key := strconv.Itoa(partition); ; {
		var c chunk
		body, _ := d.typ.Encode(&annotatedRead{readRequest: q, KeepsAnnotations: true}) // cannot fail
		answer, err := send(d.read.Call(key, body))
		if err == nil && len(answer) > 0 { // a long poll that times out has no answer
			err = d.typ.Decode(answer, &c)
		}
		key = c.Segment
		q.End = c.End
		out.Redactions = max(out.Redactions, c.Redactions)
		if key == "" || err != nil {
			out.Batches = convertBatches[logs.Batch](c.Batches)
			return out, err
		}
	}
}

// source is a partition as a logs.Source.
type source struct {
	d         *definition
	partition int
}

func (s source) Fetch(q logs.Request, send func(calls.Call) ([]byte, error)) (logs.Chunk, error) {
	return s.d.fetch(s.partition, readRequest{Offset: q.Offset, Waits: q.Waits}, send)
}

// events decodes batches, and yields their events with offsets in the range [from, to).
func (r reader) events(partition int, batches []logs.Batch, from, to uint64) iter.Seq2[event, error] {
	return func(yield func(event, error) bool) {
		for _, b := range batches {
			if b.End() <= from || b.Offset >= to {
				continue
			}
			if isGap(&b) && b.Offset < from { // the partition has not seen this position, because the batch was cached
				yield(event{Partition: partition, Offset: from}, r.refusal(partition, errUndone(from, b.Offset)))
				return
			}
			records, err := r.decode(b.Records)
			if err != nil {
				yield(event{Partition: partition, Offset: b.Offset}, fmt.Errorf("topic %s, partition %d: decode offsets %d to %d: %w",
					r.typ.Name, partition, b.Offset, b.End()-1, err))
				return
			}
			for i := range records.len() {
				key, value := records.at(i)
				e := event{partition, b.Offset + uint64(i), time.Unix(0, b.Time).UTC(), key, value}
				if from <= e.Offset && e.Offset < to && !yield(e, nil) {
					return
				}
			}
		}
	}
}

// refusal returns the error of a read that a partition fails with err, which is a *protocol.AppError.
func (d *definition) refusal(partition int, err error) error {
	e, _ := errors.AsType[*protocol.AppError](err)
	r := protocol.Result{Code: protocol.CodeApp, AppCode: e.Code, Text: e.Text}
	return calls.ResultError(protocol.Key{Type: d.typ.Name, Name: strconv.Itoa(partition)}, d.read.Name, &r)
}

const noEnd = ^uint64(0)

func (r reader) forward(ctx context.Context, from Offsets, yield func(event, error) bool) {
	isFromOldest := from == nil
	from, err := r.start(ctx, from, Info.Oldest)
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, stop := context.WithCancel(ctx)
	// This runs before wg.Wait, which would otherwise wait for goroutines that nothing ends.
	defer stop()
	if err != nil {
		yield(event{}, err)
		return
	}
	// The channel has no buffer, so a slow consumer holds at most one waiting read per partition.
	fetched := make(chan iter.Seq2[event, error])
	for n, offset := range from {
		wg.Go(func() { r.follow(ctx, n, offset, isFromOldest, fetched) })
	}
	for {
		select {
		case events := <-fetched:
			for e, err := range events {
				if !yield(e, err) || err != nil {
					return
				}
			}
		case <-ctx.Done():
			yield(event{}, ctx.Err())
			return
		}
	}
}

// forwardWithCursors implements Topic.Follow.
func (r reader) forwardWithCursors(ctx context.Context, after string, yield func(e event, cursor string, err error) bool) {
	from, err := ParseOffsets(after)
	if err != nil {
		yield(event{}, "", r.rejected("read", err.Error()))
		return
	}
	at, err := r.start(ctx, from, Info.Oldest)
	if err != nil {
		yield(event{}, "", err)
		return
	}
	r.forward(ctx, from, func(e event, err error) bool {
		if err == nil {
			at[e.Partition] = e.Offset + 1
		}
		return yield(e, at.String(), err)
	})
}

// follow long-polls one partition from an offset on, and sends its events to out until ctx ends or
// a read fails. With isFromOldest, the offset follows the retention until the first event.
func (r reader) follow(ctx context.Context, partition int, offset uint64, isFromOldest bool,
	out chan<- iter.Seq2[event, error]) {
	f := logs.NewFollower(source{r.definition, partition}, "", r.read.Call(strconv.Itoa(partition), nil))
	defer f.Close()
	for isFirst := true; ; isFirst = false {
		c, err := f.Next(ctx, calls.Of(r.asker), logs.Request{Offset: offset, Waits: !isFirst})
		batches := c.Batches
		if isFromOldest {
			if oldest, hasMoved := r.oldestAfter(ctx, r.asker, partition, offset, err); hasMoved {
				offset = oldest
				continue
			}
			isFromOldest = len(batches) == 0
		}
		events := r.events(partition, batches, offset, noEnd)
		if err != nil {
			events = func(yield func(event, error) bool) { yield(event{Partition: partition, Offset: offset}, err) }
		} else if len(batches) > 0 {
			offset = batches[len(batches)-1].End()
		}
		select {
		case out <- events:
		case <-ctx.Done():
			return
		}
		if err != nil {
			return
		}
	}
}

// oldestAfter returns the oldest offset of a partition, if a request for an earlier one has failed
// because the retention has overtaken it. A lost segment causes the same error, but the offset stays.
func (d *definition) oldestAfter(ctx context.Context, a actor.Asker, partition int, offset uint64,
	failure error) (oldest uint64, hasMoved bool) {
	if !errors.Is(failure, rpc.ErrCompacted) {
		return 0, false
	}
	info, err := d.describe.Ask(ctx, a, strconv.Itoa(partition), actor.None{})
	return info.First, err == nil && info.First > offset
}

// backwardCursor is the position in one partition of a reader that goes from newer to older
// events, with the events that it has fetched ahead.
type backwardCursor struct {
	before  uint64       // the next event is the one before this offset
	batches []logs.Batch // fetched, oldest first
	events  []event      // of one batch, which is no longer in batches; decoded events take much more memory
}

func (r reader) backward(ctx context.Context, before Offsets, yield func(event, error) bool) {
	before, err := r.start(ctx, before, Info.End)
	cursors := make([]backwardCursor, r.Partitions)
	for n := range cursors {
		// A partition that the offsets do not name gets 0, and so yields nothing.
		cursors[n].before = before[n]
	}
	for err == nil {
		var latest *event
		for n := 0; n < len(cursors) && err == nil; n++ {
			c := &cursors[n]
			if err = r.refill(ctx, n, c); len(c.events) > 0 && (latest == nil || c.events[len(c.events)-1].Time.After(latest.Time)) {
				latest = &c.events[len(c.events)-1]
			}
		}
		if err == nil {
			if latest == nil || !yield(*latest, nil) {
				return
			}
			c := &cursors[latest.Partition]
			c.events = c.events[:len(c.events)-1]
			c.before = latest.Offset
		}
	}
	yield(event{}, err)
}

// refill loads the next older batch of events for a backward read, if c.events is empty. c.events
// stays empty if the partition has no older event.
func (r reader) refill(ctx context.Context, partition int, c *backwardCursor) (err error) {
	for len(c.events) == 0 && c.before > 0 {
		if len(c.batches) == 0 {
			c.batches, err = r.batchesBefore(ctx, partition, c.before)
			if len(c.batches) == 0 {
				c.before = 0
				return err
			}
		}
		last := len(c.batches) - 1
		for e, err := range r.events(partition, c.batches[last:], 0, c.before) {
			if err != nil {
				return err
			}
			c.events = append(c.events, e)
		}
		if isGap(&c.batches[last]) {
			c.before = min(c.before, c.batches[last].Offset)
		}
		c.batches = c.batches[:last]
	}
	return nil
}

// batchesBefore fetches the events that precede an offset, for a backward read. It returns no
// batches if the partition retains no older event.
func (r reader) batchesBefore(ctx context.Context, partition int, offset uint64) ([]logs.Batch, error) {
	found, err := r.fetch(partition, readRequest{Offset: offset - 1, Backward: true}, func(c calls.Call) ([]byte, error) {
		return calls.Poll(ctx, calls.Of(r.asker), c)
	})
	if errors.Is(err, rpc.ErrCompacted) { // the regular end, unless a segment was lost
		if info, err := r.describe.Ask(ctx, r.asker, strconv.Itoa(partition), actor.None{}); err != nil || offset <= info.First {
			return nil, err
		}
	}
	return found.Batches, err
}
