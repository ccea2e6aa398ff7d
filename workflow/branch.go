package workflow

import (
	"reflect"
	"runtime"
	"runtime/debug"
	"strings"
)

// This file has the methods of execution that run on the goroutine of a branch.

// spawn starts f as a new branch of the run: a goroutine that runs only when the scheduler lets
// it. f must call x.enter before it returns.
func (x *execution) spawn(f func()) {
	b := make(branch, 1)
	x.branches, x.ready = x.branches+1, append(x.ready, b)
	go x.protect("the workflow function", func() {
		x.waitForTurn(b)
		x.leave()
		f()
		x.branches--
		x.yielded <- struct{}{}
	})
}

// protect calls f, and pauses the run if f panics or ends its goroutine.
func (x *execution) protect(what string, f func()) {
	hasReturned := false
	defer func() {
		if p := recover(); p != nil {
			_, stack, _ := strings.Cut(string(debug.Stack()), "\npanic(")
			stack, _, _ = strings.Cut(stack, "\n"+reflect.TypeFor[Context]().PkgPath()+".") // only the application's frames
			lines := strings.SplitN(stack, "\n", 3)                                         // the first two are the frame of panic itself
			x.abort(faultf("%s panicked: %v\n%s", what, p, lines[len(lines)-1]))
		} else if !hasReturned && x.ctx.Err() == nil {
			x.abort(faultf("%s ended its goroutine", what))
		}
	}()
	f()
	hasReturned = true
}

// pause pauses the run because of a mistake in its program, with the formatted reason. It aborts
// the execution, and ends the calling goroutine.
func (x *execution) pause(format string, args ...any) {
	x.abort(faultf(format, args...))
	runtime.Goexit()
}

func (x *execution) encodeOrPause(what string, v any) string {
	encoded, err := encodeValue(v)
	if err != nil {
		x.pause("%s cannot be stored: %v", what, err)
	}
	return encoded
}

// enter marks the passage from the application's workflow code into this package, and x.leave the
// way back. A branch may use the fields of x only in between. enter ends the goroutine if the
// execution is over. A returned error would not do, because the function could mistake it for a
// failed step.
func (x *execution) enter() {
	if x.ctx.Err() != nil {
		runtime.Goexit()
	}
	if !x.inFunction.CompareAndSwap(true, false) {
		x.pause("the workflow.Context was used inside a Step or in a goroutine; use workflow.Go for parallel steps")
	}
}

func (x *execution) leave() { x.inFunction.Store(true) }

// block suspends the running branch of the workflow function, so that others can run. It returns
// when the scheduler resumes the branch.
func (x *execution) block() {
	b := x.current
	x.yielded <- struct{}{}
	x.waitForTurn(b)
}

func (x *execution) waitForTurn(b branch) {
	select {
	case <-b:
	case <-x.ctx.Done():
		runtime.Goexit()
	}
}

// lookUp returns a step's entry in the run's history, if it has one. It pauses the run if the
// step's name is invalid, is used twice, or was recorded for another kind of step.
func (x *execution) lookUp(r *request) (s step, isRecorded bool) {
	switch s, isRecorded = x.history[r.name]; {
	case r.name == "" || len(r.name) > maxNameBytes:
		x.pause("the name of step %.64q has %d bytes; 1 to %d are allowed", r.name, len(r.name), maxNameBytes)
	case x.names[r.name]:
		x.pause("the name %q is used for two steps; in a loop, add the index to it", r.name)
	case isRecorded && (s.Kind != r.step.Kind || s.IsCompensation != r.step.IsCompensation || s.Signal != r.step.Signal):
		x.pause("step %q was recorded as another kind of step, or for another signal; give it a new name", r.name)
	}
	x.names[r.name] = true
	return s, isRecorded
}

// await returns the result of a step, from the history or once the step has ended.
func (x *execution) await(r *request) result {
	s, isRecorded := x.lookUp(r)
	if r.result = s.Result; !s.Status.HasEnded() {
		if !isRecorded {
			x.record(r.size(), func(*turn) {})
		}
		r.branch, x.blocked = x.current, append(x.blocked, r)
		x.block()
	}
	if x.observer != nil {
		x.observer.AfterStep(x.turn.Member(), x.stepID(r.name))
	}
	return r.result
}
