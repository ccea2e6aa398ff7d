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

// Turn is the execution of one message by an actor. Handlers get it from Current. Code that runs
// outside a message, such as Options.Run and OnDeactivate, also has a Turn, which identifies the
// actor but cannot change anything.
type Turn struct {
	i         *instance
	path      []core.Key // the call chain: keys that are waiting for this turn's answer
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
	later  []func() []core.Change // deferred actions, run only if the handler succeeds

	// Only the goroutine that runs the message uses these, see instance.settleTimers.
	timed  bool     // timers or reminders have changed
	timers []func() // timer changes, applied unless the message's write is rejected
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

// FreeBytes returns by how many bytes the state may grow, measured when the message began. A write
// that needs more is rejected. Each page counts as its name and data plus 24 bytes. The result is
// meaningful in methods defined with Handle; elsewhere it may be 0.
func (t *Turn) FreeBytes() int { return t.freeBytes }

// Delete removes the key if the handler succeeds: its state, timers and reminders. Its dedup table
// is retained for a few more seconds (see AskOnce). In a query, Delete makes the query fail.
func (t *Turn) Delete() { t.must("Delete", func() { t.gone = true }) }

// stopped is the reason that OnDeactivate gets after Turn.Stop or a failure.
const stopped = "stopped"

// Stop ends the activation after the handler has succeeded and its changes are committed. The next
// message starts a new activation. Until then, Options.Run does not run again. In a query, Stop
// makes the query fail.
func (t *Turn) Stop() { t.must("Stop", func() { t.stop, t.reason = true, stopped }) }

// ask calls f under t.mu if the turn may still make changes. It returns an error in a query,
// outside a message, and after the handler has returned. what names the operation in that error.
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

// must is like ask, for operations that cannot return an error. In a query, the error makes the
// query fail later. Outside a message, or after the handler has returned, it is only logged.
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

// apply ends the turn and carries out the Delete or the deferred actions that the handler
// requested. It returns the resulting page changes.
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

// maxPath is the maximum depth of a chain of nested calls between actors.
const maxPath = 32

// Path returns the call chain for a call to the key to: the keys that will wait for its answer,
// ending with that of the handler of ctx. Outside a handler it is empty. Path fails if to is
// already in the chain, which would deadlock, or if the chain has more than 32 keys. It also fails
// in Inline handlers, which must not block.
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

// Self is the handle through which an Options.Run function accesses its actor.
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

// job is a pending Self.Do call: a function that waits to run in its actor's turn.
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

// do runs the job whose ID is in body. It rejects jobs of an earlier activation, whose Run
// function has been cancelled.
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

// runBody calls the actor's Run function, with exponential backoff, until it returns nil or the
// activation ends. After an interrupt, even a nil result may only be due to the cancellation. Run
// is then restarted after maxBodyPause, if the activation still exists.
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

// own sends the actor an internal message, and retries until it is handled or the activation ends.
// Attempts start at least remindAgain apart, because a rejection returns immediately and would
// otherwise cause a busy loop.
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
