package host

import (
	"context"
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"chainmail/engine/core"
	"chainmail/internal/binenc"
	"chainmail/internal/calls"
)

// timer sends its actor a message after some time.
type timer struct {
	t   *time.Timer
	due int64 // for a reminder: reminder.At
}

// SetTimer implements actor.After, and actor.Every if every is not 0. message points to the message.
func (m *Method) SetTimer(ctx context.Context, name string, first, every time.Duration, message any) error {
	t, body, err := m.scheduled(ctx, message)
	if err != nil {
		return err
	}
	i, c := t.i, m.Call(t.Key(), append(binenc.Append(nil, m.Name), body...))
	if c.Method, c.Shown = timerMethod, m.Name; c.ReadOnly {
		c.Method = pollMethod
	}
	return t.mutate(fmt.Sprintf("timer %q", name), t.thenTimer(func() {
		i.arm(&i.timers, name, first, func() time.Duration { i.send(c); return every })
	}))
}

// thenTimer is like thenLater, but defers f further, to settleTimers. Timers are not persisted, so
// a change to one could not be rolled back if the write were then rejected.
func (t *Turn) thenTimer(f func()) func() {
	return t.thenLater(func() []core.Change { t.timers = append(t.timers, f); return nil })
}

// settleTimers applies the timer changes that a handler requested. If the engine is going to
// reject the message's changes, it leaves the timers alone and rearms the reminders from the
// previous state.
func (i *instance) settleTimers(t *Turn, e *core.Execute, changes []core.Change) {
	switch {
	case !t.timed:
	case e.Refuses(changes):
		i.armReminders(e.State)
	default:
		for _, change := range t.timers {
			change()
		}
	}
}

// scheduled returns the current turn, whose actor must have the method m, and the encoded message of a
// timer or reminder.
func (m *Method) scheduled(ctx context.Context, message any) (*Turn, []byte, error) {
	t := Current(ctx)
	if t == nil {
		return nil, nil, fmt.Errorf("timer for %s: the context does not belong to a handler", m.Name)
	}
	if t.i.d != m.d {
		return nil, nil, fmt.Errorf("timer of %s: %s is a method of type %s", t.i.key, m.Name, m.d.Name)
	}
	body, err := m.d.Encode(message)
	return t, body, err
}

// StopTimer implements actor.StopTimer.
func StopTimer(ctx context.Context, name string) {
	if t := Current(ctx); t != nil {
		t.must(fmt.Sprintf("StopTimer %q", name), t.thenTimer(func() { disarm(t.i.timers, name) }))
	}
}

// send sends the message of a timer and waits for the answer.
func (i *instance) send(c calls.Call) {
	if err := i.ask(c); err != nil && i.ctx.Err() == nil {
		i.h.log.Warn("timer message failed", "key", i.key.Hashed(), "method", c.Shown, "error", i.redact(err))
	}
}

// timerFired runs the message of a timer.
func (i *instance) timerFired(ctx context.Context, body []byte) ([]byte, error) {
	r := binenc.NewReader(body)
	name := r.Text()
	m := i.d.methods[name]
	if m == nil || m.Handle == nil {
		return nil, core.Errorf(core.AppNoMethod, "a timer of %s needs method %q, which type %s does not have", i.key, name, i.d.Name)
	}
	_, err := m.Handle(ctx, i.st.ptr.Interface(), r.Rest())
	return nil, err
}

// arm sets a timer. fire returns the time until the next run, or 0 to stop. The caller holds mu.
func (i *instance) arm(in *map[string]*timer, name string, d time.Duration, fire func() time.Duration) {
	if *in == nil {
		*in = map[string]*timer{}
	}
	disarm(*in, name)
	t := &timer{}
	(*in)[name] = t
	t.t = time.AfterFunc(max(d, 0), func() { i.fire(*in, name, t, fire) })
}

func disarm(in map[string]*timer, name string) {
	if t := in[name]; t != nil {
		t.t.Stop()
		delete(in, name)
	}
}

func disarmAll(in map[string]*timer) {
	for name := range in {
		disarm(in, name)
	}
}

func (i *instance) fire(in map[string]*timer, name string, t *timer, fire func() time.Duration) {
	if !i.h.begin() {
		return
	}
	defer i.h.wg.Done()
	again := fire()
	i.mu.Lock()
	defer i.mu.Unlock()
	switch {
	case in[name] != t || i.ended:
	case again > 0:
		t.t.Reset(again)
	default:
		delete(in, name)
	}
}

// begin adds a goroutine that the engine did not start to h.wg. It returns false, and adds
// nothing, if the Host is closed.
func (h *Host) begin() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed {
		return false
	}
	h.wg.Add(1)
	return true
}

const remindPrefix = "@remind/"

// reminder is the content of a reminder's page: a message, and when to send it.
type reminder struct {
	At     int64 // Unix time in nanoseconds
	Every  time.Duration
	Method string
	Body   []byte
}

