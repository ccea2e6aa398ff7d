package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/actors/logs"
	"chainmail/internal/actors/messages"
	"chainmail/internal/binenc"
	"chainmail/internal/syncx"
	"chainmail/rpc"
)

// loadState says what instance.st holds.
type loadState uint8

const (
	// notLoaded means that st is nil. The next message loads the stored state.
	notLoaded loadState = iota
	// loaded means that OnActivate has prepared st, and that all changes to st go to the replicas.
	loaded
	// loadedUncommitted means that st has changes of OnActivate that are only in memory, because the
	// key does not exist and no message has created it yet.
	loadedUncommitted
)

// instance is the in-memory object of one activation: the actor's decoded state, its timers and
// its background work.
type instance struct {
	h   *Host
	d   *Type
	act *activation
	key protocol.Key
	ctx lazyCtx // ends with the activation; its Turn is &background

	mu         syncx.Mutex // held while a message is running
	ended      bool        // the activation has ended
	loadState  loadState
	st         *state        // the decoded state; see loadState
	dedup      *dedup.Table  // dedup table, cached only if it is large; see dedupTable
	background Turn          // Turn of code that runs outside a message, see Turn.isBackground
	runStarted bool          // Type.Run was started
	hasWork    bool          // the last message left work for Run
	changed    chan struct{} // see Turn.Changed; capacity 1, or nil

	timers   map[string]*timer
	jobs     jobs
	removals kinds.Removals

	isStale    atomic.Bool             // the next message must load st again
	passed     atomic.Pointer[any]     // see Turn.PassToRun
	running    atomic.Pointer[turnCtx] // of the running message, or nil
	interrupts atomic.Uint32           // calls of interrupt
	workMu     sync.Mutex
	workCtx    context.Context // see workContext; created when needed
	stopWork   context.CancelFunc
}

// run runs a call, and returns its changes and its answer. The caller holds mu.
func (i *instance) run(e *protocol.Execute) *protocol.Executed {
	if e.Method == timerMethod || e.Method == pollMethod {
		return i.runTimer(e)
	}
	return i.runTurn(e, nil)
}

// Handle runs the handler for the durable message m, or else for a reminder or a call with an
// idempotency key. It returns the outcome, and a verdict on whether to retry.
func (i *instance) Handle(e *protocol.Execute, m *messages.Message) (*protocol.Executed, messages.Verdict) {
	inner := *e
	inner.Deadline = e.Now.Add(internalTimeout)
	if e.IdempotencyKey != "" {
		// The caller's deadline must not cut the handler short, because each repeat would get that failure.
		inner.Deadline = max(inner.Deadline, e.Deadline)
	} else if m == nil { // a reminder has no caller, so it bypasses the interceptors as a timer does
		inner.Method = timerMethod
		inner.Body = append(binenc.Append(nil, e.Method), e.Body...)
	}
	interrupts := i.interrupts.Load()
	x := i.runTurn(&inner, m)
	v := i.h.verdict(e, x)
	wasInterrupted := i.interrupts.Load() != interrupts
	if v == messages.Failed && wasInterrupted {
		// The member is leaving. That must not use up an attempt and lead to a dead letter.
		x.AppCode = protocol.AppUnavailable
		v = messages.Transient
	}
	return x, v
}

func (i *instance) activation(*protocol.Execute) *activation { return i.act }

// Discard drops the in-memory state, because the last handler's changes will not be committed. The
// next message loads it again.
func (i *instance) Discard() {
	i.loadState = notLoaded
	i.st = nil
}

