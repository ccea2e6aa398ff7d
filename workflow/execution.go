package workflow

import (
	"context"
	"fmt"
	"maps"
	"strings"
	"time"

	"chainmail/internal/actors/host"
	"chainmail/internal/syncx"
	"chainmail/rpc"
)

// execution runs the application's code for a run while that has work: replays of the workflow
// function, and attempts of steps and compensations.
//
// It works in rounds. The function runs until all its branches are blocked in steps. One commit then
// stores the results of the attempts that have returned, and the beginning of the next steps. Only
// after that do their attempts start. So nothing acts on a result that is not committed.
//
//	goroutine  started by    ended by                               waited for by
//	execution  the host      the end of the work or the activation  the host
//	branch     replay.spawn  its return, or the end of its replay   nobody
//	attempt    start         its function's return, or its timeout  the run; see cancelTimeout
//	function   attempt.run   its return                             the attempt, until its timeout; see abandoned.go
type execution struct {
	def      *definition
	host     *host.Turn
	ctx      context.Context
	observer host.StepObserver // nil unless a test crashes the run on purpose

	replay   *replay             // nil unless the function is running
	running  map[string]*attempt // by the name of the step
	returned []*attempt          // their results are not committed yet
	results  chan *attempt
	reports  map[string]string // of watchAbandoned; they are not committed yet
	waited   map[string]bool   // the steps for which awaitEarlier has returned
	hasBegun bool              // a round was committed
}

// round lists what an execution has to do after a commit.
type round struct {
	replay   *replay // the one that continues, a new one, or nil
	starts   []*attempt
	canceled []*attempt
	obsolete []*attempt // the run no longer waits for them

	abandoned map[string]string // state.Abandoned, if the run waits for it

	nonce    uint64 // header.Nonce
	sequence uint64 // header.Sequence
	mustPoll bool   // a step waits for room in the outbox, or is in turn.repeats
	hasWork  bool
}

const (
	// A run is paused after maxInterruptions without any progress, each within interruptionWindow of
	// the last.
	maxInterruptions   = 10
	interruptionWindow = 10 * time.Minute
	// commitTimeout bounds one attempt to commit. commitPause is the pause before the next one, and
	// before the next look at a full outbox.
	commitTimeout = time.Minute
	commitPause   = 200 * time.Millisecond
	// restorePause is the pause before the next look at a restore that runs must wait for.
	restorePause = time.Second
)

// execute is the background Run function of the workflow's actor type. It returns when the run
// waits, is paused or has ended, and no attempt is left.
func (d *definition) execute(ctx context.Context) error {
	ctx, done := context.WithCancel(ctx)
	defer done()
	x := &execution{def: d, host: host.Current(ctx), ctx: ctx, running: map[string]*attempt{}, results: make(chan *attempt),
		waited: map[string]bool{}}
	for _, dependency := range x.host.Dependencies() {
		if o, ok := dependency.(host.StepObserver); ok {
			x.observer = o
		}
	}
	for x.host.AwaitsRestore() {
		if !syncx.Sleep(ctx, restorePause) {
			return ctx.Err()
		}
	}
	if started, ok := x.host.TakePassed().(loaded); ok {
		// The handler that starts a run passes its state here, so that the start and the first step share
		// a commit. The start may never be committed. That is safe, because the function acts only through
		// steps, and the next round checks that the run exists.
		x.setReplay(newReplay(x, started))
		x.replay.runBranches()
	}
	for ctx.Err() == nil {
		switch next, err := x.commit(); {
		case err == nil && !next.hasWork:
			return nil
		case err == nil && next.abandoned != nil:
			x.apply(next)
			x.reports = x.watchAbandoned(next)
		case err == nil:
			x.apply(next)
			x.collect(next)
			if x.replay != nil {
				x.replay.runBranches()
			}
		case rpc.ClassOf(err).Transient():
			// The commit may have happened or not. A new replay starts from whatever is stored.
			x.setReplay(nil)
			syncx.Sleep(ctx, commitPause)
		case x.replay != nil && x.replay.fault() == nil:
			// A retry would fail again. The next round pauses the run, and stores no new step.
			x.replay.abort(faultf("the history cannot be stored: %v", err))
		default:
			// No replay is left to abort. The host restarts the execution with backoff.
			return err
		}
	}
	return ctx.Err()
}

