package host

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"sync"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/actors/messages"
	"chainmail/internal/syncx"
	"chainmail/rpc"
)

// Turn is the execution of one message by an actor. Each activation also has one background Turn, for
// code that runs outside a message. Turn implements actor.Turn and calls.Handler.
type Turn struct {
	i            *instance
	e            *protocol.Execute // valid until the turn has ended; nil outside a message
	received     *messages.Message // the durable message that it runs, or nil
	path         []protocol.Key    // the call chain: keys that are waiting for this turn's answer
	isBackground bool              // it belongs to Run or to OnDeactivate, not to a message
	freeBytes    int               // see FreeBytes

	mu          sync.Mutex // needed because a handler's goroutines may outlive it
	isQuery     bool       // it belongs to a query, which must not change anything
	ended       bool       // the handler has returned, so it is too late for changes
	misuse      error      // error if a query asked for a change anyway
	stop        bool
	reason      string                     // why the activation stops
	deleted     bool                       // Delete was called
	token       uint64                     // the last result of NextToken
	sideEffects bool                       // the handler may have changed another actor
	deferred    []func() []protocol.Change // deferred actions, run only if the handler succeeds
	outgoing    *outgoing                  // nil: no message was sent

	// Only the goroutine that runs the message uses these.
	called           bool                         // the handler was called
	changedReminders map[string]messages.Reminder // by name; the zero value if it was stopped
	changedExpiry    bool
	passed           *any     // see PassToRun
	waits            bool     // see WaitForChange
	timers           []func() // timer changes, applied unless the message's write is rejected
}

// Current returns the turn of the handler or hook that got ctx, or nil if ctx belongs to no actor.
func Current(ctx context.Context) *Turn {
	t, _ := ctx.Value(calls.HandlerKey{}).(*Turn)
	return t
}

// Type returns the actor's type.
func (t *Turn) Type() *Type { return t.i.d }

// Node returns the member that runs the actor, through which a handler calls other actors.
func (t *Turn) Node() calls.Holder { return t.i.h.cfg.Node }

// Dependencies returns the values that the application has injected for its handlers, such as a
// database client.
func (t *Turn) Dependencies() []any { return t.i.h.cfg.Dependencies }

// Key returns the name of the actor's key, without its type.
func (t *Turn) Key() string { return t.i.key.Name }

// KeyExists reports whether the key had a state when the message began.
func (t *Turn) KeyExists() bool { return t.i.st.exists }

// IsExternal reports whether the running write comes from neither the program nor an operator.
func (t *Turn) IsExternal() bool { return t.e.IsExternal }

// Overloaded returns the reason for which this member would refuse the running call if its method were
// not exempt, or "". See calls.Caller.Overloaded.
func (t *Turn) Overloaded() string {
	if t.e.IsFromActor {
		return ""
	}
	return t.i.h.cfg.Caller.Overloaded(protocol.Key{}, "")
}

// Member returns the ID of the member on which the actor is running.
func (t *Turn) Member() string { return t.i.h.cfg.Caller.Self }

// Now returns the cluster time.
func (t *Turn) Now() time.Time { return t.i.h.Now().Time() }

// WaitForChange makes a long-polling query wait instead of answering: it runs again after the
// key's next change. The method must have IsLongPoll set.
func (t *Turn) WaitForChange() { t.waits = true }

// Changed returns a channel that receives a value after a handler has changed the state. Only the Run
// function may call it.
func (t *Turn) Changed() <-chan struct{} { return t.i.changed }

// PassToRun hands v to the Run function, which then need not read the state first. If the handler
// succeeds, TakePassed returns v until the next write. The handler's commit briefly waits for the
// first write of Run, so v describes a state that may never be committed.
//
// It does nothing in a retry, because Run may have killed the process before the first commit.
func (t *Turn) PassToRun(v any) {
	if t.e.Tried == 0 {
		t.passed = &v
	}
}

// TakePassed returns the argument of PassToRun once, and otherwise nil.
func (t *Turn) TakePassed() any {
	if v := t.i.passed.Swap(nil); v != nil {
		return *v
	}
	return nil
}

// Count adds 1 to a metric that the actor's type defines. event must be listed in Type.Events.
func (t *Turn) Count(event string) { t.i.h.stats.Events[Event{t.i.d.Name, event}].Add(1) }

// Warn logs a warning about the actor, with the key names in reason redacted. message must be
// constant, because the log is rate-limited for each actor type and message.
func (t *Turn) Warn(message, reason string) {
	if i := t.i; i.h.mayLog(i.d.Name + " " + message) {
		i.h.log.Warn(message, "key", i.key.Hashed(), "error", i.redact(reason))
	}
}

