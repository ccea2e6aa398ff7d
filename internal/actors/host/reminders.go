package host

import (
	"bytes"
	"context"
	"fmt"
	"reflect"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/actors/messages"
)

// SetReminder sets a reminder that calls m on the running actor at the given time, and then
// repeatedly if the interval every is not 0. message points to the method's argument. See
// actor.Remind.
func (m *Method) SetReminder(ctx context.Context, name string, at time.Time, every time.Duration, message any) error {
	switch {
	case every < 0:
		return fmt.Errorf("reminder %q for %s: the interval %s is negative", name, m.Name, every)
	case !time.Unix(0, at.UnixNano()).Equal(at):
		return fmt.Errorf("reminder %q for %s: %s is not between 1678 and 2262", name, m.Name, at)
	}
	t, body, err := m.prepareTimer(ctx, message)
	if err != nil {
		return err
	}
	return t.setReminder(m, name,
		messages.Reminder{Planned: due.WallOf(at), Every: every, Method: m.Name, Body: body})
}

// SetCron sets a reminder that calls m on the running actor whenever a cron expression matches.
// message points to the method's argument. See actor.Cron.
func (m *Method) SetCron(ctx context.Context, name, expression, zone string, message any) error {
	t, body, err := m.prepareTimer(ctx, message)
	if err != nil {
		return err
	}
	next, err := NextTick(expression, zone, t.i.h.Now().Time())
	if err != nil {
		return protocol.Errorf(protocol.AppInvalid, "cron %q of %s: %v", name, t.i.key, err)
	}
	return t.setReminder(m, name,
		messages.Reminder{Planned: due.WallOf(next), Cron: expression, Zone: zone, Method: m.Name, Body: body})
}

func (t *Turn) setReminder(m *Method, name string, r messages.Reminder) error {
	t.mu.Lock()
	isDeleted := t.deleted
	t.mu.Unlock()
	if isDeleted {
		return fmt.Errorf("reminder %q of %s would never run, because the handler has called Delete; "+
			"use Send with Delay", name, t.i.key)
	}
	now := t.i.h.Now()
	return t.mutate(fmt.Sprintf("reminder %q", name), t.onSuccess(func() []protocol.Change {
		next := t.replacement(m, name, r, now)
		if reflect.DeepEqual(next, t.reminder(name)) {
			return nil
		}
		t.noteReminder(name, next)
		return []protocol.Change{next.Change(name)}
	}))
}

// replacement returns the reminder to store when the actor has set r, whose method is m, at the time now.
func (t *Turn) replacement(m *Method, name string, r messages.Reminder, now due.Wall) messages.Reminder {
	// Before the handler is called, only OnActivate has run. The program does not choose when that
	// happens, so it must not postpone a tick, nor cost one or its retries.
	isOnActivate := !t.called
	old := t.reminder(name)
	isSameCron := r.Cron != "" && r.Cron == old.Cron && r.Zone == old.Zone
	isSameInterval := isOnActivate && r.Every == old.Every && beginsAfterOneInterval(&r, now)
	// Keep the stored reminder, with the count of its attempts. Replace it only if it is planned
	// after the next tick, which a wrong clock causes.
	if (isSameCron || isSameInterval) && old.Planned <= r.Planned && m.hasSameMessage(&r, &old) {
		oldHeader, _ := codec.CutAnnotation(old.Body)
		if header, _ := codec.CutAnnotation(r.Body); !bytes.Equal(header, oldHeader) { // such as another zone
			old.Body = r.Body
		}
		return old.WithSuccessor(nil)
	}
	if stored := t.storedReminder(name); isOnActivate && stored.IsDue(now) {
		if r.Planned <= now && m.hasSameMessage(&r, &stored) { // r begins with the tick that is due already
			r.Planned = nextTime(&r, now)
		}
		return stored.WithSuccessor(&r)
	}
	// The new schedule continues where the old one is, so that it skips no tick that is overdue.
	// If this turn runs that tick, it would run twice.
	isRunning := hostMethodOf(t.e.Method).mayBeReminder && old.HasBegun(t.e)
	if r.Cron != "" && old.Cron != "" && !isRunning {
		if first, err := NextTick(r.Cron, r.Zone, old.Planned.Time().Add(-time.Nanosecond)); err == nil {
			r.Planned = min(r.Planned, due.WallOf(first))
		}
	}
	return r
}

