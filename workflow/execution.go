package workflow

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"chainmail/engine/core"
	"chainmail/internal/calls"
	"chainmail/internal/host"
	"chainmail/rpc"
)

// execution is one call of a workflow function, from its start until the run waits or ends.
//
// The function and each function given to Go is a branch with a goroutine of its own. The scheduler lets one
// branch run at a time, until it blocks in a step. When all are blocked, it commits what they have recorded
// together with the beginning of their steps. So nothing acts on a result that is not committed.
//
//	goroutine  started by   ended by                           waited for by
//	scheduler  the host     the end of the execution           the host
//	branch     spawn        its return, or Goexit after abort  nobody
//	attempt    the commit   the return of the step's function  nobody
type execution struct {
	def      *definition
	turn     *host.Turn
	run      header            // as it was loaded
	observer host.StepObserver // nil unless a test crashes the run on purpose

	ctx   context.Context // ends with the execution; a *fault as its cause pauses the run
	abort context.CancelCauseFunc

	// These belong to the branch that is running, or to the scheduler if none is.
	history  map[string]step // as it was loaded
	names    map[string]bool // of the steps so far
	branches int             // that have not ended
	current  branch
	ready    []branch
	blocked  []*request

	inFunction atomic.Bool   // the current branch runs code of the application; see enter
	yielded    chan struct{} // the current branch has blocked or ended
	attempts   chan attempt

	mu           sync.Mutex // a branch may still be running after abort
	records      []func(*turn)
	recordsBytes int
}

// branch identifies one goroutine of a workflow function: the main one, or one that Go has
// started. It is the channel on which the scheduler resumes that goroutine.
type branch chan struct{}

// attempt is the outcome of calling the function of a Step.
type attempt struct {
	*request
	outcome result
	pause   time.Duration // before the next attempt; 0: there is none
}

const (
	// A run is paused after maxInterruptions without any progress, each within interruptionWindow of the last.
	maxInterruptions   = 10
	interruptionWindow = 10 * time.Minute
	// maxNameBytes is the maximum length of a step's name.
	maxNameBytes = 256
	// stepOverhead estimates the bytes that a step and its reminder take, apart from names and values.
	stepOverhead = 384
	// commitTimeout bounds one attempt to commit. commitPause is the pause before the next one, and before the
	// next look at a full outbox.
	commitTimeout = time.Minute
	commitPause   = 200 * time.Millisecond
)

// execute replays a run's workflow function and continues it, until the run waits, ends or is
// paused. It is the background Run function of the workflow's actor type.
func (d *definition) execute(ctx context.Context) error {
	x := &execution{def: d, turn: host.Current(ctx), names: map[string]bool{},
		yielded: make(chan struct{}, 1), attempts: make(chan attempt)}
	for _, dependency := range x.turn.Dependencies() {
		if o, ok := dependency.(host.StepObserver); ok {
			x.observer = o
		}
	}
	var input, metadata string
	err := x.commit(ctx, func(t *turn) error {
		input, metadata = t.Input, t.Origin.Metadata
		x.load(t)
		return nil
	})
	if err != nil || x.run.Status != Running {
		return err
	}
	x.ctx, x.abort = context.WithCancelCause(withMetadata(ctx, metadata))
	defer x.abort(nil)
	x.spawn(func() {
		e := d.function(Context{x}, input)
		x.enter()
		x.record(len(e.Value)+len(e.Error), func(t *turn) { t.noteReturn(e) })
	})
	if f, ok := errors.AsType[*fault](x.schedule()); ok {
		x.abort(f)
		return x.commit(ctx, func(t *turn) error {
			switch {
			case !x.isCurrent(t):
			case f.isFull && t.Run.IsCanceled: // the function cannot even record the cancellation
				t.noteReturn(ending{result: failure(d.typ, ErrCanceled)})
				t.finish()
			default:
				x.applyRecords(t) // if they do not fit, they are dropped, and their steps run again
				t.pause(f.reason)
			}
			return nil
		})
	}
	return ctx.Err()
}

