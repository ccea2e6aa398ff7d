package messages

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
)

// Reminder is the stored form of a reminder: a message that a key has scheduled for itself, once
// or repeatedly. It has a page under due.ReminderPrefix and is not queued, so it can be replaced
// or stopped until it runs. It is retried like any other message.
type Reminder struct {
	Planned    due.Wall
	Every      time.Duration // 0 unless it repeats at an interval
	Cron, Zone string        // "" unless it repeats by a cron expression
	Method     string
	Body       []byte
	attempts   Attempts
}

func (r *Reminder) code(c *coder) {
	dueAt := max(r.Planned, r.attempts.RetryAt)
	fixed(c, &dueAt)
	fixed(c, &r.Planned)
	number(c, &r.Every)
	c.text(&r.Cron, &r.Zone, &r.Method)
	c.bytes(&r.Body)
	r.attempts.code(c)
}

// Change returns the page change that stores the reminder under the given name, replacing any
// other with that name.
func (r *Reminder) Change(name string) protocol.Change {
	return protocol.Change{Name: due.ReminderPrefix + name, Data: encode(r)}
}

// HasBegun reports whether the activation that runs e has begun an attempt to run the reminder.
func (r *Reminder) HasBegun(e *protocol.Execute) bool { return r.attempts.hasBegun(e) }

// IsDue reports whether the reminder has a tick to run, or to retry.
func (r *Reminder) IsDue(now due.Wall) bool {
	return r.Planned != 0 && r.Planned <= now || r.attempts != Attempts{}
}

// WithSuccessor returns r with the reminder that replaces it once its tick has run or failed. If
// next is not planned, r then ends. If next is nil, r goes on by its own schedule.
func (r Reminder) WithSuccessor(next *Reminder) Reminder {
	// The attempts of a reminder need no message ID, and end with the tick. So that field holds the
	// successor, in a format that all cluster versions can store.
	r.attempts.ID = ""
	if next != nil {
		r.attempts.ID = string(encode(next))
	}
	return r
}

// ParseReminder decodes the page of a reminder, and reports whether it is well-formed.
func ParseReminder(data []byte) (r Reminder, ok bool) {
	ok = decode(data, &r)
	return r, ok
}

func (r *Reminder) repeats() bool { return r.Every > 0 || r.Cron != "" }

// message returns the named reminder as a message to its own key, for listings and dead letters.
// Its Error is that of the last attempt.
func (r *Reminder) message(key protocol.Key, name string) Message {
	return Message{At: r.Planned, ID: "reminder:" + name, To: key, Method: r.Method, Body: r.Body, Error: r.attempts.Error}
}

// ParseListed is like Parse for a page of key, but also returns a reminder, as the delayed message
// that the key will get.
func ParseListed(key protocol.Key, page string, data []byte) (Message, Status, error) {
	name, isReminder := strings.CutPrefix(page, due.ReminderPrefix)
	if !isReminder {
		return Parse(page, data)
	}
	r, ok := ParseReminder(data)
	if !ok {
		return Message{}, Delayed, &UndecodableError{page}
	}
	return r.message(key, name), Delayed, nil
}

// Schedule returns the next time of a reminder after now, or 0 if there is none.
type Schedule func(r *Reminder, now due.Wall) due.Wall

// RunDue does the scheduled work of a key that has been woken. It queues the delayed messages that
// are due, or else runs one due reminder. The core wakes the key again if more is due.
func RunDue(e *protocol.Execute, env Env, next Schedule) *protocol.Executed {
	out := NewOutbox(e, env)
	out.releaseDelayed(env.Log)
	if len(out.changes) > 0 {
		return answer(e, nil, out.Take()...)
	}
	isExpired := due.IsExpired(e.State, func() due.Wall { return env.Now })
	first := firstDue(e, env)
	if isExpired {
		// Only the reminders that were planned before the expiry may still see the state.
		first = firstBeforeExpiry(e.State)
	}
	if first == nil {
		return answer(e, nil)
	}
	r, _ := ParseReminder(first.Data) // the search has decoded it before
	name, x, verdict := first.Name[len(due.ReminderPrefix):], (*protocol.Executed)(nil), Final
	if r.attempts.hasBegun(e) {
		env.Stats.lateness.note(r.Planned, env.Now)
		x, verdict = attempt(e, env.Actor, protocol.Request{Key: e.Key, Method: r.Method, Body: slices.Clone(r.Body)}, nil, 0)
		r.takeSuccessor(e, x, first.Name)
	} else if x = r.attempts.begin(e, env.Process, r.Method); x == nil {
		// Commit the attempt before the handler runs, so that a crash is counted. The reminder stays
		// due, so the core wakes the key again.
		return answer(e, nil, r.Change(name))
	}
	again := r.attempts.end(x, verdict, env.Now)
	if isExpired && r.attempts.Retries >= MaxAttempts { // more retries would block all calls of the key
		again = false
	}
	env.Stats.noteAttempt(x.AppCode, again)
	if !again {
		if x.AppCode != 0 {
			out.keepFailedReminder(name, &r, x.Text)
		}
		out.advanceReminder(name, &r, next)
	}
	if again && e.Check([]protocol.Change{r.Change(name)}).Code != protocol.CodeOK { // the key or a disk is full
		// Without the text, the page does not grow, so the attempt can still be recorded.
		r.attempts.Error = ""
	}
	if r.Planned == 0 {
		out.remove(first.Name)
	} else {
		out.put(first.Name, &r)
	}
	x.Changes = append(out.Take(), x.Changes...) // the handler may have replaced the reminder
	return x
}

