package host

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/binenc"
)

// SetTimer sets a timer that calls m on the running actor after the delay first, and then
// repeatedly if the interval every is not 0. message points to the method's argument. See
// actor.After.
func (m *Method) SetTimer(ctx context.Context, name string, first, every time.Duration, message any) error {
	t, body, err := m.prepareTimer(ctx, message)
	if err != nil {
		return err
	}
	i := t.i
	id := rand.Uint64() | 1<<63 // always ten bytes, so that a seed of the tests reproduces its frames
	header := binenc.AppendNumber(binenc.Append(nil, name), id)
	c := m.Call(t.Key(), append(binenc.Append(header, m.Name), body...))
	c.Method = timerMethod
	c.Shown = m.Name
	if c.ReadOnly {
		c.Method = pollMethod
	}
	return t.mutate(fmt.Sprintf("timer %q", name), t.onAcceptedWrite(func() {
		i.startTimer(name, id, first, every, c)
	}))
}

// onAcceptedWrite returns a function for Turn.mutate that defers the timer change f until the handler
// has succeeded and its write is known to be acceptable. Timers are not persisted, so a change to
// one could not be rolled back if the write were then rejected.
func (t *Turn) onAcceptedWrite(f func()) func() {
	return t.onSuccess(func() []protocol.Change {
		t.timers = append(t.timers, f)
		return nil
	})
}

// applyTimerChanges applies the timer changes that a handler requested, unless the engine is going to reject the
// message's changes.
func applyTimerChanges(t *Turn, e *protocol.Execute, changes []protocol.Change) {
	if len(t.timers) > 0 && e.Check(changes).Code == protocol.CodeOK {
		for _, change := range t.timers {
			change()
		}
	}
}

// prepareTimer prepares a timer or a reminder for m: it checks that ctx belongs to a handler of m's
// actor type, and returns that handler's turn and the encoded message.
func (m *Method) prepareTimer(ctx context.Context, message any) (*Turn, []byte, error) {
	t := Current(ctx)
	if t == nil {
		return nil, nil, fmt.Errorf("timer for %s: the context does not belong to a handler", m.Name)
	}
	if t.i.d != m.d {
		return nil, nil, fmt.Errorf("timer of %s: %s is a method of type %s", t.i.key, m.Name, m.d.Name)
	}
	body, err := m.Encode(message)
	return t, t.Sendable(body), err
}

// StopTimer stops the running actor's timer with the given name, if the handler succeeds.
func StopTimer(ctx context.Context, name string) {
	if t := Current(ctx); t != nil {
		cancel := func() { cancelTimer(t.i.timers, name) }
		t.mutateOrReport(fmt.Sprintf("StopTimer %q", name), t.onAcceptedWrite(cancel))
	}
}

// fireTimer sends the message of a timer and waits for the answer.
func (i *instance) fireTimer(c calls.Call) {
	if err := i.ask(c); err != nil && i.ctx.Err() == nil {
		i.h.log.Warn("timer message failed", "key", i.key.Hashed(), "method", c.Shown, "error", i.redact(err))
	}
}

// runTimer runs the message of a timer, unless that timer has ended while the message was queued.
// Such a message could otherwise create a deleted key again, or act on a timeout that was extended.
func (i *instance) runTimer(e *protocol.Execute) *protocol.Executed {
	r := binenc.NewReader(e.Body)
	name, id := r.Text(), r.Number()
	if r.Bad() {
		return failed(e, protocol.Errorf(protocol.AppInvalid, "cannot decode %d bytes as a timer of %s", len(e.Body), i.key))
	}
	if t := i.timers[name]; t == nil || t.id != id {
		// The message may have started this activation. The core then sends no TouchMethod, which
		// would resume the background work.
		if protocol.IsActive(e.State) && !e.IsReadOnly {
			i.startRun()
		}
		return e.Outcome()
	}
	inner := *e
	inner.Body = r.Rest()
	return i.runTurn(&inner, nil)
}

// runTimerHandler runs the handler of a timer or a reminder. body has the name of its method, and
// its message.
func (i *instance) runTimerHandler(ctx context.Context, body []byte) ([]byte, error) {
	r := binenc.NewReader(body)
	name := r.Text()
	m := i.d.methods[name]
	if m == nil {
		return nil, protocol.Errorf(protocol.AppNoMethod, "a timer of %s needs method %q, which type %s does not have",
			i.key, name, i.d.Name)
	}
	_, err := m.Handle(ctx, i.st.ptr.Interface(), r.Rest())
	return nil, err
}

// timer sends its actor a message after some time.
type timer struct {
	t  *time.Timer
	id uint64 // random, so that it differs from those of other activations, also on other members
}

// startTimer starts the named timer, which makes the call c after the delay first. If the interval every
// is not 0, it repeats that long after each answer. The caller holds mu.
func (i *instance) startTimer(name string, id uint64, first, every time.Duration, c calls.Call) {
	if i.timers == nil {
		i.timers = map[string]*timer{}
	}
	cancelTimer(i.timers, name) // a timer replaces that of the same name
	t := &timer{id: id}
	i.timers[name] = t
	fire := func() {
		i.fireTimer(c)
		i.mu.Lock()
		defer i.mu.Unlock()
		switch {
		case i.timers[name] != t || i.ended: // stopped or replaced while its message ran
		case every > 0: // only after the answer, so that a slow handler gets no backlog
			t.t.Reset(every)
		default:
			delete(i.timers, name)
		}
	}
	t.t = time.AfterFunc(max(first, 0), func() { i.h.goUnlessClosed(fire) })
}

func cancelTimer(in map[string]*timer, name string) {
	if t := in[name]; t != nil {
		t.t.Stop()
		delete(in, name)
	}
}

func cancelTimers(in map[string]*timer) {
	for name := range in {
		cancelTimer(in, name)
	}
}
