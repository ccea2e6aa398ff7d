package topic

import (
	"context"
	"fmt"
	"maps"
	"strconv"
	"strings"

	"chainmail/actor"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/host"
	"chainmail/internal/actors/logs"
	"chainmail/internal/actors/messages"
	"chainmail/internal/binenc"
)

// When a key is erased, its events in a change feed lose their states. The partition rewrites its tail at once.
// Its segments follow in a sweep: a message goes to the newest, where it queues behind any store, and each reply
// sends it to the one before.
//
// A sweep reads the whole partition, so it serves all erasures that are pending when it begins. One sweep is
// under way while state.Erasures is not empty. If its message gets lost, the partition's reminder starts another.

const (
	redactMethod   = "@redact"   // of a segment; body and answer: erasures
	redactedMethod = "@redacted" // the reply, or the failure

	// maxErasures bounds state.Erasures to 1 MiB, and the messages of a sweep to half of that. It should be rarely
	// reached: the keys that are refused try again each second, which slows down the sweep that they wait for.
	maxErasures = 16 << 10
)

// erasures has the offset before which the events of a key are erased, by the erasureName of that key.
type erasures map[string]uint64

// erasureName returns a hash, because a key may be too long for a page's name.
func erasureName(key string) string { return logs.SegmentPrefix(key) }

func (d *definition) defineErasure() {
	d.internal(host.EraseEventsMethod, (*partition).erase)
	d.internal(redactedMethod, (*partition).onRedacted)
	d.typ.DefineInternal(redactMethod, nil).Handle = redactSegment
	isErasing := d.typ.DefineInternal(host.IsErasingMethod, nil)
	isErasing.ReadOnly = true
	isErasing.Handle = func(_ context.Context, s any, key []byte) ([]byte, error) {
		return binenc.AppendBool(nil, s.(*state).Erasures.Has(erasureName(string(key)))), nil
	}
}

// erase begins to erase the events that a key has so far.
func (p *partition) erase(key []byte) error {
	name, pending := erasureName(string(key)), p.Erasures.Len()
	lacksRoom := pending > 0 && p.turn.FreeBytes() < reserveBytes/2 // a state above its limit would fail the message
	if pending >= maxErasures || lacksRoom {
		return protocol.Errorf(protocol.AppOverloaded, "%d erasures wait for the segments of the partition", pending)
	}
	all := erasures{name: p.Head.Next}
	// To decode the whole tail for each erasure would limit a partition to 500 of them a second.
	for _, n := range host.ElementsWith(&p.Tail, key) {
		b, _ := p.Tail.At(n)
		switch hasChanged, err := all.apply(&b); {
		case err != nil:
			return err
		case hasChanged:
			p.log.ReplaceInTail(n, b)
		}
	}
	p.Head.Redactions++
	if _, exists := p.newestSegment(); !exists {
		return nil
	}
	p.Erasures.Set(name, p.Head.Next)
	if pending == 0 {
		p.startSweep()
	}
	return p.maintain()
}

// nextSweepCheck returns when to call restartLostSweep, or 0.
func (p *partition) nextSweepCheck() int64 {
	if p.Erasures.Len() == 0 {
		return 0
	}
	return p.turn.Now().Truncate(resealAfter).Add(resealAfter).UnixNano() // rounded, so that most writes leave the reminder
}

// restartLostSweep is for a reply that an operator has discarded with the partition's queue to itself, and for a restore
// that has not brought back the messages. No erasure in the partition would ever end.
func (p *partition) restartLostSweep() {
	if p.Erasures.Len() > 0 && !p.turn.HasQueued(redactMethod, redactedMethod) {
		p.startSweep()
	}
}

// newestSegment returns the number of the last segment that is listed, or that a store is sent to.
func (p *partition) newestSegment() (n uint64, exists bool) {
	if p.Head.SealTag != "" {
		return p.Segments.Next(), true
	}
	return p.Segments.Next() - 1, p.Segments.Len() > 0
}

// startSweep sends all pending erasures to the newest segment.
func (p *partition) startSweep() {
	n, exists := p.newestSegment()
	if !exists { // the retention has deleted them during the last sweep
		p.Erasures.Clear()
		return
	}
	body, _ := actor.CBOR.Marshal(maps.Collect(p.Erasures.All())) // cannot fail
	p.postSweep(n, body, 0)
}

func (p *partition) postSweep(segment uint64, body []byte, at due.Wall) {
	p.turn.Post(messages.Message{To: p.segmentKey(segment), Method: redactMethod, Body: body, At: at,
		ReplyTo: redactedMethod, OnFailure: redactedMethod})
}

// onRedacted continues a sweep after a segment's reply.
func (p *partition) onRedacted(body []byte) error {
	m := p.turn.Received()
	_, number, _ := strings.Cut(m.Origin.Name, "/")
	n, _ := strconv.ParseUint(number, 10, 64)
	switch {
	case m.CauseCode != 0 && n >= p.Segments.First():
		// The segment cannot be decoded, or an operator has discarded the message. It still has the states.
		p.turn.Warn("segment of a change feed cannot be erased", m.Cause)
		p.postSweep(n, body, due.WallOf(p.turn.Now().Add(resealAfter)))
		return nil
	case n > p.Segments.First():
		p.postSweep(n-1, body, 0)
		return nil
	}
	var done erasures
	if err := actor.CBOR.Unmarshal(body, &done); err != nil {
		return err
	}
	for name, end := range done {
		// With another offset, the key was erased again, and this sweep has missed its later events.
		if pending, _ := p.Erasures.Get(name); pending == end {
			p.Erasures.Delete(name)
		}
	}
	p.Head.Redactions++ // readers may have cached a segment before the sweep has reached it
	if p.Erasures.Len() > 0 {
		p.startSweep()
	}
	return nil
}

// redactSegment runs a sweep in a segment.
func redactSegment(ctx context.Context, segment any, body []byte) ([]byte, error) {
	s := segment.(*state)
	if len(s.Batches) == 0 { // it was dropped or lost, and this write must not create it
		host.Current(ctx).Delete()
		return body, nil
	}
	var all erasures
	if err := actor.CBOR.Unmarshal(body, &all); err != nil {
		return nil, err
	}
	var batches []logs.Batch
	if err := actor.CBOR.Unmarshal(s.Batches, &batches); err != nil {
		return nil, fmt.Errorf("decode the segment: %w", err)
	}
	hasChanged := false
	for i := range batches {
		isErased, err := all.apply(&batches[i])
		if err != nil {
			return nil, err
		}
		hasChanged = hasChanged || isErased
	}
	if hasChanged {
		s.Batches, _ = actor.CBOR.Marshal(batches) // cannot fail
	}
	return body, nil
}

// apply removes the state from the event in b if that is erased, and reports whether b has changed.
func (all erasures) apply(b *logs.Batch) (hasChanged bool, _ error) {
	records, err := decodeRecords[rawChange](b.Records)
	if err != nil {
		return false, fmt.Errorf("decode offset %d: %w", b.Offset, err)
	}
	for i := range records {
		r := &records[i]
		if len(r.Value.State) > 0 && b.Offset+uint64(i) < all[erasureName(r.Key)] {
			r.Value = rawChange{Stamp: r.Value.Stamp, Omitted: true}
			hasChanged = true
		}
	}
	if hasChanged {
		b.Records, _ = actor.CBOR.Marshal(records) // cannot fail
	}
	return hasChanged, nil
}