// commit makes the changes of one round in a turn of the run's actor.
func (x *execution) commit() (*round, error) {
	ctx, done := context.WithTimeout(x.ctx, commitTimeout)
	defer done()
	next := new(round)
	err := x.host.Do(ctx, func(ctx context.Context, s any) error {
		select {
		case <-x.host.Changed(): // this turn sees those changes
		default:
		}
		t := x.def.newTurn(ctx, s.(*state))
		x.advance(t, next)
		t.isWoken = false
		if t.awaitsAbandoned() {
			next.abandoned = maps.Collect(t.Abandoned.All())
		}
		next.nonce = t.Run.Nonce
		next.sequence = t.Run.Sequence
		next.mustPoll = next.mustPoll || len(t.repeats) > 0
		next.hasWork = t.hasWork()
		return nil
	})
	if err != nil {
		for _, a := range next.starts { // they never start
			a.end()
		}
	}
	return next, err
}

// advance stores what has happened since the last round, and decides what happens next.
func (x *execution) advance(t *turn, next *round) {
	// A run that is Running although no turn has woken it has been through a crash or a move. Crashes
	// that a test causes on purpose do not count.
	if !x.hasBegun && !t.isWoken && t.Run.Status == Running && x.observer == nil {
		t.noteInterruption(t.now, t.host.Process())
	}
	if x.replay.isCurrent(t) && x.replay.fault() != nil {
		t.pause(x.replay.fault())
	}
	for _, a := range x.returned {
		if f := t.endAttempt(a); f != nil {
			t.pause(f)
		}
	}
	t.updateAbandoned(x.reports)
	// After an outage, a step would otherwise begin before the overdue reminder fires.
	if t.Origin.Deadline != 0 && t.now >= t.Origin.Deadline && !t.isEnding() {
		t.cancel(codeDeadline)
	}
	// The counts may match by chance if a commit with an unknown outcome has begun a compensation.
	if t.Run.RunningSteps > len(x.running) || t.Run.HasOutcome && t.Run.RunningSteps == 1 {
		for name, s := range t.openSteps {
			// No result will come for this step, so it would stay Running for ever.
			if s.Status == Running && x.running[name] == nil {
				t.onAttemptLost(name, s)
			}
		}
	}
	// After an abort, a branch may still be running and using the fields of the replay.
	if x.replay.isCurrent(t) && x.replay.ctx.Err() == nil {
		if f := x.replay.advance(t, next); f != nil {
			t.pause(f)
		}
	}
	t.conclude()
	// This repeats only for a canceled run. A fault starts its compensations, which need loading too.
	for next.replay == nil && t.Run.Status == Running {
		f := x.load(t, next)
		if f == nil {
			break
		}
		t.pause(f)
		t.conclude()
	}
	x.checkAttempts(t, next)
}

// load prepares the code that a running run needs: a replay, or an attempt of its compensation.
func (x *execution) load(t *turn, next *round) *fault {
	switch {
	case strings.Count(t.Run.Restarts, " ") >= maxInterruptions:
		return operatorFaultf("the run was interrupted %d times without progress, and may be killing its process; "+
			"check the logs of the members, and resume it", maxInterruptions)
	case t.Run.HasOutcome:
		a, f := t.attemptCompensation()
		if a != nil {
			next.starts = append(next.starts, a)
		} else if t.Run.RunningSteps == 0 {
			t.Run.Status = Waiting
		}
		return f
	case t.Run.Version > x.def.Version:
		return faultf("the run has version %d, and member %s has only version %d; upgrade that member",
			t.Run.Version, t.host.Member(), x.def.Version)
	}
	next.replay = newReplay(x, t.loadForReplay())
	return nil
}