// load copies the run's history into x for a replay. It pauses the run instead if it was
// interrupted too often, or was started by a later version of the workflow.
func (x *execution) load(t *turn) {
	if t.Run.Status == Running && !t.isWoken && x.observer == nil {
		t.noteInterruption()
	}
	switch t.isWoken = false; {
	case t.Run.Status != Running:
	case strings.Count(t.Run.Restarts, " ") >= maxInterruptions:
		t.pause(fmt.Sprintf("the run was interrupted %d times without progress, and may be killing its process; "+
			"check the logs of the members, and resume it", maxInterruptions))
	case t.Run.Version > x.def.Version:
		t.pause(fmt.Sprintf("the run has version %d, and member %s has only version %d; upgrade that member",
			t.Run.Version, t.host.Member(), x.def.Version))
	default:
		x.history = make(map[string]step, t.Steps.Len())
		for name, s := range t.Steps.All() {
			x.history[name] = s
		}
	}
	x.run = t.Run
}

// noteInterruption counts a restart of the run by this process, so that a run that keeps killing
// its process can be paused. Each process counts once, because two members that disagree on the
// owner of a key interrupt each other many times a second.
func (t *turn) noteInterruption() {
	if t.now-t.Run.LastRestart > int64(interruptionWindow) {
		t.Run.Restarts = ""
	}
	if process := fmt.Sprintf("%x ", t.host.Process()); !strings.Contains(t.Run.Restarts, process) {
		t.Run.Restarts, t.Run.LastRestart = t.Run.Restarts+process, t.now
	}
}

// commit changes the run's state: it calls f in a turn of the run's actor, and returns after the
// commit. It repeats that while the key is unavailable or overloaded, so f must be idempotent.
func (x *execution) commit(ctx context.Context, f func(*turn) error) error {
	for {
		bounded, done := context.WithTimeout(ctx, commitTimeout)
		err := x.turn.Do(bounded, func(ctx context.Context, s any) error { return f(x.def.newTurn(ctx, s.(*state))) })
		if done(); err == nil || !rpc.ClassOf(err).Transient() {
			return err
		}
		if !calls.Sleep(ctx, commitPause) {
			return context.Cause(ctx)
		}
	}
}

// isCurrent reports whether the run still belongs to this execution. It does not after Terminate, or if the
// commit that ends the execution is being repeated.
func (x *execution) isCurrent(t *turn) bool {
	return t.Run.Nonce == x.run.Nonce && t.Run.Started == x.run.Started && t.Run.Status == Running
}

// record queues a change of the run's state, of about n bytes, for the next commit.
func (x *execution) record(n int, change func(*turn)) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.records, x.recordsBytes = append(x.records, change), x.recordsBytes+n+stepOverhead
}

// applyRecords applies the queued changes to the run's state. It returns a fault instead if they
// would exceed the state's size limit.
func (x *execution) applyRecords(t *turn) *fault {
	x.mu.Lock()
	records, n := x.records, x.recordsBytes
	x.mu.Unlock()
	if f := t.checkCapacity(n); f != nil {
		return f
	}
	for _, change := range records {
		change(t)
	}
	return nil
}

// schedule is the main loop of an execution. It runs the branches of the workflow function one at
// a time and commits their steps, until the run waits or ends. A *fault means that the run must be
// paused.
func (x *execution) schedule() error {
	for {
		for len(x.ready) > 0 {
			x.current, x.ready = x.ready[0], x.ready[1:]
			x.current <- struct{}{}
			select {
			case <-x.yielded:
			case <-x.ctx.Done():
			}
			if x.ctx.Err() != nil {
				return context.Cause(x.ctx)
			}
		}
		steps, err := x.commitSteps()
		if err != nil || steps == nil {
			return err
		}
		if x.collect(x.dispatch(steps)); x.ctx.Err() != nil {
			return context.Cause(x.ctx)
		}
	}
}

// commitSteps commits the queued changes of the run, and begins or continues the steps that its
// branches wait for. It returns their entries in the history, in the order of x.blocked, or nil if
// the execution is over.
func (x *execution) commitSteps() (steps []step, _ error) {
	err := x.commit(x.ctx, func(t *turn) (err error) {
		steps, err = x.advanceAll(t)
		return err
	})
	if _, isFault := errors.AsType[*fault](err); err != nil && !isFault && x.ctx.Err() == nil {
		return nil, faultf("the history cannot be stored: %v", err)
	}
	return steps, cmp.Or(context.Cause(x.ctx), err)
}