// runTurn runs one turn of the actor: it loads the state, runs the handler, and returns the answer
// and the changes to commit. m is the durable message that the request comes from, or nil.
func (i *instance) runTurn(e *protocol.Execute, m *messages.Message) *protocol.Executed {
	ctx := i.beginTurn(e, m)
	defer i.endTurn(ctx)
	t := &ctx.turn
	if i.h.cfg.Caller.IsForbidden(&e.Request) {
		// The member that accepted the call may not have known yet that the method is private.
		return i.failed(t, e, protocol.Errorf(protocol.AppInvalid, calls.PrivateRefusal))
	}
	if i.loadState == loadedUncommitted && !i.d.isReadOnly(e.Method) {
		// This message may create the key. OnActivate runs again, so that its changes become part
		// of that commit.
		i.Discard()
	}
	if x := i.runWithoutLoading(ctx, e); x != nil {
		return x
	}

	loadChanges, err := i.ensureLoaded(ctx, t, e)
	if err != nil {
		return i.failed(t, e, err)
	}
	if e.IsReadOnly && (len(loadChanges) > 0 || i.backgroundWork(e) != kinds.NoWork) {
		return needsEpoch(e) // before the handler, which would otherwise run twice
	}
	st := i.st // a handler that fails or deletes the key may discard i.st

	if e.RequestID == "" || i.d.isReadOnly(e.Method) { // a query may run again
		return i.prepareCommit(ctx, st, loadChanges, i.runHandler(ctx, e))
	}
	table := i.dedupTable(e)
	if isCached := table == i.dedup; !isCached {
		defer table.Free()
	}
	if duplicate := findDuplicate(table, e); duplicate != nil {
		return i.prepareCommit(ctx, st, loadChanges, i.h.interceptDuplicate(ctx, e, duplicate))
	}
	x := i.prepareCommit(ctx, st, loadChanges, i.runHandler(ctx, e))
	// This comes last, because a unique index may still turn the handler's success into a failure.
	return recordRequest(table, e, x)
}

// beginTurn returns the context of the turn for e, and registers it, so that interrupt can cancel it.
func (i *instance) beginTurn(e *protocol.Execute, m *messages.Message) *turnCtx {
	ctx := &turnCtx{turn: Turn{i: i, e: e, received: m, path: e.Path, freeBytes: e.FreeBytes()}, meta: e.Metadata}
	ctx.lazyCtx = lazyCtx{Context: &i.ctx, of: &ctx.turn, deadline: time.Now().Add(time.Duration(e.Deadline - e.Now))}
	i.running.Store(ctx)
	return ctx
}

func (i *instance) endTurn(ctx *turnCtx) {
	i.running.Store(nil)
	ctx.end()
	ctx.turn.end()
}

// runWithoutLoading runs the internal methods that must not load the actor, because loading could
// change its state, or fail. It returns nil for all other messages.
func (i *instance) runWithoutLoading(ctx *turnCtx, e *protocol.Execute) *protocol.Executed {
	if logs.IsMethod(e.Method) || i.d.runsAsSegment(e) {
		return i.runLog(ctx, e)
	}
	switch e.Method {
	case protocol.WatchMethod:
		return i.h.runWatch(ctx, e, &i.removals)
	case protocol.ImportMethod:
		return i.runImport(ctx, e)
	case holdsMethod:
		return i.runHolds(e)
	case skipIndexesMethod:
		return i.runSkipIndexes(e)
	case convertMethod:
		if i.loadState == notLoaded { // a loaded state is converted already
			return i.runConvert(ctx, e)
		}
	}
	return nil
}

// prepareCommit completes x, the outcome of a handler that has run on st. It adds loadChanges, which
// loading has made, and the changes of the expiry, the indexes, the @active marker and the timers.
func (i *instance) prepareCommit(ctx *turnCtx, st *state, loadChanges []protocol.Change, x *protocol.Executed) *protocol.Executed {
	t := &ctx.turn
	e := t.e
	if !st.exists && !kinds.ChangesState(x.Changes) {
		// A query or a failed handler must not create the key, so loadChanges are not committed.
		if i.loadState == loaded && i.d.OnActivate != nil {
			i.loadState = loadedUncommitted
		}
		i.hasWork = false // the write that brought work may have been refused
		return x
	}
	isVisible := func(ch protocol.Change) bool { return kinds.IsWatchedPage(ch.Name) }
	isWrite := !st.exists || slices.ContainsFunc(x.Changes, isVisible)
	st.exists = true
	i.renewExpiry(t, e, x)    // without loadChanges, because loading a key must not extend its life
	if len(loadChanges) > 0 { // the handler's changes come last, so that they win
		x.Changes = append(loadChanges, x.Changes...)
	}
	if len(loadChanges) > 0 && i.st != nil && i.d.isReadOnly(e.Method) {
		i.undo() // the indexes must not see what a query has changed
	}
	// Indexes change in the same commit as the state, so that they never disagree with it. That
	// includes the changes of Migrate and OnActivate.
	if isWrite || len(loadChanges) > 0 || hostMethodOf(e.Method).updatesIndexes {
		err := i.checkNewerFields(e, x.Changes)
		if err == nil {
			err = i.updateIndexes(ctx, i.st, e, x)
		}
		if err != nil {
			i.Discard() // the next message loads the state without these changes
			return i.failed(t, e, err)
		}
	}
	i.updateBackgroundWork(e, x)
	x.Changes = st.stampSchemaVersion(e.State, x.Changes)
	applyTimerChanges(t, e, x.Changes)
	return x
}

