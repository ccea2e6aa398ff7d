package actor

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"chainmail/engine/core"
)

// Turn is the run of one message by its actor. Handlers get it from Current. Hooks that run besides
// messages also have a Turn: it knows the actor, but cannot change anything.
type Turn struct {
	i         *instance
	path      []core.Key // keys that wait for this turn's answer
	beside    bool       // it belongs to Run, to OnDeactivate or to an ended stream, not to a message
	freeBytes int        // see FreeBytes

	mu     sync.Mutex // needed because a handler's goroutines may outlive it
	reads  bool       // it belongs to a query, which must not change anything
	over   bool       // the handler has returned, so it is too late for changes
	misuse error      // error if a query asked for a change anyway
	stop   bool
	reason string // why the activation stops
	gone   bool
	token  uint64                 // the last result of NextToken
	reach  bool                   // the handler may have changed another actor
	later  []func() []core.Change // what the handler asked for; done if it succeeds

	// Only the goroutine that runs the message uses these, see instance.settleTimers.
	timed  bool     // timers or reminders have changed
	timers []func() // change timers, unless the changes of the message are refused
}

type turnKey struct{}

// Current returns the turn in which a handler or hook is running. ctx is the context that the
// handler or hook got. Elsewhere Current returns nil.
func Current(ctx context.Context) *Turn {
	t, _ := ctx.Value(turnKey{}).(*Turn)
	return t
}

// Node returns the member on which a handler or hook is running, so that it can ask other actors.
// Elsewhere it returns nil.
func Node(ctx context.Context) Asker {
	if t := Current(ctx); t != nil {
		return t.i.h.cfg.Asker
	}
	return nil
}

// Type returns the name of the actor's type.
func (t *Turn) Type() string { return t.i.key.Type }

// Key returns the actor's key.
func (t *Turn) Key() string { return t.i.key.Name }

// Member returns the id of the member on which the actor is running.
func (t *Turn) Member() string { return t.i.h.cfg.Member }

// FreeBytes returns how many bytes the state lacked of its largest size when the message began. A write
// that needs more is rejected. Each page counts its name, its data and 24 bytes. Room is meant for
// methods defined with Handle; elsewhere it may be 0.
func (t *Turn) FreeBytes() int { return t.freeBytes }

// Delete removes the key if the handler succeeds: its state, timers and reminders. The key
// remembers for some more seconds which requests it has run (see AskOnce). In a query, Delete makes
// the query fail.
func (t *Turn) Delete() { t.must("Delete", func() { t.gone = true }) }

// stopped is the reason that OnDeactivate gets after Turn.Stop or a failure.
const stopped = "stopped"

// Stop ends the activation after the handler has succeeded and its changes are committed. The next
// message starts a new activation. Until then, the body (Options.Run) does not run again. In a
// query it makes the query fail.
func (t *Turn) Stop() { t.must("Stop", func() { t.stop, t.reason = true, stopped }) }

// ask records a request of a handler. It fails for a query, and after the handler has returned.
func (t *Turn) ask(what string, f func()) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case t.beside:
		return fmt.Errorf("%s of %s: no message is running in this context; call it in a handler or in Self.Do", what, t.i.key)
	case t.over:
		return fmt.Errorf("%s of %s: the handler of this context has already returned", what, t.i.key)
	case t.reads:
		return fmt.Errorf("%s of %s in a query, which must not change anything; define the method with Handle", what, t.i.key)
	}
	f()
	return nil
}

// must is ask for functions that return no error. If a query calls one, the query fails instead. If
// the handler has already returned, the error is only logged.
func (t *Turn) must(what string, f func()) {
	err := t.ask(what, f)
	if err == nil {
		return
	}
	t.mu.Lock()
	over := t.over || t.beside
	if t.misuse == nil {
		t.misuse = err
	}
	t.mu.Unlock()
	if over {
		t.i.h.log.Warn("call had no effect", "key", t.i.key.Hashed(), "error", t.i.hidden(err))
	}
}

func (t *Turn) thenLater(f func() []core.Change) func() {
	return func() { t.later = append(t.later, f) }
}

// end is called when the handler has returned.
func (t *Turn) end() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.over = true
}

// query marks the beginning and the end of a query. At the end, it returns an error if the query
// asked for a change.
func (t *Turn) query(on bool) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.reads = on
	if t.misuse != nil {
		return &Error{CodeFailed, t.misuse.Error()}
	}
	return nil
}

// apply does what a handler has asked for, and returns the changes.
func (i *instance) apply(t *Turn) []core.Change {
	t.end()
	if t.gone {
		i.st, i.awake = nil, false
		disarmAll(i.remind)
		t.timed, t.timers = true, []func(){func() { disarmAll(i.timers) }}
		return []core.Change{{Delete: true}}
	}
	return t.doLater()
}

func (t *Turn) doLater() (out []core.Change) {
	t.mu.Lock()
	later := t.later
	t.later = nil
	t.mu.Unlock()
	for _, f := range later {
		t.timed, out = true, append(out, f()...)
	}
	return out
}

// Reached records that the handler of ctx has changed another actor, or may have. That change stays
// even if the handler fails or its answer is lost. An Asker calls Reached after each message,
// except for reads and for messages that certainly changed nothing.
func Reached(ctx context.Context) {
	if t := Current(ctx); t != nil {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.reach = true
	}
}

func (t *Turn) reaches() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.reach
}

// maxPath is the largest number of actors that may wait for each other in a chain.
const maxPath = 32

