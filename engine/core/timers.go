package core

// timer names something to look at again at a later time. Its handler recognises and ignores a
// stale timer.
type timer struct {
	kind timerKind
	id   uint64
}

type timerKind uint8

const (
	timerCall   timerKind = iota // a call's deadline: id
	timerRetry                   // a call that waits to be routed again: id
	timerHeld                    // an activation's waiting messages have deadlines: id
	timerParked                  // a parked message has a deadline
	timerRelay                   // a message that was passed on has a deadline: id
	timerAct                     // an activation's operation is sent again: its number
	timerIdle                    // an activation may be idle: id
)

// tickShift makes the wheel's slots about 4 ms wide.
const tickShift = 22

// wheel holds timers in slots of time. Timers of one slot fire in the order in which they were set.
type wheel struct {
	slots map[int64]*queue[timer] // none is empty
	done  int64                   // last slot that has fired
}

func newWheel(now Time) wheel {
	return wheel{slots: map[int64]*queue[timer]{}, done: int64(now) >> tickShift}
}

func (w *wheel) set(at Time, t timer) {
	slot := max(int64(at)>>tickShift+1, w.done+1)
	q := w.slots[slot]
	if q == nil {
		q = new(queue[timer])
		w.slots[slot] = q
	}
	q.push(t)
}

// due reports whether a slot has begun that has not fired.
func (w *wheel) due(now Time) bool { return w.done < int64(now)>>tickShift }

// run fires the timers that are due until their total cost reaches maximum. The next call fires the
// others. fire returns the cost of a timer.
func (w *wheel) run(now Time, maximum int, fire func(timer) int) {
	for w.due(now) && maximum > 0 {
		w.done++
		q := w.slots[w.done]
		for q != nil && q.len() > 0 && maximum > 0 {
			maximum -= fire(q.pop())
		}
		if q != nil && q.len() > 0 {
			w.done--
			return
		}
		delete(w.slots, w.done)
	}
}

// maxTimersPerStep is the most timers that one step fires. Most timers are stale, but each one has to be
// looked up to find that out.
const maxTimersPerStep = 1024

// fireTimers fires the timers that are due. Each effect of a timer costs as much as looking at a
// copy. Hundreds of thousands of timers may be due at the same time. Those that do not fit are left
// to the next step, which Overdue asks for.
func (c *Core) fireTimers() {
	maximum, fired := c.cfg.Sizes.Walk*skipsPerVisit, 0
	c.timers.run(c.now, maximum, func(t timer) int {
		had := len(c.out)
		c.fire(t)
		if fired++; fired == maxTimersPerStep {
			return maximum
		}
		return 1 + skipsPerVisit*(len(c.out)-had)
	})
}

// Overdue reports whether there is work that should not wait for the next tick. The last step may have
// left timers that are due. Or another shard may have ended a pull, so that this one may begin one.
// The caller should let other inputs go first, and then step the Core with Again.
func (c *Core) Overdue() bool {
	r := c.receiver
	return c.corrupt == nil && (c.timers.due(c.now) || r.hasTurn(&r.step) || r.hasTurn(&r.refill))
}

func (c *Core) fire(t timer) {
	switch t.kind {
	case timerCall:
		c.callers.expired(t.id)
	case timerRetry:
		if p := c.callers.calls[t.id]; p != nil && p.waiting {
			c.router.route(p)
		}
	case timerHeld:
		if a := c.owner.renewed(t.id); a != nil {
			c.owner.expireHeld(a)
		}
	case timerParked:
		c.parked.expire()
	case timerRelay:
		c.router.expireRelay(t.id)
	case timerAct:
		if a := c.owner.waitsFor(t.id); a != nil && a.due != 0 && a.due <= c.now {
			a.due = 0
			c.owner.again(a)
		}
	case timerIdle:
		if a := c.owner.renewed(t.id); a != nil {
			c.owner.idle(a)
		}
	}
}
