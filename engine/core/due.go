package core

import (
	"encoding/binary"
	"slices"
)

// A key that waits for a time needs no activation and no memory. The runner keeps the earliest such
// time in DuePage, and the store indexes it. The sweep activates the key when that time has come. An
// activation that exists already gets a timer.

// DuePage is the name of the page that holds a key's next wake-up time, at which it is sent
// DueMethod. The time is Unix time in nanoseconds, as 8 bytes in big-endian order. A ninth byte
// means that the key has nothing to do but to expire.
const DuePage = "@due"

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

// DueTime returns the time at which a key must be woken, in Unix nanoseconds, or 0 if there is
// none. onlyExpires reports that the key has nothing to do then but to expire.
func DueTime(pages Pages) (at uint64, onlyExpires bool) {
	if data, _ := pages.Data(DuePage); len(data) >= 8 {
		return binary.BigEndian.Uint64(data), len(data) > 8
	}
	return 0, false
}

func changesDueTime(changes []Change) bool {
	return slices.ContainsFunc(changes, func(ch Change) bool { return ch.Name == DuePage })
}

// checkDue queues a wake-up message for an activation whose wake-up time (see DuePage) has come,
// or sets a timer if that time is near. The caller must call owner.pump afterwards to run the
// message.
func (m *mailboxes) checkDue(a *activation) {
	due, _ := DueTime(a.pages)
	now := m.env.wallTime()
	isNear := due != 0 && due <= now+uint64(dueHorizon)
	switch {
	case !isNear || a.state != active || a.ending != "":
		// The time stays in the index, where a later scan finds it.
	case due > now:
		m.env.timers.set(m.env.now+Time(due-now), timer{kind: timerDue, id: a.id})
	case a.woken == 0 || m.env.now-a.woken >= dueAgain:
		m.addOwn(a, DueMethod)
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
	if !w.due.advance(w.copies, ByDueTime, now, dueInterval, w.startDue) {
		return
	}
	w.copies.scan(ByDueTime, Position{At: w.due.to + 1}, now+uint64(dueInterval), func(e *Entry) bool {
		w.due.again = w.env.now + Time(max(e.At, now)-now)
		return false
	})
}

// startDue wakes a key whose wake-up time has come, and activates it if needed. It reports false
// if the scan must try the key again later.
func (w *sweep) startDue(e *Entry) bool {
	if a := w.owner.activationOf(e.Key); a != nil {
		w.wakeIfDue(a.id)
		return true
	}
	return w.drained || !w.canRun(e.Key) || w.start(e.Key, DueMethod)
}

// scanExpired continues the scan for keys that have expired, and wakes them at a limited rate so
// that they are deleted.
func (w *sweep) scanExpired() {
	now := w.env.wallTime()
	w.expired.advance(w.copies, ByExpiry, now, dueInterval, func(e *Entry) bool {
		// The pause limits only the activations that this member starts in order to delete keys.
		isOverdue := e.At+uint64(maxExpiryDelay) < now
		if isOverdue || w.owner.activationOf(e.Key) != nil || !w.canRun(e.Key) {
			return w.startDue(e)
		}
		if w.env.now < w.nextExpiry {
			return false
		}
		w.nextExpiry = w.env.now + expiryPause
		return w.startDue(e)
	})
}
