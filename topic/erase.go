package topic

import (
	"context"
	"maps"

	"chainmail/actor"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/host"
	"chainmail/internal/actors/logs"
	"chainmail/internal/actors/messages"
	"chainmail/internal/binenc"
)

// When a key is erased, its events in a change feed lose their states. The partition rewrites its tail at once.
// Its segments follow in a sweep, as package logs describes it. One sweep is under way while state.Erasures is not
// empty. If its message gets lost, the partition's reminder starts another.

// maxErasures bounds state.Erasures to 1 MiB, and the messages of a sweep to half of that. It should be rarely
// reached: the keys that are refused try again like any message, which slows down the sweep that they wait for.
const maxErasures = 16 << 10

func (d *definition) defineErasure() {
	d.internal(host.EraseEventsMethod, (*partition).erase)
	d.internal(logs.TopicRedactedMethod, (*partition).onRedacted)
	isErasing := d.typ.DefineInternal(host.IsErasingMethod, nil)
	isErasing.ReadOnly = true
	isErasing.Handle = func(_ context.Context, s any, key []byte) ([]byte, error) {
		return binenc.AppendBool(nil, s.(*state).Erasures.Has(logs.ErasureName(string(key)))), nil
	}
}

// erase begins to erase the events that a key has so far.
func (p *partition) erase(key []byte) error {
	name, pending := logs.ErasureName(string(key)), p.Erasures.Len()
	lacksRoom := pending > 0 && p.turn.FreeBytes() < reserveBytes/2 // a state above its limit would fail the message
	if pending >= maxErasures || lacksRoom {
		return protocol.Errorf(protocol.AppOverloaded, "%d erasures wait for the segments of the partition", pending)
	}
	all := logs.Erasures{name: p.Head.Next}
	// To decode the whole tail for each erasure would limit a partition to 500 of them a second.
	for _, n := range host.ElementsWith(&p.Tail, key) {
		b, _ := p.Tail.At(n)
		switch hasChanged, err := all.Apply(&b); {
		case err != nil:
			return err
		case hasChanged:
			p.log.ReplaceInTail(n, b)
		}
	}
	p.Head.Redactions++
	if first, next := p.log.SegmentNumbers(); first == next {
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
// which removes the messages. No erasure in the partition would ever end.
func (p *partition) restartLostSweep() {
	if p.Erasures.Len() > 0 && !p.turn.HasQueued(logs.TopicRedactMethod, logs.TopicRedactedMethod) {
		p.startSweep()
	}
}

// startSweep sends all pending erasures to the newest segment.
func (p *partition) startSweep() {
	first, next := p.log.SegmentNumbers()
	if first == next { // the retention has deleted them during the last sweep
		p.Erasures.Clear()
		return
	}
	body, _ := actor.CBOR.Marshal(maps.Collect(p.Erasures.All())) // cannot fail
	p.postSweep(next-1, body, 0)
}

func (p *partition) postSweep(segment uint64, body []byte, at due.Wall) {
	p.turn.Post(messages.Message{To: p.segmentKey(segment), Method: logs.TopicRedactMethod, Body: body, At: at,
		ReplyTo: logs.TopicRedactedMethod, OnFailure: logs.TopicRedactedMethod})
}

// onRedacted continues a sweep after a segment's reply.
func (p *partition) onRedacted(body []byte) error {
	m := p.turn.Received()
	_, n := logs.ParseSegmentName(m.Origin.Name)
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
	var done logs.Erasures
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
