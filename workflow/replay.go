package workflow

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"chainmail/internal/actors/host"
)

// replay is one call of a workflow function, from its start until the run waits or the function
// returns. The function, and each function given to Go, is a branch with a goroutine of its own. One
// branch runs at a time, until it blocks in a step.
//
// Branches may share variables, so each replay must run them in the same order. A step returns only
// when no branch can run, even if it is in the history. Of the steps that have ended, the one with
// the lowest EndNumber returns first.
type replay struct {
	def      *definition
	host     *host.Turn
	observer host.StepObserver
	loaded

	ctx   context.Context // ends with the replay; a *fault as its cause pauses the run
	abort context.CancelCauseFunc

	// These belong to the branch that is running, or to the execution if none is. After abort, a
	// branch may still be running.
	names   map[string]bool // of the steps so far
	current *branch
	ready   []*branch
	blocked []*request        // their steps have not ended, as far as the replay knows
	ended   []*request        // their steps have ended, and have not returned yet; sorted by EndNumber
	latest  *request          // has the highest EndNumber of those that have returned; nil at first
	answers map[uint64]string // not committed yet, by the number of the update
	ending  *ending           // nil until the function has returned

	inFunction atomic.Bool   // the current branch runs code of the application; see enter
	yielded    chan struct{} // the current branch has blocked or ended
}

// loaded is a copy of what a replay needs of the run's state.
type loaded struct {
	run         header
	input       string
	history     map[string]step // the steps that the replay has not asked for yet
	parentTypes map[string]bool
}

// branch is one goroutine of a workflow function: the main one, or one that Go has started.
type branch struct {
	resume    chan struct{}
	endNumber uint64 // the highest step.EndNumber that it has waited for
	isDone    bool
	waiters   []*branch
}

const (
	// maxNameBytes is the maximum length of a step's name.
	maxNameBytes = 256
	// watchdogTimeout is how long a branch may run without blocking in a step.
	watchdogTimeout = 30 * time.Second
)

// newStepHint ends the reason of a pause at a step that the history does not have at that place.
const newStepHint = "finish the rollout, or keep the former steps for runs of this Version"

func (s *state) loadForReplay() loaded {
	l := loaded{s.Run, s.Input, maps.Collect(s.Steps.All()), map[string]bool{}}
	maps.DeleteFunc(l.history, func(name string, _ step) bool { return isCompensation(name) })
	for _, parent := range s.Parents.All() {
		l.parentTypes[parent.Type] = true
	}
	return l
}

func newReplay(x *execution, l loaded) *replay {
	return &replay{def: x.def, host: x.host, observer: x.observer, loaded: l,
		names: map[string]bool{}, answers: map[uint64]string{}, yielded: make(chan struct{}, 1)}
}

func (x *replay) start(ctx context.Context) {
	x.ctx, x.abort = context.WithCancelCause(ctx)
	x.spawn(func() {
		e := x.def.function(Context{x}, x.input)
		x.enter()
		x.ending = &e
	})
}

// fault returns the mistake that has aborted the replay, or nil.
func (x *replay) fault() *fault {
	f, _ := errors.AsType[*fault](context.Cause(x.ctx))
	return f
}

// isCurrent reports whether the run still needs this replay. x may be nil.
func (x *replay) isCurrent(t *turn) bool {
	return x != nil && t.Run.Nonce == x.run.Nonce && t.Run.Status == Running && !t.Run.HasOutcome
}

// runBranches lets the branches run until all are blocked or done, or the replay is aborted.
func (x *replay) runBranches() {
	watchdog := time.NewTimer(watchdogTimeout)
	defer watchdog.Stop()
	for x.ctx.Err() == nil && x.canRun() {
		x.current = x.nextBranch()
		x.current.resume <- struct{}{}
		watchdog.Reset(watchdogTimeout)
		select {
		case <-x.yielded:
		case <-x.ctx.Done():
		case <-watchdog.C:
			x.abort(faultf("the workflow function has been blocked for %s outside a step; "+
				"use First in place of channels, and do I/O in a Step", watchdogTimeout))
		}
	}
}