// isReadOnly reports whether method is read-only.
func (d *Type) isReadOnly(method string) bool {
	m := d.methods[method]
	return hostMethodOf(method).isReadOnly || m != nil && m.ReadOnly
}

// isWrite reports whether a method may change the state, in contrast to a query. A successful call
// of such a method creates the key and renews its TTL.
func (d *Type) isWrite(method string) bool {
	m := d.methods[method]
	return m != nil && !m.ReadOnly
}

// ensureLoaded loads the state if it is not loaded, which includes running Migrate and OnActivate. It
// returns the changes that those two made.
func (i *instance) ensureLoaded(ctx context.Context, t *Turn, e *protocol.Execute) ([]protocol.Change, error) {
	if i.loadState == loaded { // otherwise e.State lacks the changes of OnActivate, which queries must see
		i.st.rebase(e.State)
	}
	if i.loadState != notLoaded {
		if err := i.resume(e); err != nil || i.loadState != notLoaded {
			return nil, err
		}
	}
	st, out, err := i.load(e)
	if err != nil {
		return nil, err
	}
	i.loadState = loaded
	i.st = st
	st.exists = e.State.HasState()
	st.setMaxBytes(int64(i.h.cfg.Caller.MaxState()))
	i.dedup = nil // it may list a request whose write was discarded with the last state
	if i.d.OnActivate == nil {
		return out, nil
	}
	err = i.protected("OnActivate", func() error {
		if err := i.d.OnActivate(ctx, st.ptr.Interface()); err != nil {
			return err
		}
		changes, err := st.takeChanges(nil)
		out = append(out, changes...)
		return err
	})
	if err != nil {
		i.Discard() // no handler may see a half-activated state; the next message tries again
		return nil, err
	}
	return append(out, t.runDeferred()...), nil
}

// load decodes the stored state. It returns the changes with which Migrate has converted it, if any.
func (i *instance) load(e *protocol.Execute) (st *state, changes []protocol.Change, _ error) {
	err := i.protected("load", func() (err error) {
		_, err = kinds.LastToken(e.State)
		if err = cmp.Or(err, kinds.CheckExpiry(e.State)); err != nil {
			return err
		}
		if st, changes, err = i.d.loadAndMigrate(e.Key, e.State); err != nil {
			return err
		}
		return st.activate(e.Cluster, changes)
	})
	if err != nil {
		return nil, nil, fmt.Errorf("load %s at stamp %s: %w", e.Key, e.Stamp, err)
	}
	return st, changes, nil
}

// protected calls f, and turns a panic into an error. what names f in that error.
func (i *instance) protected(what string, f func() error) (err error) {
	defer i.recoverPanic(what, &err)
	return f()
}

