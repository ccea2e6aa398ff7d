package member

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"chainmail/engine/protocol"
	"chainmail/engine/wire"
	"chainmail/transport"
)

// sender sends the messages of this member's engine to other members over the transport.
type sender struct {
	*clusterView
	delays  delayMeter
	early   earlyAnswers
	lastAsk atomic.Int64 // engine time when the last call arrived from another member or a client
}

// dropMessage logs that a message from another member was dropped, and closes its connection. A
// message of an unknown kind may come from a newer version, so it is treated more leniently: see
// transport.Transport.Skipped.
func (c *sender) dropMessage(from transport.Peer, err error) {
	c.Logger.Warn("dropped a message", "peer", from.Member, "error", err)
	if errors.Is(err, wire.ErrUnknownKind) {
		c.Transport.Skipped(from)
	} else {
		c.Transport.Reject(from)
	}
}

var laneOf = [...]transport.Lane{wire.Messages: transport.Messages, wire.Replication: transport.Replication, wire.Bulk: transport.Bulk}

// Send sends the engine's messages to another member in one frame, or one by one if that is too
// big. They must have the same recipient and transport lane. The argument alone is a hint that no
// other frame is about to follow, so this one may be written at once.
func (c *sender) Send(ms []protocol.Message, now protocol.Time, alone bool) {
	o := outgoing.Get().(*envelope)
	o.ms = ms
	o.now = now
	err := c.Transport.SendFunc(ms[0].To, laneOf[wire.LaneOf(ms[0].Body.Kind())], frameKind, alone, o.add)
	o.ms = nil
	outgoing.Put(o)
	switch {
	case err == nil:
	case len(ms) > 1 && (errors.Is(err, transport.ErrTooBig) || errors.Is(err, transport.ErrBusy)):
		for i := range ms {
			c.Send(ms[i:i+1], now, false)
		}
	default:
		for _, m := range ms {
			c.handleSendError(m, now, err)
		}
	}
}

// handleSendError handles a message that the transport refused with err. A call has not run, so the local
// engine gets a redirect as its answer and routes it again. An answer to a new member whose
// address is not known yet is queued until it is. A call that is too big is rejected, and an
// answer that is too big is replaced by an error. Other messages are dropped.
func (c *sender) handleSendError(m protocol.Message, now protocol.Time, err error) {
	if errors.Is(err, transport.ErrTooBig) {
		// The limits in package protocol should rule this out. Sending it again will fail too.
		c.Logger.Error("a message is too large to send; report this as a bug", "peer", m.To, "version", m.Version,
			"error", fmt.Errorf("%T: %w", m.Body, err))
	}
	switch b := m.Body.(type) {
	case *protocol.Ask:
		// ID 0 marks a one-way message, for which no caller waits.
		if b.ID != 0 && c.isOpen() {
			r := protocol.Result{Code: protocol.CodeRedirect, Text: err.Error()}
			if errors.Is(err, transport.ErrTooBig) { // no other member would accept it either
				r.Code = protocol.CodeRejected
			}
			c.Engine.Deliver([]protocol.Message{{From: m.To, To: c.ID, Shard: m.Shard, Body: &protocol.Answer{ID: b.ID, Result: r}}}, true)
		}
	case *protocol.Answer:
		switch {
		case errors.Is(err, transport.ErrTooBig):
			// The call may have run, so the caller must not be told that it was rejected.
			m.Body = &protocol.Answer{ID: b.ID, Result: protocol.Result{Code: protocol.CodeApp, AppCode: protocol.AppUnknown,
				Version: b.Result.Version, Text: "the answer cannot be sent: " + err.Error()}}
			c.Send([]protocol.Message{m}, now, false)
		case errors.Is(err, transport.ErrBusy) && len(b.Result.Body) > 0:
			// Without its body the answer may fit, and the caller need not wait for its deadline.
			// HasSideEffects keeps the caller from concluding that the call has not run.
			m.Body = &protocol.Answer{ID: b.ID, Result: protocol.Result{Code: protocol.CodeOverloaded, HasSideEffects: true,
				Version: b.Result.Version, Text: "the answer was dropped; ask for less at a time: " + err.Error()}}
			c.Send([]protocol.Message{m}, now, false)
		case errors.Is(err, transport.ErrUnknownMember):
			c.early.put(m)
			c.sendEarly() // the address may have become known in the meantime
		}
	}
}

// frameKind is the kind of the frames that carry the engine's messages.
const frameKind = 1

// envelope holds the messages of one outgoing frame, and the callback that encodes them. Envelopes
// are pooled, because allocating a closure for each frame would cost more than the rest of sending
// it.
type envelope struct {
	ms  []protocol.Message
	now protocol.Time
	add func(dst []byte) []byte
}

var outgoing = sync.Pool{New: func() any {
	o := &envelope{}
	o.add = func(dst []byte) []byte { return wire.Append(dst, o.ms, o.now) }
	return o
}}

func (c *sender) sendEarly() {
	addresses := *c.addresses.Load()
	for _, m := range c.early.take(func(id string) bool { return addresses[id] != "" }) {
		c.Send([]protocol.Message{m}, c.Engine.Now(), false)
	}
}

// earlyAnswers queues answers to new members whose addresses this member does not know yet.
type earlyAnswers struct {
	mu   sync.Mutex
	list []earlyAnswer
}

type earlyAnswer struct {
	protocol.Message
	at time.Time
}

// maxEarlyAnswers is the maximum number of answers that are queued for new members whose addresses
// are not known yet. Beyond it, the oldest are dropped.
const maxEarlyAnswers = 1024

func (e *earlyAnswers) put(m protocol.Message) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.list = append(e.list, earlyAnswer{m, time.Now()})
	if d := len(e.list) - maxEarlyAnswers; d > 0 {
		e.list = slices.Delete(e.list, 0, d)
	}
}

// take removes and returns the queued answers that can be sent now, because the given function
// reports that their recipient's address is known.
func (e *earlyAnswers) take(listed func(id string) bool) (out []protocol.Message) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.list = slices.DeleteFunc(e.list, func(m earlyAnswer) bool {
		if !listed(m.To) {
			return false
		}
		out = append(out, m.Message)
		return true
	})
	return out
}

// expire drops the answers that have waited for removedMemberTTL. Their recipient is not new, but has left.
func (e *earlyAnswers) expire() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.list = slices.DeleteFunc(e.list, func(m earlyAnswer) bool { return time.Since(m.at) >= removedMemberTTL })
}