// checkAttempts finds the running attempts whose contexts must be canceled.
func (x *execution) checkAttempts(t *turn, next *round) {
	isUndisturbed := !t.isCanceled() && !t.Run.HasOutcome && t.Run.RunningSteps == len(x.running)+len(next.starts)
	if isUndisturbed {
		return
	}
	for _, a := range x.running {
		switch s, isCurrent := t.stepOf(a); {
		case !isCurrent:
			next.obsolete = append(next.obsolete, a)
		case s.IsCanceled:
			a.isAwaited.Store(t.precedesCompensation(a.name))
			if s.Due == 0 || !t.needsOutcome(a.name) { // see outcomeTimeout
				next.canceled = append(next.canceled, a)
			}
		}
	}
}

// noteInterruption counts a restart of the run by a process, so that a run that keeps killing its
// process can be paused. Each process counts once, because two members that disagree on the owner
// of a key interrupt each other many times a second.
func (s *state) noteInterruption(now int64, process uint64) {
	if now-s.Run.LastRestart > int64(interruptionWindow) {
		s.Run.Restarts = ""
	}
	if id := fmt.Sprintf("%x ", process); !strings.Contains(s.Run.Restarts, id) {
		s.Run.Restarts += id
		s.Run.LastRestart = now
	}
}

// apply carries out a round that was committed.
func (x *execution) apply(next *round) {
	x.hasBegun = true
	x.returned = nil
	x.reports = nil
	for _, a := range next.canceled {
		a.cancel()
	}
	for _, a := range next.obsolete {
		a.cancel()
		delete(x.running, a.name)
	}
	for _, a := range next.starts {
		x.start(a)
	}
	if next.replay != x.replay {
		x.setReplay(next.replay)
	}
}

// setReplay ends the current replay, if there is one, and starts r unless it is nil.
func (x *execution) setReplay(r *replay) {
	if x.replay != nil {
		x.replay.abort(nil)
	}
	x.replay = r
	if r != nil {
		r.start(x.ctx)
	}
}

func (x *execution) start(a *attempt) {
	ctx, cancel := context.WithCancel(x.ctx)
	a.cancel = cancel
	x.running[a.name] = a
	if x.waited[a.name] {
		a.earlier = nil
	}
	go func() {
		a.result = a.run(ctx, x.host)
		cancel()
		if a.result.Code != 0 && a.isAwaited.Load() && a.leavesDoubt() {
			x.awaitEarlier(a)
		}
		if x.observer != nil && isCompensation(a.name) { // a replay reports the other steps
			x.observer.AfterStep(x.host.Member(), a.id)
		}
		select {
		case x.results <- a:
		case <-x.ctx.Done():
		}
	}()
}

// collect gathers the attempts that have returned. If no branch can run, it first waits for one of
// them, or for a change of the run's state.
func (x *execution) collect(last *round) {
	var poll <-chan time.Time
	if last.mustPoll {
		// Changed does not fire when the outbox gets room.
		poll = time.After(commitPause)
	}
	ctx := x.ctx
	if x.replay != nil {
		// An abort of the replay must end the wait too, so that the next round can pause the run.
		ctx = x.replay.ctx
	}
	if x.replay == nil || !x.replay.canRun() {
		select {
		case a := <-x.results:
			x.onResult(a, last.sequence)
		case <-x.host.Changed():
		case <-poll:
		case <-ctx.Done():
		}
	}
	// The other results that are ready share the next commit.
	for {
		select {
		case a := <-x.results:
			x.onResult(a, last.sequence)
		default:
			return
		}
	}
}

// onResult keeps the result of an attempt for the next commit. sequence is the run's latest number.
func (x *execution) onResult(a *attempt, sequence uint64) {
	if x.running[a.name] != a {
		return
	}
	delete(x.running, a.name)
	x.returned = append(x.returned, a)
	if a.hasWaited {
		x.waited[a.name] = true
	}
	// The branch continues at once, so that one commit ends this step and begins the next. See
	// replay.isOutOfOrder for the case that another step ends before that commit.
	if x.replay != nil && a.result.Code == 0 {
		x.replay.unblock(a.request, step{Status: Succeeded, Result: a.result, EndNumber: sequence + uint64(len(x.returned))})
	}
}
