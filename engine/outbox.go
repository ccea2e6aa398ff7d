package engine

import (
	"time"

	"chainmail/engine/core"
	"chainmail/engine/wire"
)

// outbox gathers messages to members, so that those for one member travel in one frame. Each
// frame costs a header, a checksum, a few locks and often a system call, which together take longer
// than most messages. The messages of a lane leave in the order in which they were added.
type outbox struct {
	e       *Engine
	parcels []parcel
	since   core.Time // when the first of the gathered messages was added
}

// parcel has messages that may share a frame.
type parcel struct {
	to       string
	lane     wire.Lane
	messages []core.Message
	size     int // bytes of their data
}

const (
	// A parcel is sent as soon as it has wire.MaxFrameMessages messages, or parcelBytes of data. Larger
	// messages travel alone.
	parcelBytes = 64 << 10
	// maxBatchDelay is how long messages are gathered, if a turn takes that long. The members that
	// wait for them could work meanwhile. A step that has begun may take longer.
	maxBatchDelay = 2 * time.Millisecond
)

// add gathers a message, or sends it if it cannot wait.
func (o *outbox) add(m *core.Message) {
	if len(o.parcels) == 0 {
		o.since = o.e.Now()
	}
	kind := m.Body.Kind()
	p := o.parcel(m.To, wire.LaneOf(kind))
	size := dataOf(m.Body)
	together := wire.Together(kind)
	if n := len(p.messages); n > 0 && (!together || p.size+size > parcelBytes || p.messages[0].Version != m.Version) {
		o.send(p, false)
	}
	p.messages = append(p.messages, *m)
	p.size += size
	if !together || p.size >= parcelBytes || len(p.messages) >= wire.MaxFrameMessages {
		o.send(p, false)
	}
}

// parcel returns the parcel for a member and lane. The memory of earlier parcels is used again.
func (o *outbox) parcel(to string, lane wire.Lane) *parcel {
	for i := range o.parcels {
		if p := &o.parcels[i]; p.lane == lane && p.to == to {
			return p
		}
	}
	n := len(o.parcels)
	if n < cap(o.parcels) {
		o.parcels = o.parcels[:n+1]
	} else {
		o.parcels = append(o.parcels, parcel{})
	}
	p := &o.parcels[n]
	p.to, p.lane = to, lane
	return p
}

// flush sends everything. alone reports that no other message is about to follow.
func (o *outbox) flush(alone bool) {
	for i := range o.parcels {
		if p := &o.parcels[i]; len(p.messages) > 0 {
			o.send(p, alone)
		}
	}
	o.parcels = o.parcels[:0]
}

// late reports whether messages have been gathered for maxBatchDelay.
func (o *outbox) late(now core.Time) bool {
	return len(o.parcels) > 0 && time.Duration(now-o.since) > maxBatchDelay
}

func (o *outbox) send(p *parcel, alone bool) {
	now := o.e.Now()
	sent := max(now, 1) // 0 marks a message that no engine has sent
	for i := range p.messages {
		p.messages[i].Sent = sent
	}
	if p.to == o.e.cfg.Core.Self {
		o.e.giveAll(p.messages)
	} else {
		o.e.cfg.Send(p.messages, now, alone)
	}
	clear(p.messages)
	p.messages, p.size = p.messages[:0], 0
}
