package core

import (
	"time"

	"chainmail/engine/protocol"
)

// maxChangeWait is the maximum time for which a message waits for a state change. The deadline
// alone is not enough, because the caller may be gone long before it.
const maxChangeWait = 10 * time.Second

// wait suspends a long poll until the state changes, because its handler found nothing new (see
// Executed.Waits). The replicas have confirmed that its first run saw the latest state. If
// another member takes over the key later, the message is not stuck here for long: its wait times
// out, and its caller sends it again.
func (m *mailboxes) wait(a *activation, x *pendingAnswer) {
	h := x.held
	// Long polls may use only half of the queue capacity; the other half is reserved for other
	// messages. But a single message may always wait, whatever its size, if nothing else is
	// queued. Otherwise its caller would retry forever.
	maxMessages := (m.env.cfg.Limits.Queued + 1) / 2
	maxBytes := max(m.env.cfg.Limits.QueuedBytes/2, h.Size())
	if h.id == 0 {
		return // already answered, because its deadline passed
	}
	if !m.reserve(h, maxMessages, maxBytes) {
		m.callers.answer(h, m.full())
		return
	}
	m.waiting++
	if !h.hasWaited { // later runs may see writes that are not committed
		h.hasWaited = true
		h.waitStamp = x.result.Stamp
	}
	h.until = min(h.until, h.arrived.Add(2*maxChangeWait)) // leaves time to run it once more
	a.waiting = append(a.waiting, h)
	if x.writes || a.stamp != x.result.Stamp {
		// The state has changed since the handler saw it, and no further write may come.
		m.resume(a)
	}
	m.watchDeadline(a, h.waitEnd())
}

// waitEnd returns when a long poll times out: after 7/8 of the time until its deadline, and after
// maxChangeWait at most. "No change" is the usual answer, so it must reach the caller before the
// deadline even on a slow network.
func (h *queuedMessage) waitEnd() protocol.Time {
	return min(h.until-(h.until-h.arrived)/8, h.arrived.Add(maxChangeWait))
}

// resume moves the messages that wait for a change back to the mailbox, so that they run again.
func (m *mailboxes) resume(a *activation) {
	if len(a.waiting) > 0 {
		m.waiting -= len(a.waiting)
		a.mailbox = append(a.mailbox, a.waiting...)
		a.waiting = nil
	}
}

// expireWaiting gives an empty answer to the messages whose wait for a change has timed out.
func (m *mailboxes) expireWaiting(a *activation) {
	keep := a.waiting[:0]
	for _, h := range a.waiting {
		if h.waitEnd() > m.env.now {
			keep = append(keep, h)
			continue
		}
		m.unreserve(h)
		m.waiting--
		m.callers.answer(h, protocol.Result{Stamp: h.waitStamp})
	}
	clear(a.waiting[len(keep):])
	a.waiting = keep
	a.freeWorkIfIdle(m.env)
}