// runHandler runs the handler of a message on the loaded state. It returns the answer and the
// changed pages.
func (i *instance) runHandler(ctx *turnCtx, e *protocol.Execute) *protocol.Executed {
	t := &ctx.turn
	isQuery := i.d.isReadOnly(e.Method)
	var body []byte
	var changes []protocol.Change
	var err error
	answer := func() (err error) {
		if len(i.h.cfg.Incoming) == 0 {
			body, err = i.call(ctx, t, e)
		} else {
			body, err = i.callIntercepted(ctx, t, e)
		}
		if err != nil {
			return err
		}
		return cmp.Or(t.checkErase(), checkAnswer(i.key, displayName(e.Method), body))
	}
	if isQuery {
		err = i.runQuery(t, e.Method, answer)
	} else {
		err = i.protected(e.Method, func() (err error) {
			if err := answer(); err != nil {
				return err
			}
			changes, err = i.st.takeChanges(ctx.changes[:0])
			return err
		})
	}
	if err != nil { // a failed handler changes nothing
		i.undo()
		return i.failed(t, e, err)
	}
	x := e.Outcome()
	x.Body = body
	x.HasSideEffects = t.hasSideEffects()
	x.Waits = t.waits
	if isQuery {
		return x
	}
	existed := i.st.exists // a Delete discards i.st below
	x.Changes = append(changes, i.applyDeferred(t)...)
	if !existed && !kinds.ChangesState(x.Changes) && i.d.isWrite(e.Method) {
		// The first write creates the key. A zero state has no pages, so it needs this one.
		x.Changes = append(x.Changes, i.d.schemaChange())
	}
	x.Stop = t.stop
	x.Reason = t.reason
	// After PassToRun, the first write of Run follows at once, and can share this commit.
	x.Lingers = t.passed != nil
	i.passed.Store(t.passed)
	return x
}

// dedupTable returns the key's dedup table. A large table is cached in i.dedup; a small one is
// rebuilt for each message.
func (i *instance) dedupTable(e *protocol.Execute) *dedup.Table {
	if i.dedup != nil {
		return i.dedup
	}
	table := dedup.Load(e, dedup.Answers)
	if table.Big() {
		i.dedup = table
	}
	return table
}

// runQuery runs f as a read-only handler. It returns an error if it detects that f changed, or asked
// to change, anything.
func (i *instance) runQuery(t *Turn, method string, f func() error) error {
	t.beginQuery()
	i.st.freeze()
	err := i.protected(method, f)
	i.st.unfreeze()
	misuse := t.endQuery()
	if err == nil {
		err = misuse
	}
	if name := i.st.changedField(); err == nil && name != "" {
		err = protocol.Errorf(protocol.AppFailed, "query %s of type %s changes %s; make it a Handle",
			displayName(method), i.d.Name, name)
	}
	return err
}

// callIntercepted dispatches a message to its handler through the member's incoming interceptors.
func (i *instance) callIntercepted(ctx context.Context, t *Turn, e *protocol.Execute) (body []byte, err error) {
	err = calls.Intercept(ctx, i.h.cfg.Incoming, &e.Request, func(ctx context.Context) (err error) {
		body, err = i.call(ctx, t, e)
		return err
	})
	return body, err
}

// call dispatches a message to its handler or to an internal function.
func (i *instance) call(ctx context.Context, t *Turn, e *protocol.Execute) ([]byte, error) {
	state := i.st.ptr.Interface()
	t.called = true
	switch e.Method {
	case protocol.TouchMethod, protocol.IdleMethod: // updateBackgroundWork acts on these
		return nil, nil
	case convertMethod: // the state is converted, and prepareCommit updates the indexes
		return nil, nil
	case doneMethod: // stopping removes the @active marker, so the sweep does not restart Run
		t.stop = true
		return nil, nil
	case doMethod: // Self.Do, through which Run changes the state
		return nil, i.runJob(ctx, e.Body, state)
	case timerMethod, pollMethod: // the timer of a write, and that of a query
		return i.runTimerHandler(ctx, e.Body)
	}
	m := i.d.methods[e.Method]
	if m == nil {
		return nil, i.d.NoMethod(e.Method)
	}
	if bytes, err := m.reserveDecoded(t, e); err != nil {
		return nil, err
	} else if bytes > 0 {
		defer i.h.cfg.Messages.Release(bytes)
	}
	return m.Handle(ctx, state, e.Body)
}