// Process returns a random number that identifies this start of the member.
func (t *Turn) Process() uint64 { return t.i.h.process.Load() }

// Knows reports whether any member has an actor type.
func (t *Turn) Knows(typ string) bool { return t.i.h.cfg.Caller.Known(typ) }

// StartsRun reports whether this member knows the given method as the start of a workflow.
func (t *Turn) StartsRun(typ, method string) bool {
	d := t.i.h.types[typ]
	return d != nil && d.methods[method] != nil && d.methods[method].StartsRun()
}

// KnowsMethod reports whether any member has a method of an actor type.
func (t *Turn) KnowsMethod(typ, method string) bool {
	return len(t.i.h.cfg.Caller.Placement().Knowing(typ, method)) > 0
}

// Intercept calls f, wrapped in the Incoming interceptors, as if it were the handler of a method.
func (t *Turn) Intercept(ctx context.Context, method string, f func(context.Context) error) error {
	return calls.Intercept(ctx, t.i.h.cfg.Incoming, &protocol.Request{Key: t.i.key, Method: method}, f)
}

// FreeBytes returns by how many bytes the actor's state may grow, measured when the message began.
func (t *Turn) FreeBytes() int { return t.freeBytes }

// StateLimit returns the member's setting for the size of a state, in bytes.
func (t *Turn) StateLimit() int { return t.i.h.cfg.Caller.MaxState() }

// ClusterVersion returns the cluster version. A workflow or a topic stores and sends nothing that
// needs a later one; see package upgrade.
func (t *Turn) ClusterVersion() int { return t.e.Cluster }

// AllMembersSupport reports whether the binaries of all members support a cluster version, which need not be final.
func (t *Turn) AllMembersSupport(version int) bool {
	isOlder := func(m membership.Member) bool { return m.Supports.Newest < version }
	return t.ClusterVersion() >= version || !slices.ContainsFunc(t.i.h.placement().Members, isOlder)
}

// IsListedOnlyBy reports whether err is in the Errors of the named workflow, and not in those of the
// actor's own type. The workflow expects to recognize it, and could not.
func (t *Turn) IsListedOnlyBy(workflow string, err error) bool {
	d := t.i.h.types[workflow]
	if d == nil || !d.IsWorkflow() || t.i.d.CodeOf(err) != protocol.AppFailed || rpc.ClassOf(err) != "" {
		return false
	}
	code := d.CodeOf(err)
	return code >= protocol.AppListed && code < protocol.AppListed+MinReservedCode
}

// Delete removes the key, with its state, timers and reminders, if the handler succeeds.
func (t *Turn) Delete() { t.mutateOrReport("Delete", func() { t.deleted = true }) }

// stopped is the reason that OnDeactivate gets after Turn.Stop or a failure.
const stopped = "stopped"

// Stop ends the activation after the handler has succeeded and its changes are committed.
func (t *Turn) Stop() {
	t.mutateOrReport("Stop", func() {
		t.stop = true
		t.reason = cmp.Or(t.reason, stopped) // it must not undo Erase
	})
}

// mutate calls f under t.mu if the turn may still make changes. It returns an error in a query,
// outside a message, and after the handler has returned. what names the operation in that error.
func (t *Turn) mutate(what string, f func()) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case t.isBackground:
		return fmt.Errorf("%s of %s: no message is running in this context; call it in a handler or in Self.Do",
			what, t.i.key)
	case t.ended:
		return fmt.Errorf("%s of %s: the handler of this context has already returned", what, t.i.key)
	case t.isQuery:
		return fmt.Errorf("%s of %s in a query, which must not change anything; define the method with Handle",
			what, t.i.key)
	}
	f()
	return nil
}

// mutateOrReport calls f if the turn may still make changes, for operations that cannot return an error. In
// a query, it makes the query fail later instead. Outside a message, or after the handler has
// returned, it only logs a warning.
func (t *Turn) mutateOrReport(what string, f func()) {
	err := t.mutate(what, f)
	if err == nil {
		return
	}
	t.mu.Lock()
	canFail := !t.ended && !t.isBackground
	if t.misuse == nil {
		t.misuse = err
	}
	t.mu.Unlock()
	if !canFail {
		t.i.h.log.Warn("call had no effect", "key", t.i.key.Hashed(), "error", t.i.redact(err))
	}
}

