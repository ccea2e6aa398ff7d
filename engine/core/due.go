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
	// expiryPause is the pause between two expired keys that a shard deletes. Such keys are invisible, so that is
	// not urgent. At full speed, the deletes raise the p99 of calls 67 times (row large/expiry/p99).
	expiryPause = 80 * ms
	// Keys that have expired more than maxExpiryDelay ago are deleted without a pause, which bounds their number.
	maxExpiryDelay = 3600 * 1000 * ms
)

func changesDueTime(changes []protocol.Change) bool {
	return slices.ContainsFunc(changes, func(ch protocol.Change) bool { return ch.Name == protocol.DuePage })
}

// checkDue queues a wake-up message for an activation whose wake-up time (see DuePage) has come,
// or sets a timer if that time is near. The caller must call owner.pump afterwards to run the
// message.
func (m *mailboxes) checkDue(a *activation) {
	due, _ := protocol.DueTime(a.pages)
	now := m.env.wallTime()
	isNear := due != 0 && due <= now+uint64(dueHorizon)
	switch {
	case !isNear || a.state != active || a.ending != "":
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
	return w.drained || !w.canRun(e.Key) || w.start(e.Key, protocol.DueMethod)
}

// scanExpired continues the scan for keys that have expired, and wakes them at a limited rate so
// that they are deleted.
func (w *sweep) scanExpired() {
	now := w.env.wallTime()
	w.expired.advance(w.copies, protocol.ByExpiry, now, dueInterval, func(e *protocol.Entry) bool {
		// The pause limits only the activations that this member starts in order to delete keys.
		isOverdue := e.At+uint64(maxExpiryDelay) < now
		if isOverdue || w.writerOf(e.Key) != nil || !w.canRun(e.Key) {
			return w.startDue(e)
		}
		if w.env.now < w.nextExpiry {
			return false
		}
		w.nextExpiry = w.env.now + expiryPause
		return w.startDue(e)
	})
}
