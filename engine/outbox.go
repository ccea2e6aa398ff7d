package engine

import (
	"time"

	"chainmail/engine/protocol"
	"chainmail/engine/wire"
)

// outbox batches outgoing messages, so that those for the same member share a frame. Each frame
// costs a header, a checksum, a few locks and often a system call, which together cost more than
// most messages do. Messages of one lane are sent in the order in which they were added.
type outbox struct {
	e       *Engine
	batches []messageBatch
	since   protocol.Time // when the oldest buffered message was added
}

// messageBatch holds messages for one member and lane that may share a frame.
type messageBatch struct {
	to       string
	lane     wire.Lane
	messages []protocol.Message
	size     int // bytes of their data
}

const (
	// maxBatchBytes is the payload size at which a batch is sent immediately, as it is at
	// wire.MaxFrameMessages messages. A larger message gets a frame of its own.
	maxBatchBytes = 64 << 10
	// maxBatchDelay limits how long messages are buffered while a worker processes a long batch of
	// inputs, so that their recipients are not left idle. It is checked only between steps.
	maxBatchDelay = 2 * time.Millisecond
)

// The values of the hint "alone"; see flush.
const (
	nothingFollows = true
	moreFollows    = false
)

// add buffers a message. It sends the batch if that is full or the message cannot share a frame.
func (o *outbox) add(m *protocol.Message) {
	if len(o.batches) == 0 {
		o.since = o.e.Now()
	}
	kind := m.Body.Kind()
	p := o.batchFor(m.To, wire.LaneOf(kind))
	bytes := loadOfMessage(m.Body).bytes
	size := bytes[forCalls] + bytes[forPages]
	together := wire.Together(kind)
	// A frame has one header, so its messages must have the same placement version. The earlier
	// messages are sent first, to keep the order of the lane.
	if n := len(p.messages); n > 0 && (!together || p.size+size > maxBatchBytes || p.messages[0].Version != m.Version) {
		o.send(p, moreFollows)
	}
	p.messages = append(p.messages, *m)
	p.size += size
	if !together || p.size >= maxBatchBytes || len(p.messages) >= wire.MaxFrameMessages {
		o.send(p, moreFollows)
	}
}

// batchFor returns the batch for a member and lane. It reuses the buffers of earlier batches.
func (o *outbox) batchFor(to string, lane wire.Lane) *messageBatch {
	for i := range o.batches {
		if p := &o.batches[i]; p.lane == lane && p.to == to {
			return p
		}
	}
	n := len(o.batches)
	if n < cap(o.batches) {
		o.batches = o.batches[:n+1]
	} else {
		o.batches = append(o.batches, messageBatch{})
	}
	p := &o.batches[n]
	p.to = to
	p.lane = lane
	return p
}

// flush sends all buffered messages. The argument alone is a hint that no other message is about
// to follow.
func (o *outbox) flush(alone bool) {
	for i := range o.batches {
		if p := &o.batches[i]; len(p.messages) > 0 {
			o.send(p, alone)
		}
	}
	o.batches = o.batches[:0]
}

// late reports whether the oldest buffered message has waited longer than maxBatchDelay.
func (o *outbox) late(now protocol.Time) bool {
	return len(o.batches) > 0 && time.Duration(now-o.since) > maxBatchDelay
}

func (o *outbox) send(p *messageBatch, alone bool) {
	now := o.e.Now()
	sent := max(now, 1) // 0 marks a message that no engine has sent
	for i := range p.messages {
		p.messages[i].Sent = sent
	}
	if p.to == o.e.cfg.Core.Self {
		o.e.giveAll(p.messages)
	} else {
		o.e.cfg.Cluster.Send(p.messages, now, alone)
	}
	clear(p.messages)
	p.messages = p.messages[:0]
	p.size = 0
}