// canRun reports whether a branch can run without another commit.
func (x *replay) canRun() bool { return len(x.ready) > 0 || len(x.ended) > 0 }

// nextBranch removes the branch whose turn it is from its queue, and returns it.
func (x *replay) nextBranch() *branch {
	if len(x.ready) > 0 {
		b := x.ready[0]
		x.ready = x.ready[1:]
		return b
	}
	r := x.ended[0]
	x.ended = x.ended[1:]
	if x.latest == nil || r.ended.EndNumber > x.latest.ended.EndNumber {
		x.latest = r
	}
	return r.branch
}

// position returns the highest EndNumber of the steps that have returned, or 0.
func (x *replay) position() uint64 {
	if x.latest == nil {
		return 0
	}
	return x.latest.ended.EndNumber
}

// isOutOfOrder reports whether a step has returned although an earlier one had ended. That happens
// because the result of an attempt returns before its commit, and a reply or a timer may come first.
// It also corrects the EndNumber of x.latest, which is known only after that commit.
func (x *replay) isOutOfOrder(t *turn) bool {
	if x.latest == nil {
		return false
	}
	latest, _ := t.Steps.Get(x.latest.name)
	x.latest.ended.EndNumber = latest.EndNumber // execution.onResult could only estimate it
	return slices.ContainsFunc(x.blocked, func(r *request) bool {
		s, _ := t.Steps.Get(r.name)
		return s.Status.HasEnded() && s.EndNumber < latest.EndNumber
	})
}

// advance stores what the function has done, and begins or continues the steps that its branches
// wait for. It sets next.replay if the function can continue without a message to the run.
func (x *replay) advance(t *turn, next *round) *fault {
	if x.isOutOfOrder(t) {
		// Later replays would not repeat what the function has done since the last commit. None of
		// that is stored yet, so a new replay can take over.
		return nil
	}
	if f := t.storeAnswers(x.answers); f != nil {
		return f
	}
	clear(x.answers)
	switch {
	case x.ending != nil:
		return t.onReturn(x.ending, x.names)
	case len(x.blocked) == 0:
		return faultf("all branches wait for each other")
	}
	var deferred *request // the history has no room for it
	mayFreeSpace := false
	// A First comes after the steps that may end its futures.
	byFutures := func(a, b *request) int { return cmp.Compare(len(a.futures), len(b.futures)) }
	for _, r := range slices.SortedStableFunc(slices.Values(x.blocked), byFutures) {
		s, exists := t.Steps.Get(r.name)
		switch {
		case exists:
			// A step that has begun continues. The cases below only keep new ones from beginning.
		case t.isCanceled():
			t.setOutcome(ownFailure(t.Run.CancelCode))
			return nil
		case r.step.isMessage() && t.host.OutboxIsFull():
			// The messages of steps are exempt from the limit of the outbox, so this is their backpressure.
			next.mustPoll = true
			continue
		case !t.mayBegin(r, t.host.StateLimit()):
			deferred = cmp.Or(deferred, r)
			continue
		}
		if f := x.advanceStep(t, r, s, next); f != nil {
			return f
		}
		mayFreeSpace = mayFreeSpace || !r.step.isWait()
	}
	t.Run.IsFull = deferred != nil
	// A step that could not begin is not in the history. If Passed were above it, a later replay
	// would take it for one that a new program has added.
	if deferred == nil && !next.mustPoll {
		t.Run.Passed = x.position() + 1
	}
	switch {
	case x.canRun() || t.Run.RunningSteps > 0 || next.mustPoll:
		// The function can continue without a message, so keeping the replay saves starting another.
		next.replay = x
	case t.Run.IsFull && !mayFreeSpace: // otherwise a step will end, and release what it has reserved
		return historyIsFull(stepLabel(deferred.name))
	default:
		t.Run.Status = Waiting
		t.releaseSlots(x.names) // a new program may have removed or moved a step
	}
	return nil
}

