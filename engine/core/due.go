package core

import (
	"slices"

	"chainmail/engine/protocol"
)

const (
	// dueInterval is the longest pause between two scans of the index ByDueTime.
	dueInterval = 500 * ms
	// An activation gets a timer if it is due within dueHorizon, because the next scan could be too late.
	dueHorizon = 2 * dueInterval
	// dueAgain is the interval at which DueMethod is repeated while DuePage is not written.
	dueAgain = 5000 * ms
)

func changesDueTime(changes []protocol.Change) bool {
	return slices.ContainsFunc(changes, func(ch protocol.Change) bool { return ch.Name == protocol.DuePage })
}

// isDueSoon reports whether a time of a DuePage may come before the next scan. 0 stands for no time.
func (e *env) isDueSoon(due uint64) bool { return due != 0 && due <= e.wallTime()+uint64(dueHorizon) }

// checkDue queues a wake-up message for an activation whose wake-up time (see DuePage) has come,
// or sets a timer if that time is near. The caller must call owner.pump afterwards to run the
// message.
func (m *mailboxes) checkDue(a *activation) {
	due, _ := protocol.DueTime(a.pages)
	now := m.env.wallTime()
	switch {
	case !m.env.isDueSoon(due) || a.state != active || a.ending != "":
		// The time stays in the index, where a later scan finds it.
	case due > now:
		m.env.timers.set(m.env.now+protocol.Time(due-now), timer{kind: timerDue, id: a.id})
	case a.woken == 0 || m.env.now-a.woken >= dueAgain:
		m.addInternal(a, protocol.DueMethod)
	}
}

// wakeIfDue sends a wake-up message to the activation with the given ID if its wake-up time has
// come, or sets a timer if that time is near. It does nothing if the activation has ended.
func (w *sweep) wakeIfDue(id uint64) {
	if a := w.owner.renewed(id); a != nil && a.state == active {
		a.begin(w.env)
		w.owner.mailboxes.checkDue(a)
		w.owner.pump(a)
	}
}

// scanDue continues the scan that wakes the keys whose wake-up time has come. The next scan begins
// when the next key is due.
func (w *sweep) scanDue() {
	now := w.env.wallTime()
	if !w.due.advance(w.copies, protocol.ByDueTime, now, dueInterval, w.startDue) {
		return
	}
	w.copies.scan(protocol.ByDueTime, protocol.Position{At: w.due.to + 1}, now+uint64(dueInterval), func(e *protocol.Entry) bool {
		w.due.again = w.env.now + protocol.Time(max(e.At, now)-now)
		w.env.timers.set(w.due.again, timer{kind: timerDue}) // it wakes no key, but an idle Core would tick late
		return false
	})
}

// startDue wakes a key whose wake-up time has come, and activates it if needed. It reports false
// if the scan must try the key again later.
func (w *sweep) startDue(e *protocol.Entry) bool {
	if a := w.writerOf(e.Key); a != nil {
		w.wakeIfDue(a.id)
		return true
	}
	return !w.canRun(e.Key) || w.start(e.Key, protocol.DueMethod)
}

// scanExpired continues the scan for keys that have expired, and deletes as many as the rate limit
// allows.
func (w *sweep) scanExpired() {
	w.expired.advance(w.copies, protocol.ByExpiry, w.env.wallTime(), dueInterval, func(e *protocol.Entry) bool {
		a := w.writerOf(e.Key)
		isRenewed := a != nil && !w.expiry.hasExpired(a.pages)
		if isRenewed || !w.canRun(e.Key) {
			return w.startDue(e) // needs no token, because it only wakes an existing activation
		}
		// Any delete may need an activation in the end.
		if w.expiry.tokens == 0 || !w.mayStart() {
			return false
		}
		w.expiry.tokens--
		return w.expiry.tryDelete(e.Key) || w.startDue(e)
	})
}