// onSuccess returns a function that queues f to run once the handler has succeeded. The page
// changes that f returns join the handler's write. Pass the result to Turn.mutate.
func (t *Turn) onSuccess(f func() []protocol.Change) func() {
	return func() { t.deferred = append(t.deferred, f) }
}

// end marks the handler as returned, so that later attempts to make changes through the turn fail.
func (t *Turn) end() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.ended = true
}

// isRunning reports whether the turn belongs to a handler that has not returned.
func (t *Turn) isRunning() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return !t.isBackground && !t.ended
}

// beginQuery makes the turn read-only.
func (t *Turn) beginQuery() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.isQuery = true
}

// endQuery undoes beginQuery. It returns an error if the query has asked for a change.
func (t *Turn) endQuery() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.isQuery = false
	if t.misuse != nil {
		return &protocol.AppError{Code: protocol.AppFailed, Text: t.misuse.Error()}
	}
	return nil
}

// applyDeferred ends the turn and carries out the Delete or the deferred actions that the handler
// requested. It returns the resulting page changes.
func (i *instance) applyDeferred(t *Turn) []protocol.Change {
	t.end()
	if t.deleted {
		// Timers and reminders go with the key, including those that this handler has set. Its
		// durable messages are still sent, and its fencing tokens count.
		i.Discard()
		t.timers = []func(){func() { cancelTimers(i.timers) }}
		return slices.Concat([]protocol.Change{{Delete: true}}, t.takeMessages(), kinds.KeepToken(t.e, t.token, i.h.Now()))
	}
	return t.runDeferred()
}

// runDeferred runs the actions that were deferred until the handler's success, such as setting
// reminders. It returns their page changes and those of the durable messages sent.
func (t *Turn) runDeferred() (out []protocol.Change) {
	t.mu.Lock()
	deferred := t.deferred
	t.deferred = nil
	t.mu.Unlock()
	for _, f := range deferred {
		out = append(out, f()...)
	}
	return append(out, t.takeMessages()...)
}

// NoteSideEffect records that the handler has changed another actor, or may have. That change
// stays even if this handler fails or its answer is lost.
func (t *Turn) NoteSideEffect() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.sideEffects = true
}

func (t *Turn) hasSideEffects() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.sideEffects
}

// CallChain returns the keys that would wait if this handler called the given key: its callers and
// then its own key, or none outside a message. It fails if the target is among them, which would
// deadlock, or if there are too many.
func (t *Turn) CallChain(to protocol.Key) ([]protocol.Key, error) {
	if t.isBackground {
		return nil, nil
	}
	path := append(slices.Clone(t.path), t.i.key)
	switch {
	case slices.Contains(path, to):
		return nil, fmt.Errorf("ask cycle: %s asks %s, which already waits for its answer (%v); "+
			"use Tell, or answer first", t.i.key, to, path)
	case len(path) > protocol.MaxPath:
		return nil, fmt.Errorf("%d actors already wait for each other, which is the limit: %s asks %s",
			len(path), t.i.key, to)
	}
	return path, nil
}

// job is a function that background code has submitted with Self.Do, and that waits to run in a
// turn of its actor.
type job struct {
	f     func(ctx context.Context, state any) error
	ended chan struct{} // closed when f has returned

	begun bool  // f is running or has returned; guarded by jobs.mu
	err   error // error of f; valid after ended is closed
}

// jobs holds the pending calls of Self.Do of one actor.
type jobs struct {
	mu   sync.Mutex
	byID map[uint64]*job
}

func (all *jobs) add(id uint64, j *job) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.byID == nil {
		all.byID = map[uint64]*job{}
	}
	all.byID[id] = j
}

// remove makes sure that a job can no longer begin, and reports whether it has begun before.
func (all *jobs) remove(id uint64) (hasBegun bool) {
	all.mu.Lock()
	defer all.mu.Unlock()
	hasBegun = all.byID[id].begun
	delete(all.byID, id)
	if len(all.byID) == 0 {
		all.byID = nil // an actor may be idle for long
	}
	return hasBegun
}

// Do runs f on the actor's state in a new turn, like a handler, and returns after its changes are
// committed. It is how background code changes the state; see actor.Self.Do.
func (t *Turn) Do(ctx context.Context, f func(context.Context, any) error) error {
	i := t.i
	h := i.h
	j := &job{f: f, ended: make(chan struct{})}
	id := h.lastJob.Add(1)
	i.jobs.add(id, j)
	_, err := calls.Of(h.cfg.Node).Do(ctx, i.toSelf(doMethod, binary.BigEndian.AppendUint64(nil, id)))
	if hasBegun := i.jobs.remove(id); hasBegun {
		<-j.ended                                    // f may use the caller's variables, so it must not outlive Do
		if calls.AppCode(err) != 0 && j.err != nil { // err has only the text and the code of j.err
			return j.err
		}
	}
	return err
}