// advanceStep begins or continues one step. s is its entry in the history, or zero if it has none.
func (x *replay) advanceStep(t *turn, r *request, s step, next *round) (f *fault) {
	if s.Status == "" {
		if former := x.displacedStep(t, r); former != "" {
			return faultf("step %q is new, and the run has taken step %q at or after its place; %s", r.name, former, newStepHint)
		}
		if s, f = t.beginStep(r); f != nil {
			return f
		}
	}
	futureMayEnd := len(r.futures) > 0 && x.canRun() // it may then be the earliest case
	if s.isWait() && s.isOpen() && !futureMayEnd {
		s = t.advanceWait(r, s)
	}
	switch {
	case s.Status.HasEnded():
		x.unblock(r, s) // the branch runs only if this turn is committed
	case s.Kind == KindStep:
		a, f := t.beginAttempt(r, s)
		if a != nil {
			next.starts = append(next.starts, a)
		}
		return f
	}
	return nil
}

// displacedStep returns the name of a step that the run has begun at or after the place of the new step r, and
// that the replay has not asked for, or "". All branches must be blocked, so that none is about to ask.
//
// header.Passed does not suffice. It stays behind while a step cannot begin, and is reset when one is
// deleted or reopened. A new program is likely to arrive just then.
func (x *replay) displacedStep(t *turn, r *request) string {
	// Such a run retries failed steps, so it meets them before those that have followed; see reopenFailedSteps.
	mayBeRetry := isCompensationTag(t.Origin.Starter)
	for name, s := range x.history {
		isAlike := s.Kind == r.step.Kind && s.Method == r.step.Method && r.checksums.changedField(s.Checksums) == ""
		if s.Number > r.position && (!mayBeRetry || isAlike && !s.isWait()) {
			return name
		}
	}
	return ""
}

// unblock passes a step that has ended to the branch that waits for it, if r is of this replay.
func (x *replay) unblock(r *request, ended step) {
	if i := slices.Index(x.blocked, r); i >= 0 {
		x.blocked = slices.Delete(x.blocked, i, i+1)
		r.ended = ended
		x.enqueue(r)
	}
}

// enqueue adds a request whose step has ended to x.ended.
func (x *replay) enqueue(r *request) {
	i, _ := slices.BinarySearchFunc(x.ended, r, func(a, b *request) int {
		return cmp.Compare(a.ended.EndNumber, b.ended.EndNumber)
	})
	x.ended = slices.Insert(x.ended, i, r)
}

// spawn starts f as a new branch, which runs only when runBranches lets it. f must call x.enter
// before it returns.
func (x *replay) spawn(f func()) *branch {
	b := &branch{resume: make(chan struct{}, 1)}
	x.ready = append(x.ready, b)
	run := func() {
		x.waitForTurn(b)
		x.leave()
		f()
		b.isDone = true
		x.ready = append(x.ready, b.waiters...)
		x.yielded <- struct{}{}
	}
	go protect("the workflow function", run, func(f *fault) { x.abort(f) })
	return b
}

// protect calls f. It calls onFault if f panics or ends its goroutine.
func protect(what string, f func(), onFault func(*fault)) {
	hasReturned := false
	defer func() {
		if p := recover(); p != nil {
			onFault(faultf("%s panicked: %v%s", what, p, applicationStack()))
		} else if !hasReturned {
			onFault(faultf("%s ended its goroutine", what))
		}
	}()
	f()
	hasReturned = true
}

// applicationStack formats the stack of the caller, without the frames of the runtime and of this
// package.
func applicationStack() string {
	var stack strings.Builder
	callers := make([]uintptr, 32)
	frames := runtime.CallersFrames(callers[:runtime.Callers(1, callers)])
	own := reflect.TypeFor[Context]().PkgPath() + "."
	for f, _ := frames.Next(); f.PC != 0; f, _ = frames.Next() {
		if !strings.HasPrefix(f.Function, "runtime.") && !strings.HasPrefix(f.Function, own) {
			fmt.Fprintf(&stack, "\n%s\n\t%s:%d", f.Function, f.File, f.Line)
		}
	}
	return stack.String()
}

// The remaining methods run on the goroutine of a branch.

// pause pauses the run because of a mistake in its program, with the formatted reason. It aborts
// the replay, and ends the calling goroutine.
func (x *replay) pause(format string, args ...any) {
	x.abort(faultf(format, args...))
	runtime.Goexit()
}

