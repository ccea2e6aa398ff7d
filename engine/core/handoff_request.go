package core

import "chainmail/engine/protocol"

// A background request is a pull of ranges, a Fetch, a Compare, an Offer or a poll for tombstones. It
// may wait for seconds in the queues of a busy member, and a repeat would only make those longer. So
// it is repeated only if it is known to be lost, and given up only if that member answers nothing at all.
//
// To detect a loss, the sender follows it with a LossCheck, like the tail loss probe of TCP (RFC 8985).
// Both take the same queues there and back, in order. If the answer to the check arrives first, the
// request or its answer was lost, whether to a broken connection, a full queue or a restart.

const (
	// lossCheckInterval is the age at which a request is followed by a LossCheck, and the pause
	// between two checks. A lost Offer must be repeated well within Config.PurgeAfter.
	lossCheckInterval = 250 * ms
	// stallTimeout is how long a silent member may hold up the requests to others. Usually the failure
	// detector reports it much sooner.
	stallTimeout = 10000 * ms
	// unreachableTimeout replaces it if the member is reported as unreachable. That report may be wrong
	// for long, so there must be time for a LossCheck. Its answer makes the next request wait longer.
	unreachableTimeout = 4 * lossCheckInterval
)

// request is a background request to one member. It is open from beginRequest until it is answered or
// lost. The zero value is closed.
type request struct {
	to   string
	seq  uint64 // 0: closed
	sent protocol.Time
}

func (r *request) isOpen() bool { return r.seq != 0 }

// accept closes the request if seq is that of its answer, and reports whether it is.
func (r *request) accept(seq uint64) bool {
	if r.seq != seq || seq == 0 {
		return false
	}
	r.seq = 0
	return true
}

// lossChecks has the state of the LossChecks to one member.
type lossChecks struct {
	seq          uint64 // of the last one
	sentAt       protocol.Time
	answeredAt   protocol.Time
	settledBelow uint64 // all requests with a lower number have been answered, or are lost
}

// beginRequest opens r for a new request to a member, and returns its number.
func (c *cluster) beginRequest(r *request, to string) uint64 {
	*r = request{to: to, seq: c.env.nextOp(), sent: c.env.now}
	return r.seq
}

// checkForLoss closes r if it is lost, and sends a LossCheck if one is due. It reports whether r is
// still open. Call it in each tick in which the answer is still needed.
func (c *cluster) checkForLoss(r *request) bool {
	if !r.isOpen() {
		return false
	}
	checks := &c.peer(r.to).lossChecks
	if r.seq < checks.settledBelow || c.isDown(r.to) {
		r.seq = 0
		return false
	}
	if c.env.now-max(r.sent, checks.sentAt) >= lossCheckInterval {
		checks.seq = c.env.nextOp()
		checks.sentAt = c.env.now
		c.send(r.to, &protocol.LossCheck{Seq: checks.seq})
	}
	return true
}

// lossChecked handles the answer to a LossCheck.
func (c *cluster) lossChecked(from string, b *protocol.LossChecked) {
	checks := &c.peer(from).lossChecks
	if b.Before > checks.seq {
		return // it is for an earlier process of this member, which had other numbers
	}
	checks.settledBelow = max(checks.settledBelow, b.Before)
	checks.answeredAt = c.env.now
}

// isAwaited reports whether r is open, and its answer is worth waiting for. Otherwise the work should go
// to another member.
func (c *cluster) isAwaited(r *request) bool {
	if !r.isOpen() {
		return false
	}
	heardAt := c.peer(r.to).lossChecks.answeredAt
	if heardAt != 0 && c.env.now-heardAt <= stallTimeout {
		return true
	}
	if !c.links.connected(c.env.cfg.Self, r.to) {
		return c.env.now-r.sent <= unreachableTimeout
	}
	return c.env.now-r.sent <= stallTimeout
}

const (
	minWindowBytes = 4 << 10
	// targetLinkDelay is the queueing delay that a transfer may cause on a link.
	targetLinkDelay = 200 * ms
)

// sendWindow limits the bytes of copies in one message of a transfer. Large messages would fill the queue of
// a slow link, in which the messages of calls wait too. As in LEDBAT (RFC 6817), it follows the delay
// in transit. The round-trip time would include the queues of a busy member, and smaller messages would
// only add to its work. The zero value is the smallest window.
type sendWindow struct{ bytes int }

func (w sendWindow) size() int { return max(w.bytes, minWindowBytes) }

// adapt sets the size of the next message, given the size and the Message.Delay of the last one.
func (w *sendWindow) adapt(bytes int, delay protocol.Time) {
	switch {
	case delay > targetLinkDelay:
		w.bytes = min(w.bytes, bytes) / 2
	case delay < targetLinkDelay/8: // four times as much would still stay below the target
		w.bytes = max(w.bytes, bytes*4)
	case delay < targetLinkDelay/2:
		// A small message does not show that the link can carry large ones.
		w.bytes = max(w.bytes, bytes*3/2)
	}
}