// runJob runs a function that the actor's background code has submitted with Turn.Do. body has the ID
// of that job. It rejects jobs of an earlier activation, whose Run function has been cancelled.
func (i *instance) runJob(ctx context.Context, body []byte, state any) error {
	j := i.jobs.begin(body)
	if j == nil {
		return protocol.Errorf(protocol.AppGone, "the activation of %s has ended", i.key)
	}
	defer close(j.ended) // even if f panics
	j.err = j.f(ctx, state)
	return j.err
}

// begin marks the job with the encoded ID as begun, and returns it. It returns nil if Do has
// given up on the job, if another activation has submitted it, or if the message is a duplicate.
func (all *jobs) begin(id []byte) *job {
	if len(id) != 8 {
		return nil
	}
	all.mu.Lock()
	defer all.mu.Unlock()
	j := all.byID[binary.BigEndian.Uint64(id)]
	if j == nil || j.begun {
		return nil
	}
	j.begun = true
	return j
}

const (
	minRunPause = 100 * time.Millisecond
	maxRunPause = 30 * time.Second
)

// superviseRun calls the actor's background Run function, and restarts it with exponential backoff
// until it returns nil or the activation ends. After an interrupt, even a nil result may only be
// due to the cancellation. Run is then restarted after maxRunPause, if the activation still
// exists.
func (i *instance) superviseRun() {
	backoff := syncx.Backoff{First: minRunPause, Max: maxRunPause}
	for failures := 0; ; {
		began := time.Now()
		ctx := i.workContext()
		err := i.protected("Run", func() error { return i.d.Run(ctx) })
		if time.Since(began) > maxRunPause { // it has worked for a while, so the backoff starts anew
			failures = 0
		}
		pause := backoff.Delay(failures)
		failures++
		switch {
		case i.ctx.Err() != nil: // the activation has ended; the @active marker starts the next one
			return
		case ctx.Err() != nil: // interrupted, because the member is about to give up the key
			pause = maxRunPause
			err = ctx.Err()
		case err == nil && i.d.HasWork != nil: // the state decides whether the work is done
			if !i.keepsRunning() {
				return
			}
			failures = 0
			continue
		case err == nil: // the work is done, and only a turn can remove the @active marker
			i.sendInternal(doneMethod, nil)
			return
		}
		i.h.log.Warn("background work failed and will be restarted",
			"key", i.key.Hashed(), "error", i.redact(err), "pause", pause)
		if !syncx.Sleep(&i.ctx, pause) {
			return
		}
	}
}

// keepsRunning reports whether the actor's background Run function must be called again, because a
// message has brought new work while it was returning. If not, the next message with work starts
// it.
func (i *instance) keepsRunning() bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.runStarted = i.hasWork
	return i.hasWork
}

const (
	// internalTimeout is the timeout of a handler that no caller waits for.
	internalTimeout = 30 * time.Second
	// internalRetryInterval is the retry interval for an internal message that failed.
	internalRetryInterval = time.Second
)

// sendInternal sends the actor an internal message, and retries until it is handled or the activation ends.
// Attempts start at least internalRetryInterval apart, because a rejection returns immediately and would
// otherwise cause a busy loop.
func (i *instance) sendInternal(method string, body []byte) {
	for i.ctx.Err() == nil {
		next := time.Now().Add(internalRetryInterval)
		err := i.ask(i.toSelf(method, body))
		wasHandled := err == nil || calls.AppCode(err) != 0
		if wasHandled {
			return
		}
		syncx.Sleep(&i.ctx, time.Until(next))
	}
}

// toSelf returns a call of an internal method of the actor itself.
func (i *instance) toSelf(method string, body []byte) calls.Call {
	q := protocol.Request{Key: i.key, Method: method, Body: body}
	return calls.Call{Request: q, Shown: hostMethodOf(method).displayName}
}

// ask makes a call on behalf of the activation, and waits for the answer.
func (i *instance) ask(c calls.Call) error {
	ctx, done := context.WithTimeout(&i.ctx, internalTimeout)
	defer done()
	_, err := calls.Of(i.h.cfg.Node).Do(ctx, c)
	return err
}
