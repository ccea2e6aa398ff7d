package core

import "chainmail/engine/protocol"

// A small request to a large key makes several copies of its state: for the handler, the answer and
// the replicas. The limits on queued messages do not see those. So a member counts the bytes of
// large states in flight, and lets further calls of large keys wait at their callers.

const (
	// minCountedBytes is the size from which a state or a round counts. Admission limits smaller
	// ones by their number.
	minCountedBytes = 64 << 10
	// maxCountedAge is how long it counts. By then it probably waits for a slow handler or for a
	// quorum, which must not keep other keys out.
	maxCountedAge = 2000 * ms
)

// inFlight is what one activation charges to the account LargeStates.
type inFlight struct {
	bytes int
	until protocol.Time // 0 once it no longer counts
}

func (x inFlight) counted() int {
	if x.until == 0 {
		return 0
	}
	return x.bytes
}

// inFlightBytes returns the size of what an activation is opening or committing. An open activation
// without a round has none, because a small change of a large state copies little.
func (a *activation) inFlightBytes() int {
	switch {
	case a.round != nil && a.round.full:
		return a.round.batch.bytes + a.pages.Bytes()
	case a.round != nil:
		return a.round.batch.bytes
	case !a.mayRun():
		return a.slot.summary.Bytes
	case a.executing != nil && (a.full || a.isReadOnly()): // the key was cold
		return a.slot.summary.Bytes
	}
	return 0
}

// setInFlight records the bytes that an activation has in flight.
func (o *owner) setInFlight(a *activation, bytes int) {
	if bytes < minCountedBytes {
		bytes = 0
	}
	before := o.inFlight[a.id]
	if bytes == before.bytes {
		return
	}
	o.env.total.LargeStates.Charge(bytes - before.counted())
	if bytes == 0 {
		delete(o.inFlight, a.id)
	} else {
		o.inFlight[a.id] = inFlight{bytes: bytes, until: o.env.now + maxCountedAge}
	}
}

// ageInFlight stops counting the states that have been in flight for maxCountedAge.
func (o *owner) ageInFlight() {
	for id, x := range o.inFlight { // the order does not matter
		if x.until != 0 && x.until <= o.env.now {
			o.env.total.LargeStates.Release(x.counted())
			o.inFlight[id] = inFlight{bytes: x.bytes}
		}
	}
}

// mustWaitForMemory reports whether a message would put another large state in flight, although the
// budget for those is used up.
func (o *owner) mustWaitForMemory(s *slot, h *queuedMessage) bool {
	bytes := s.summary.Bytes
	if !s.loaded {
		bytes = o.copies.cache.coldBytes
	}
	if bytes < minCountedBytes {
		return false
	}
	if s.act != nil && o.inFlight[s.act.id].bytes > 0 {
		return false // it only joins a mailbox
	}
	// The work in flight may wait for the calls of handlers and of the library.
	mayWait := !h.IsFromActor && (!protocol.IsInternal(h.Method) || protocol.MethodOf(h.Method).IsWatch)
	// A reservation of no bytes only compares with the limit, and counts the refusal.
	return mayWait && !o.env.total.LargeStates.ReserveWithin(0, o.env.cfg.Limits.LargeBytes-1)
}