// beginsAfterOneInterval reports whether r repeats, and its time was computed as the present plus its
// interval. Such a reminder asks for a period, and not for certain times.
func beginsAfterOneInterval(r *messages.Reminder, now due.Wall) bool {
	tolerance := min(time.Second, r.Every/2) // the actor has read the clock a little earlier
	return r.Planned.Time().Sub(now.Add(r.Every).Time()).Abs() < tolerance
}

// hasSameMessage reports whether old sends the same message as r, a new reminder for m. Another
// version of the program may have encoded it differently.
func (m *Method) hasSameMessage(r, old *messages.Reminder) bool {
	return r.Method == old.Method && m.IsSameMessage(r.Body, old.Body)
}

// reminder returns the named reminder after the changes of this turn, or the zero value.
func (t *Turn) reminder(name string) messages.Reminder {
	if r, isChanged := t.changedReminders[name]; isChanged {
		return r
	}
	return t.storedReminder(name)
}

// storedReminder returns the named reminder before this turn, or the zero value.
func (t *Turn) storedReminder(name string) messages.Reminder {
	data, _ := t.e.State.Data(due.ReminderPrefix + name)
	if r, ok := messages.ParseReminder(data); ok {
		return r
	}
	return messages.Reminder{}
}

func (t *Turn) noteReminder(name string, r messages.Reminder) {
	if t.changedReminders == nil {
		t.changedReminders = map[string]messages.Reminder{}
	}
	t.changedReminders[name] = r
}

// StopReminder removes the running actor's reminder with the given name, if the handler succeeds.
func StopReminder(ctx context.Context, name string) {
	t := Current(ctx)
	if t == nil {
		return
	}
	page := due.ReminderPrefix + name
	t.mutateOrReport(fmt.Sprintf("StopReminder %q", name), t.onSuccess(func() []protocol.Change {
		_, isChanged := t.changedReminders[name]
		if _, isStored := t.e.State.Data(page); !isStored && !isChanged {
			return nil
		}
		t.noteReminder(name, messages.Reminder{})
		return []protocol.Change{{Name: page, Delete: true}}
	}))
}

// PlannedTime returns the time for which the named reminder was planned, if the turn runs a
// reminder. Otherwise it returns the current time.
func (t *Turn) PlannedTime(name string) time.Time {
	data, _ := t.e.State.Data(due.ReminderPrefix + name)
	if r, ok := messages.ParseReminder(data); ok && hostMethodOf(t.e.Method).mayBeReminder {
		return r.Planned.Time()
	}
	return t.Now()
}

// nextTime returns when a reminder fires next, or 0 if it does not repeat. It counts from the
// planned time, so that reminders do not drift, and skips the times that were missed.
func nextTime(r *messages.Reminder, now due.Wall) due.Wall {
	now = max(now, r.Planned)
	if r.Every > 0 {
		return now.Add(r.Every - time.Duration(now-r.Planned)%r.Every)
	}
	if r.Cron != "" {
		if next, err := NextTick(r.Cron, r.Zone, now.Time()); err == nil {
			return due.WallOf(next)
		}
	}
	return 0
}

// ExpireAt makes the key expire at the given time, if the handler succeeds. With the zero time,
// the type's TTL applies again.
func (t *Turn) ExpireAt(at time.Time) {
	t.mutateOrReport("ExpireAt", t.onSuccess(func() []protocol.Change {
		x := due.Expiry{At: due.WallOf(at), IsFixed: true}
		if at.IsZero() {
			x = due.Expiry{}
			if t.i.d.TTL > 0 {
				x.At = t.i.h.Now().Add(t.i.d.TTL)
			}
		}
		t.changedExpiry = true
		return []protocol.Change{x.Change()}
	}))
}

// renewExpiry restarts the key's TTL after a write, unless a handler has chosen when the key
// expires.
func (i *instance) renewExpiry(t *Turn, e *protocol.Execute, x *protocol.Executed) {
	isWrite := x.AppCode == 0 && i.d.isWrite(e.Method) || kinds.ChangesState(x.Changes)
	if isWrite && !t.changedExpiry && !due.ExpiryOf(e.State).IsFixed {
		x.Changes = due.RenewExpiry(x.Changes, e.State, i.d.TTL, i.h.Now)
	}
}