func (x *replay) encodeOrPause(what string, v any) string {
	encoded, err := encodeValue(v)
	if err != nil {
		x.pause("%s cannot be stored: %v", what, err)
	}
	return string(x.host.Sendable([]byte(encoded)))
}

// enter marks the passage from the application's workflow code into this package, and x.leave the
// way back. A branch may use the fields of x only in between. enter ends the goroutine if the
// replay is over. A returned error would not do, because the function could mistake it for a
// failed step.
func (x *replay) enter() {
	if x.ctx.Err() != nil {
		runtime.Goexit()
	}
	if !x.inFunction.CompareAndSwap(true, false) {
		x.pause("package workflow was called inside a Step or in a goroutine; move the call out, or use workflow.Go")
	}
}

func (x *replay) leave() { x.inFunction.Store(true) }

// block suspends the current branch, so that others can run. It returns when it is resumed.
func (x *replay) block() {
	b := x.current
	x.yielded <- struct{}{}
	x.waitForTurn(b)
}

func (x *replay) waitForTurn(b *branch) {
	select {
	case <-b.resume:
	case <-x.ctx.Done():
		runtime.Goexit()
	}
}

// join blocks the current branch until another one is done.
func (x *replay) join(b *branch) {
	if !b.isDone {
		b.waiters = append(b.waiters, x.current)
		x.block()
	}
	x.current.endNumber = max(x.current.endNumber, b.endNumber)
}

// lookUp returns a step's entry in the run's history, or zero. It pauses the run if the step's name
// is invalid, is used twice, or was recorded for another step or message.
func (x *replay) lookUp(r *request) step {
	s, isRecorded := x.history[r.name]
	want := r.step
	if want.Kind == KindChild && want.Key == "" {
		// The history has the generated ID, so the comparison below needs it too.
		want.Key = childID(x.host.Key(), x.run.Nonce, s.Number)
	}
	switch {
	case r.name == "" || len(r.name) > maxNameBytes:
		x.pause("the name of step %.64q has %d bytes; 1 to %d are allowed", r.name, len(r.name), maxNameBytes)
	case isCompensation(r.name):
		x.pause("the name of step %q begins with %q, which is reserved for compensations", r.name, undoPrefix)
	case x.names[r.name]:
		x.pause("the name %q is used for two steps; in a loop, add the index to it", r.name)
	case !isRecorded && x.position() < x.run.Passed:
		// The run may have done its work under another name. And other branches would run ahead of this
		// one, and might see other values of shared variables.
		x.pause("step %q is new, and the run has passed its place; %s", r.name, newStepHint)
	case !isRecorded:
	case s.Kind != want.Kind || s.Kind == KindAwait && s.Signals != want.Signals:
		x.pause("step %q was recorded as another kind of step, or for another signal; restore it, or test Version", r.name)
	case s.isMessage() && (s.target() != want.target() || s.Method != want.Method):
		x.pause("step %q was sent to %s of %s, and is now for %s of %s; choose the receiver in a Step, or test Version",
			r.name, s.Method, s.target(), want.Method, want.target())
	case s.Checksums != want.Checksums:
		// A new program may add and remove fields, so only those that both sides have must match.
		if field := r.checksums.changedField(s.Checksums); field != "" {
			x.pause("step %q was sent with another value of %s; compute it in a Step, "+
				"sort the keys of a map, or test Version", r.name, field)
		}
	}
	x.names[r.name] = true
	delete(x.history, r.name)
	return s
}

// await returns a step's entry in the history once the step has ended.
func (x *replay) await(r *request) step {
	r.ended = x.lookUp(r)
	r.branch = x.current
	r.position = x.position()
	if r.ended.Status.HasEnded() {
		x.enqueue(r)
	} else {
		x.blocked = append(x.blocked, r)
	}
	x.block()
	if r.ended.Result.isLost() {
		x.pause("%v", resultIsLost(r.name, r.ended))
	}
	x.current.endNumber = max(x.current.endNumber, r.ended.EndNumber)
	if x.observer != nil {
		id, _ := x.run.stepID(x.def.typ.Name, x.host.Key(), r.name)
		x.observer.AfterStep(x.host.Member(), id)
	}
	return r.ended
}