// advanceAll applies the queued changes of the run, and begins or continues each step that a
// branch waits for, all in one turn. It returns the steps' entries in the history, or nil if the
// execution is over.
func (x *execution) advanceAll(t *turn) ([]step, error) {
	select {
	case <-x.turn.Changed(): // this turn sees those changes
	default:
	}
	if !x.isCurrent(t) {
		return nil, nil
	}
	switch f := x.applyRecords(t); {
	case f != nil:
		return nil, f
	case x.branches == 0:
		t.finish()
		return nil, nil
	case len(x.blocked) == 0:
		return nil, faultf("all branches wait for each other")
	}
	steps, hasWork := make([]step, len(x.blocked)), false
	for i, r := range x.blocked {
		var f *fault
		if !r.isAttempting {
			steps[i], f = t.advance(r)
		}
		if f != nil {
			return nil, f
		}
		hasWork = hasWork || steps[i].Status != Waiting
	}
	if !hasWork {
		if t.Run.Status = Waiting; t.Run.OpenSteps > len(steps) { // a new program has removed or moved a step
			t.releaseSlots(x.names)
		}
		return nil, nil
	}
	return steps, nil
}

// dispatch acts on the steps that were just committed: it resumes the branches whose steps have
// ended, and starts the functions of the steps that may run. It reports whether a step waits
// because the outbox is full.
func (x *execution) dispatch(steps []step) (mustPoll bool) {
	x.mu.Lock()
	x.records, x.recordsBytes = nil, 0
	x.mu.Unlock()
	left := x.blocked[:0]
	for i, r := range x.blocked {
		switch s := &steps[i]; {
		case s.Status.HasEnded():
			r.result, x.ready = s.Result, append(x.ready, r.branch)
			continue
		case s.Status == Running:
			r.isAttempting = true
			go x.attempt(r, s.Failures)
		case s.Status == Pending:
			mustPoll = true
		}
		left = append(left, r)
	}
	x.blocked = left
	return mustPoll
}

// collect gathers the outcomes of the step functions that have returned. If no branch can run, it
// first waits for such an outcome, for a change of the run's state, or, with mustPoll, for a short
// time.
func (x *execution) collect(mustPoll bool) {
	var poll <-chan time.Time
	if mustPoll {
		poll = time.After(commitPause)
	}
	if len(x.ready) == 0 {
		select {
		case a := <-x.attempts:
			x.onAttempt(a)
		case <-x.turn.Changed():
		case <-poll:
		case <-x.ctx.Done():
		}
	}
	for {
		select {
		case a := <-x.attempts:
			x.onAttempt(a)
		default:
			return
		}
	}
}

func (x *execution) onAttempt(a attempt) {
	a.isAttempting = false
	x.record(len(a.outcome.Value)+len(a.outcome.Error), func(t *turn) { t.endAttempt(a.name, a.outcome, a.pause) })
	if a.pause == 0 {
		x.blocked = slices.DeleteFunc(x.blocked, func(r *request) bool { return r == a.request })
		a.result, x.ready = a.outcome, append(x.ready, a.branch)
	}
}

// attempt calls the function of a Step, which has failed the given number of times before.
func (x *execution) attempt(r *request, failures int) {
	x.protect(stepLabel(r.name), func() {
		ctx := context.WithValue(x.ctx, stepIDKey{}, x.stepID(r.name))
		if r.retry.Timeout > 0 {
			var done context.CancelFunc
			ctx, done = context.WithTimeout(ctx, r.retry.Timeout)
			defer done()
		}
		var value any
		err := x.turn.Intercept(ctx, "step:"+r.name, func(ctx context.Context) (err error) {
			value, err = r.function(ctx)
			return err
		})
		if x.ctx.Err() != nil { // the execution has ended and may have caused the error, so record nothing
			return
		}
		a := attempt{request: r}
		if err == nil {
			a.outcome.Value = x.encodeOrPause("the result of "+stepLabel(r.name), value)
		} else if a.outcome = failure(x.def.typ, err); a.outcome.Code < core.AppListed && r.retry.allows(failures+1) {
			a.pause = r.retry.pause(failures + 1)
		}
		select {
		case x.attempts <- a:
		case <-x.ctx.Done():
		}
	})
}

func (x *execution) stepID(name string) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %d %q", x.def.typ.Name, x.turn.Key(), x.run.Nonce, name))
	return hex.EncodeToString(sum[:16])
}