// SetReminder implements actor.Remind. message points to the message.
func (m *Method) SetReminder(ctx context.Context, name string, at time.Time, every time.Duration, message any) error {
	switch {
	case every < 0:
		return fmt.Errorf("reminder %q for %s: the interval %s is negative", name, m.Name, every)
	case !time.Unix(0, at.UnixNano()).Equal(at):
		return fmt.Errorf("reminder %q for %s: %s is not between 1678 and 2262", name, m.Name, at)
	}
	t, body, err := m.scheduled(ctx, message)
	if err != nil {
		return err
	}
	return t.mutate(fmt.Sprintf("reminder %q", name), t.thenLater(func() []core.Change {
		return t.i.setReminder(name, reminder{at.UnixNano(), every, m.Name, body})
	}))
}

// StopReminder implements actor.StopReminder.
func StopReminder(ctx context.Context, name string) {
	if t := Current(ctx); t != nil {
		t.must(fmt.Sprintf("StopReminder %q", name), t.thenLater(func() []core.Change { return t.i.dropReminder(name) }))
	}
}

func (i *instance) setReminder(name string, r reminder) []core.Change {
	i.armReminder(name, r, time.Time{})
	return []core.Change{{Name: remindPrefix + name, Data: calls.Pack(&r)}}
}

func (i *instance) dropReminder(name string) []core.Change {
	if i.remind[name] == nil {
		return nil
	}
	disarm(i.remind, name)
	return []core.Change{{Name: remindPrefix + name, Delete: true}}
}

// internalRetryInterval is the retry interval for a reminder or other internal message that failed.
const internalRetryInterval = time.Second

// armReminder sets the timer of a reminder. It fires no sooner than notBefore.
func (i *instance) armReminder(name string, r reminder, notBefore time.Time) {
	i.arm(&i.remind, name, max(time.Until(time.Unix(0, r.At)), time.Until(notBefore)), func() time.Duration {
		i.ask(i.toSelf(remindMethod, "", []byte(name)))
		return internalRetryInterval // used only on failure: a successful message replaces or removes this timer
	})
	i.remind[name].due = r.At
}

// updateDueTime keeps core.DuePage at the time of the earliest reminder. The activation may then end,
// because the engine starts another one in time.
func (i *instance) updateDueTime(e *core.Execute, x *core.Executed) {
	isReminder := func(ch core.Change) bool { return strings.HasPrefix(ch.Name, remindPrefix) }
	if deletes(x.Changes) || !e.First && !slices.ContainsFunc(x.Changes, isReminder) {
		return
	}
	var earliest uint64
	for _, t := range i.remind {
		if due := uint64(max(t.due, 1)); earliest == 0 || due < earliest {
			earliest = due
		}
	}
	switch earliest {
	case core.DueTime(e.State):
	case 0:
		x.Changes = append(x.Changes, core.Change{Name: core.DuePage, Delete: true})
	default:
		x.Changes = append(x.Changes, core.Change{Name: core.DuePage, Data: binary.BigEndian.AppendUint64(nil, earliest)})
	}
}

// armReminders rebuilds the timers of all reminders from the pages in base. None fires before
// retryAt, because a failing reminder can itself cause this call and would otherwise spin.
func (i *instance) armReminders(base core.Pages) {
	disarmAll(i.remind)
	for p := range base.Each() {
		if name, ok := strings.CutPrefix(p.Name, remindPrefix); ok {
			var r reminder
			if err := calls.Unpack(p.Data, &r); err != nil {
				i.h.log.Error("cannot decode reminder", "key", i.key.Hashed(), "error", err)
				continue
			}
			i.armReminder(name, r, i.retryAt)
		}
	}
}

// nanos returns t as Unix time in nanoseconds. A time that would overflow is clamped to the
// maximum, so that it is never due.
func nanos(t time.Time) int64 {
	if last := time.Unix(0, math.MaxInt64); t.After(last) {
		return math.MaxInt64
	}
	return t.UnixNano()
}

// reminded runs a reminder's message if it is due. The reminder is rescheduled or removed in the
// same commit.
func (i *instance) reminded(ctx context.Context, t *Turn, e *core.Execute) ([]byte, error) {
	name := string(e.Body)
	b, ok := i.st.page(remindPrefix + name)
	if !ok {
		disarm(i.remind, name)
		return nil, nil
	}
	var r reminder
	if err := calls.Unpack(b, &r); err != nil {
		return nil, err
	}
	if left := time.Until(time.Unix(0, r.At)); left > 0 {
		i.armReminder(name, r, time.Time{})
		return nil, nil
	}
	i.retryAt = time.Now().Add(internalRetryInterval)
	m := i.d.methods[r.Method]
	if m == nil || m.Handle == nil {
		return nil, core.Errorf(core.AppNoMethod, "reminder %q of %s needs method %q, which type %s does not have",
			name, i.key, r.Method, i.d.Name)
	}
	if r.Every <= 0 {
		t.later = append(t.later, func() []core.Change { return i.dropReminder(name) })
	} else {
		r.At = nanos(time.Now().Add(r.Every))
		t.later = append(t.later, func() []core.Change { return i.setReminder(name, r) })
	}
	return m.Handle(ctx, i.st.ptr.Interface(), r.Body)
}