// failed returns the outcome of a handler that returned err. If err came from a call to another
// actor, the body holds its error class.
func (i *instance) failed(t *Turn, e *protocol.Execute, err error) *protocol.Executed {
	x := failed(e, err)
	x.AppCode = i.d.CodeOf(err)
	x.HasSideEffects = t.hasSideEffects()
	if m := t.received; m != nil && t.IsListedOnlyBy(m.Origin.Type, err) {
		x.AppCode = CodeUnlisted
	}
	x.Body = calls.PassOn(err, x.HasSideEffects)
	x.Skipped = !t.called || e.IdempotencyKey != "" && !isFinal(err)
	return x
}

// isFinal reports whether an idempotency key keeps the error of a handler. The classes count here too,
// because the verdict ignores the class of an error that the type lists.
func isFinal(err error) bool {
	if own, ok := errors.AsType[*rpc.HandlerError](err); ok && own.IsNotFinal {
		return false
	}
	class := rpc.ClassOf(err)
	return class != rpc.ErrUnavailable && class != rpc.ErrOverloaded
}

// undo rolls back the changes of a failed handler.
func (i *instance) undo() {
	if i.protected("undo", i.st.undo) != nil {
		i.Discard() // the next message loads the state again and reports what is wrong
	}
}

// updateBackgroundWork applies the rule for the @active marker to the outcome of a message, and
// starts or wakes the actor's Run function.
func (i *instance) updateBackgroundWork(e *protocol.Execute, x *protocol.Executed) {
	if !hostMethodOf(e.Method).isJob && len(x.Changes) > 0 { // Run knows its own changes
		syncx.Signal(i.changed)
	}
	i.hasWork = kinds.UpdateActiveMarker(e, x, i.backgroundWork(e))
	if i.hasWork && i.loadState != notLoaded {
		i.startRun()
	}
}

// backgroundWork returns the work that the actor has after message e.
func (i *instance) backgroundWork(e *protocol.Execute) kinds.Work {
	switch {
	case i.d.Run == nil:
		return kinds.NoWork
	case i.d.HasWork == nil:
		return kinds.StoppableWork
	case i.loadState == notLoaded: // a failure has discarded the state, so the stored marker still describes it
		if protocol.IsActive(e.State) {
			return kinds.PendingWork
		}
	case i.d.HasWork(i.st.ptr.Interface()):
		return kinds.PendingWork
	}
	return kinds.NoWork
}

// startRun starts the actor's background function, Type.Run, unless it has none or it was started.
func (i *instance) startRun() {
	if i.d.Run != nil && !i.runStarted && !i.ended {
		i.runStarted = true
		i.changed = make(chan struct{}, 1)
		i.h.wg.Go(i.superviseRun)
	}
}

// workContext returns the parent context for the Run function. It is cancelled when the activation ends
// or by interrupt. Work that begins after an interrupt gets a new context.
func (i *instance) workContext() context.Context {
	i.workMu.Lock()
	defer i.workMu.Unlock()
	if i.workCtx == nil {
		i.workCtx, i.stopWork = context.WithCancel(&i.ctx)
	}
	return i.workCtx
}

// interrupt cancels the contexts of the actor's running handler and background Run function.
// What starts later is not affected.
func (i *instance) interrupt() {
	i.interrupts.Add(1)
	if ctx := i.running.Load(); ctx != nil {
		ctx.end()
	}
	i.workMu.Lock()
	defer i.workMu.Unlock()
	if i.workCtx != nil {
		i.stopWork()
		i.workCtx = nil
	}
}

// end cleans up after the activation has ended: it stops timers and calls
// OnDeactivate. Repeated calls have no effect.
func (i *instance) end(reason string) {
	i.ctx.end()
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.ended {
		return
	}
	i.ended = true
	cancelTimers(i.timers)
	// OnDeactivate must not see a state that was discarded or deleted.
	if i.d.OnDeactivate == nil || i.loadState == notLoaded || reason == deletedByOperator || reason == erased {
		return
	}
	err := i.protected("OnDeactivate", func() error {
		if _, err := i.st.restoreScanned(); err != nil {
			return err
		}
		i.d.OnDeactivate(&i.ctx, i.st.ptr.Interface(), reason)
		return nil
	})
	if err != nil {
		i.h.log.Warn("deactivation failed", "key", i.key.Hashed(), "error", i.redact(err))
	}
}
