package core

import "chainmail/engine/protocol"

// timer identifies an object to check at a later time. Timers are never cancelled: the handler
// detects and ignores a stale timer.
type timer struct {
	kind timerKind
	id   uint64
}

type timerKind uint8

const (
	timerCall    timerKind = iota // deadline of a call; id is the Call.ID
	timerRetry                    // route a waiting call again; id is the Call.ID
	timerMailbox                  // deadline of an activation's queued messages; id is the activation's
	timerParked                   // earliest deadline of the parked messages; id is unused
	timerRelay                    // deadline of a forwarded message; id is the relay's op
	timerResend                   // resend an activation's operation; id is the operation number
	timerDue                      // time in the DuePage of an activation; id is the activation's
	timerLinger                   // batch.lingersUntil; id is the activation's
	timerIdle                     // idle timeout of an activation; id is the activation's
)

// tickShift sets the resolution of the timer wheel: each of its time slots is 2^22 ns wide, about
// 4 ms.
const tickShift = 22

// wheel is a timer wheel: it groups timers into fixed-width time slots. The timers of one slot
// fire in the order in which they were set.
type wheel struct {
	slots map[int64]*queue[timer] // none is empty
	done  int64                   // last slot that has fired
}

func newWheel(now protocol.Time) wheel {
	return wheel{slots: map[int64]*queue[timer]{}, done: int64(now) >> tickShift}
}

func (w *wheel) set(at protocol.Time, t timer) {
	slot := max(int64(at)>>tickShift+1, w.done+1)
	q := w.slots[slot]
	if q == nil {
		q = new(queue[timer])
		w.slots[slot] = q
	}
	q.push(t)
}

// due reports whether timers may be due: a time slot of the wheel has begun that has not been
// fired.
func (w *wheel) due(now protocol.Time) bool { return w.done < int64(now)>>tickShift }

// firesBy reports whether a timer is set for the given time, or an earlier one.
func (w *wheel) firesBy(at protocol.Time) bool {
	for slot := w.done + 1; slot <= int64(at)>>tickShift+1; slot++ {
		if w.slots[slot] != nil {
			return true
		}
	}
	return false
}

// run fires the timers that are due until their total cost reaches maximum. The next call fires the
// others. fire returns the cost of a timer.
func (w *wheel) run(now protocol.Time, maximum int, fire func(timer) int) {
	for w.due(now) && maximum > 0 {
		w.done++
		q := w.slots[w.done]
		for q != nil && q.len() > 0 && maximum > 0 {
			maximum -= fire(q.pop())
		}
		if q != nil && q.len() > 0 {
			w.done-- // the budget is used up, so the next call continues with this slot
			return
		}
		delete(w.slots, w.done)
	}
}

// maxTimersPerStep is the maximum number of timers that one Step fires. Most timers are stale, but
// detecting that still costs a lookup.
const maxTimersPerStep = 1024

// fireTimers fires due timers within a work budget, because hundreds of thousands may be due at
// once. Each effect that a timer emits is charged like a visit to one copy. Timers that exceed the
// budget are left for the next Step, and Overdue then reports true.
func (c *Core) fireTimers() {
	maximum := c.env.cfg.Sizes.Walk * lookupsPerVisit
	fired := 0
	c.env.timers.run(c.env.now, maximum, func(t timer) int {
		had := len(c.env.out)
		c.fire(t)
		fired++
		if fired == maxTimersPerStep {
			return maximum // uses up the budget
		}
		return 1 + lookupsPerVisit*(len(c.env.out)-had)
	})
}

// Overdue reports whether the last Step has left due timers unfired, which should not wait for the
// next tick. The caller should handle other pending inputs first, and then step the Core with Again.
func (c *Core) Overdue() bool { return c.env.fatal == nil && c.env.timers.due(c.env.now) }

// fire handles one timer. Timers are never cancelled, so its call or activation may be gone.
func (c *Core) fire(t timer) {
	switch t.kind {
	case timerCall:
		c.callers.expired(t.id)
	case timerRetry:
		if p := c.callers.calls[t.id]; p != nil && p.waiting {
			c.router.route(p)
		}
	case timerMailbox:
		if a := c.owner.renewed(t.id); a != nil {
			c.owner.expireHeld(a)
		}
	case timerParked:
		c.parked.expire()
	case timerRelay:
		c.router.expireRelay(t.id)
	case timerResend:
		c.owner.retryOperation(t.id)
	case timerDue:
		c.sweep.wakeIfDue(t.id)
	case timerLinger:
		// The batch has waited in vain for another write, and must now commit without it.
		if a := c.owner.renewed(t.id); a != nil && !a.batch.empty() {
			c.owner.pump(a)
		}
	case timerIdle:
		if a := c.owner.renewed(t.id); a != nil {
			c.owner.endIfIdle(a)
		}
	}
}