// Path returns the keys that wait for the answer to a call from a handler; the handler's own key is
// the last. Outside of handlers it is empty. It fails if the called key is one of them, because the
// answer could never come. It also fails for calls from Inline handlers, because these must not
// wait.
func Path(ctx context.Context, to core.Key) ([]core.Key, error) {
	t := Current(ctx)
	if t == nil || t.beside {
		return nil, nil
	}
	path := append(slices.Clone(t.path), t.i.key)
	switch {
	case t.i.d.inline:
		return nil, fmt.Errorf("a handler of type %s asks %s, but the type is Inline, and Inline handlers must not wait; use Tell, or set Inline to false", t.Type(), to)
	case slices.Contains(path, to):
		return nil, fmt.Errorf("ask cycle: %s asks %s, which already waits for its answer (%v); use Tell, or answer first", t.i.key, to, path)
	case len(path) > maxPath:
		return nil, fmt.Errorf("%d actors already wait for each other, which is the limit: %s asks %s", len(path), t.i.key, to)
	}
	return path, nil
}

// Self is the actor to which a Run belongs.
type Self[S any] struct{ i *instance }

// Key returns the actor's key.
func (s *Self[S]) Key() string { return s.i.key.Name }

// Node returns the member on which the actor is running, so that it can ask other actors.
func (s *Self[S]) Node() Asker { return s.i.h.cfg.Asker }

// Do runs f in the actor's turn, like a handler, and returns after its changes are committed. If f
// returns an error, its changes are undone and Do returns the error. If the activation or ctx ends,
// f may not run at all. f never runs after Do has returned, so it may use the caller's variables.
func (s *Self[S]) Do(ctx context.Context, f func(ctx context.Context, state *S) error) error {
	return s.i.h.inTurn(ctx, s.i, func(ctx context.Context, state any) error { return f(ctx, state.(*S)) })
}

// job is a function that waits for its actor's turn.
type job struct {
	i     *instance
	f     func(ctx context.Context, state any) error
	ended chan struct{} // closed when f has returned

	begun bool  // f is running or has returned; guarded by Host.mu
	err   error // error of f; valid after ended is closed
}

// doShown is the name of a Self.Do in errors.
const doShown = "Do"

func (h *Host) inTurn(ctx context.Context, i *instance, f func(context.Context, any) error) error {
	j := &job{i: i, f: f, ended: make(chan struct{})}
	h.mu.Lock()
	h.lastJob++
	id := h.lastJob
	h.jobs[id] = j
	h.mu.Unlock()
	_, err := h.cfg.Asker.AskActor(ctx, Call{Type: i.key.Type, Key: i.key.Name, Method: doMethod, Shown: doShown, Body: binary.BigEndian.AppendUint64(nil, id), made: true})
	h.mu.Lock()
	delete(h.jobs, id)
	begun := j.begun
	h.mu.Unlock()
	var own error
	if begun {
		<-j.ended
		own = j.err
	}
	if c := coded(nil); errors.As(err, &c) && c.HandlerCode() != 0 && own != nil {
		return own
	}
	return err
}

// do runs a job in its actor's turn. It does not run jobs of an earlier activation, whose body was
// told to end.
func (h *Host) do(ctx context.Context, i *instance, body []byte, state any) error {
	var j *job
	if len(body) == 8 {
		h.mu.Lock()
		if j = h.jobs[binary.BigEndian.Uint64(body)]; j != nil && j.i == i && !j.begun {
			j.begun = true
		} else {
			j = nil
		}
		h.mu.Unlock()
	}
	if j == nil {
		return &Error{CodeGone, fmt.Sprintf("the activation of %s has ended", i.key)}
	}
	defer close(j.ended) // even if f panics
	j.err = j.f(ctx, state)
	return j.err
}

const (
	bodyPauseFirst = 100 * time.Millisecond
	maxBodyPause   = 30 * time.Second
)

// runBody runs the actor's Run until it returns nil or the activation ends. After an interrupt, it
// runs again after the longest pause if the member is still there, because nobody can tell whether
// it returned because of the interrupt.
func (i *instance) runBody() {
	for pause := bodyPauseFirst; ; pause = min(2*pause, maxBodyPause) {
		began, ctx := time.Now(), i.work()
		err := i.protected("Run", func() error { return i.d.run(ctx, i) })
		switch {
		case i.ctx.Err() != nil:
			return
		case ctx.Err() != nil:
			pause, err = maxBodyPause, ctx.Err()
		case err == nil:
			i.own(doneMethod, nil)
			return
		case time.Since(began) > maxBodyPause:
			pause = bodyPauseFirst
		}
		i.h.log.Warn("body failed and will run again", "key", i.key.Hashed(), "error", i.hidden(err), "pause", pause)
		select {
		case <-time.After(pause):
		case <-i.ctx.Done():
			return
		}
	}
}

const ownTimeout = 30 * time.Second

// own sends the actor an internal message. It repeats it until it is answered or the activation has
// ended. Attempts begin remindAgain apart, because a refusal comes immediately.
func (i *instance) own(method string, body []byte) {
	for i.ctx.Err() == nil {
		next := time.Now().Add(remindAgain)
		var answer coded
		if err := i.ask(Call{Method: method, Body: body}); err == nil || errors.As(err, &answer) && answer.HandlerCode() != 0 {
			return
		}
		select {
		case <-time.After(time.Until(next)):
		case <-i.ctx.Done():
		}
	}
}

// ask sends the actor itself a message, and waits for the answer.
func (i *instance) ask(c Call) error {
	ctx, done := context.WithTimeout(&i.ctx, ownTimeout)
	defer done()
	c.Type, c.Key, c.made = i.key.Type, i.key.Name, true
	_, err := i.h.cfg.Asker.AskActor(ctx, c)
	return err
}