// takeSuccessor handles an attempt x that has changed only the successor of the running reminder. It
// moves that change from x to r. Otherwise it would overwrite the result of the attempt.
func (r *Reminder) takeSuccessor(e *protocol.Execute, x *protocol.Executed, page string) {
	isOwn := func(ch protocol.Change) bool { return ch.Name == page }
	var last []byte
	for _, ch := range x.Changes {
		if isOwn(ch) {
			last = ch.Data
		}
	}
	if changed, ok := ParseReminder(last); ok && changed.HasBegun(e) {
		*r = changed
		x.Changes = slices.DeleteFunc(x.Changes, isOwn)
	}
}

// advanceReminder changes r, whose tick has run or failed, to the reminder for the next one. It is
// not planned if there is none.
func (o *Outbox) advanceReminder(name string, r *Reminder, next Schedule) {
	if successor, ok := ParseReminder([]byte(r.attempts.ID)); ok {
		*r = successor
		return
	}
	r.Planned = next(r, o.now)
	r.attempts = Attempts{}
	if r.Planned == 0 && r.Cron != "" { // for example, only the member that set it knows the zone
		why := fmt.Sprintf("the schedule %q has no next time in the zone %q; set it again", r.Cron, r.Zone)
		o.keepFailedReminder(name, r, why)
	}
}

// DelaysExpiry reports whether an expired key has a reminder that was due by the time of its
// expiry. The runner must then call RunDue before it deletes the key, and let no other message see
// it.
func DelaysExpiry(state protocol.Pages) bool { return firstBeforeExpiry(state) != nil }

// Expire is like due.Expire, but keeps the reminders that will now never run as dead letters.
// Remind cannot refuse them, because later writes may move the expiry. Reminders that repeat, and
// those of internal methods, are meant to end with their key.
func Expire(e *protocol.Execute, env Env) *protocol.Executed {
	out := NewOutbox(e, env)
	for p := range e.State.Under(due.ReminderPrefix, "") {
		r, ok := ParseReminder(p.Data)
		if !ok {
			env.Log.Undecodable(e.Key)
		}
		if ok && !r.repeats() && !protocol.IsInternal(r.Method) {
			name := p.Name[len(due.ReminderPrefix):]
			out.keepFailedReminder(name, &r, "its key has expired before it was due")
		}
	}
	x := due.Expire(e)
	changes := slices.Concat(x.Changes, out.Take())
	if e.Check(changes).Code == protocol.CodeOK { // otherwise a full key could never expire
		x.Changes = changes
	}
	return x
}

// firstDue returns the page of the reminder that has been due for the longest time, or nil. It logs
// and skips a reminder that cannot be decoded, which would block all others.
func firstDue(e *protocol.Execute, env Env) (first *protocol.Page) {
	for p := range e.State.Under(due.ReminderPrefix, "") {
		if at := due.WallIn(p.Data); at > env.Now || first != nil && at >= due.WallIn(first.Data) {
			continue
		}
		if _, ok := ParseReminder(p.Data); ok {
			first = p
		} else {
			env.Log.Undecodable(e.Key)
		}
	}
	return first
}

// firstBeforeExpiry returns the page of the earliest reminder that is planned no later than the
// key's expiry, or nil. It ignores the pauses between attempts, because callers wait for the key.
func firstBeforeExpiry(state protocol.Pages) (first *protocol.Page) {
	before := due.ExpiryOf(state).At + 1
	for p := range state.Under(due.ReminderPrefix, "") {
		if r, ok := ParseReminder(p.Data); ok && r.Planned < before {
			first = p
			before = r.Planned
		}
	}
	return first
}

// keepFailedReminder stores the message of a reminder as a dead letter. Failed ticks with the same
// message share one, as missed ticks share one run. Any other dead letter of that name stays.
func (o *Outbox) keepFailedReminder(name string, r *Reminder, why string) {
	m := r.message(o.e.Key, name)
	var old Message
	switch data, exists := o.e.State.Data(protocol.DeadLetterPrefix + m.ID); {
	case !exists:
	case !r.repeats():
		m.ID += ":" + hash(o.e.Next.String()) // stamps are never issued twice
	case !decode(data, &old) || old.Method != m.Method || !bytes.Equal(old.Body, m.Body):
		m.ID += ":" + hash(m.Method, string(m.Body))
	}
	o.keepDeadLetter(m, why)
}
