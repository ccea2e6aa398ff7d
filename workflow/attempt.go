package workflow

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/host"
)

// attempt is one call of the function of a Step or of an UndoFunc. It outlives the replay that has
// asked for it, so that a pause does not discard its result.
type attempt struct {
	*request
	id       string // the StepID
	nonce    uint64 // of its run
	count    int    // step.Attempts
	metadata string
	cancel   context.CancelFunc
	end      func() // of host.Turn.BeginAttempt
	// isAwaited is set once the run would wait for the function anyway. Its result then counts even
	// after the timeout.
	isAwaited atomic.Bool
	// earlier has the members on which an earlier attempt of the step may run when this one begins.
	earlier []string

	// These are set once it has returned or timed out.
	result      result
	hasTimedOut bool // the function may still be running
	hasWaited   bool // see execution.awaitEarlier
}

// run calls the function, and returns its result. At the attempt's timeout, it fails without
// waiting for the function, which may be stuck in a call that takes no context.
func (a *attempt) run(ctx context.Context, h *host.Turn) result {
	var timeout <-chan time.Time // not ctx.Done, because a canceled attempt is waited for
	if a.retry.Timeout > 0 {
		var done context.CancelFunc
		ctx, done = context.WithTimeout(ctx, a.retry.Timeout)
		defer done()
		timeout = time.After(a.retry.Timeout)
	}
	returned := make(chan result, 1)
	go func() {
		defer a.end()
		protect(stepLabel(a.name), func() { returned <- a.call(ctx, h) }, func(f *fault) {
			returned <- result{Error: f.reason, Code: protocol.AppPanic}
		})
	}()
	select {
	case r := <-returned:
		// A function that obeys its context races with the timer. The outcome must not depend on that.
		if ctx.Err() != context.DeadlineExceeded || a.isAwaited.Load() {
			return r
		}
	case <-timeout:
		<-ctx.Done() // otherwise the deferred done could come first, and the function would see Canceled
		if a.isAwaited.Load() {
			return <-returned
		}
	}
	a.hasTimedOut = true
	return failure(h.Type(), fmt.Errorf("attempt %d has not returned within its Timeout of %s: %w",
		a.count, a.retry.Timeout, context.DeadlineExceeded))
}

// call calls the function through the interceptors, and encodes what it returns.
func (a *attempt) call(ctx context.Context, h *host.Turn) result {
	ctx = context.WithValue(withMetadata(ctx, a.metadata), stepIDKey{}, a.id)
	var value any
	err := h.Intercept(ctx, "step:"+a.name, func(ctx context.Context) (err error) {
		value, err = a.function(ctx)
		return err
	})
	if err != nil {
		return failure(h.Type(), err)
	}
	encoded, err := encodeValue(value)
	if err != nil {
		return lostResult(err)
	}
	return result{Value: string(h.Sendable([]byte(encoded)))}
}

// leavesDoubt reports whether the step may take effect although a has failed. A service may refuse
// a StepID while it still works on an earlier request with it. An error in Options.Errors is an answer.
func (a *attempt) leavesDoubt() bool {
	return a.result.Code < protocol.AppListed && (a.hasTimedOut || len(a.earlier) > 0)
}

// stepOf returns the step of an attempt, and reports whether it still waits for that attempt.
func (s *state) stepOf(a *attempt) (step, bool) {
	x, _ := s.Steps.Get(a.name)
	return x, s.Run.Nonce == a.nonce && x.Status == Running && x.Attempts == a.count
}

// beginAttempt marks a Step as running, and returns the attempt to start after the commit. It
// returns nil if the step is running, or has to wait for its backoff or for a slot of its Limit.
func (t *turn) beginAttempt(r *request, s step) (*attempt, *fault) {
	switch {
	case !t.repeats[r.name] && (s.Status != Waiting || s.Due != 0):
		return nil, nil
	case r.limit != nil && !s.HasSlot:
		return nil, t.requestSlot(r.name, s, r.limit)
	case t.repeats[r.name]:
		delete(t.repeats, r.name)
		s.Due = t.remind(stepReminder+r.name, outcomeTimeout)
	}
	id, f := t.Run.stepID(t.def.typ.Name, t.host.Key(), r.name)
	if f != nil {
		return nil, f
	}
	s.Status = Running
	s.Attempts++
	t.notePivot(r)
	if !s.HasSlot {
		s.Tag = "" // a new program has removed its Limit
	}
	if t.tracksAbandoned() {
		t.Run.Member = t.host.Member()
	}
	t.putStep(r.name, s)
	a := &attempt{request: r, id: id, nonce: t.Run.Nonce, count: s.Attempts, metadata: t.Metadata, end: func() {}}
	a.isAwaited.Store(s.IsCanceled)
	if s.Attempts > 1 && isForwardStep(r.name) {
		a.earlier = t.abandonedMembers()
	}
	if isForwardStep(r.name) {
		// This comes before the commit, because a new owner may ask for the attempt right after that.
		a.end = t.host.BeginAttempt(a.nonce, a.name)
	}
	return a, nil
}

// endAttempt records the result of an attempt. It returns a fault if the run must be paused.
func (t *turn) endAttempt(a *attempt) *fault {
	s, isCurrent := t.stepOf(a)
	if isCurrent && a.hasTimedOut {
		t.noteAbandoned(a.name)
	}
	switch {
	case !isCurrent: // the run has stopped waiting, or this commit is being repeated
		return nil
	case a.result.Code == 0:
		t.host.Count(eventStepSucceeded)
		// The function may have continued with this result already.
		if stored := t.endStep(a.name, s, a.result); stored.Result.isLost() && !t.Run.HasOutcome {
			return resultIsLost(a.name, stored)
		}
		return nil
	case s.IsCanceled && a.leavesDoubt() && t.needsOutcome(a.name) && !t.Run.HasOutcome:
		return nil // it stays Running without an attempt, so onAttemptLost repeats it
	case s.IsCanceled:
		// This comes after success, because a step that has taken effect must be recorded as that.
		t.endStep(a.name, s, ownFailure(codeCanceled))
		return nil
	}
	s.Failures++
	switch mayRetry := a.retry.allows(s.Failures); {
	case a.result.Code == protocol.AppPanic:
		// A panic is a mistake in the program. The step stays open, so that a corrected one can retry
		// it.
		s.Status = Waiting
		t.releaseSlot(&s)
		t.putStep(a.name, s)
		if !mayRetry {
			return operatorFaultf("no attempt is left until the run is resumed: %s", a.result.Error)
		}
		return faultf("%s", a.result.Error)
	case a.result.Code < protocol.AppListed && mayRetry:
		// An error in Options.Errors is an answer, so it is not retried.
		if a.hasTimedOut {
			s.Result.Code = protocol.AppUnknown // see isInDoubt
		}
		t.retryLater(a.name, s, a.result, a.retry.pause(s.Failures))
		t.host.Count(eventStepRetried)
	default:
		t.endStep(a.name, s, a.result)
		t.host.Count(eventStepFailed)
	}
	return nil
}

// retryLater makes a Step wait for its next attempt after an error.
func (t *turn) retryLater(name string, s step, r result, backoff time.Duration) {
	t.releaseSlot(&s)
	s.Status = Waiting
	if s.isInDoubt() { // an error does not tell what an earlier attempt has done
		r.Code = protocol.AppUnknown
	}
	s.Result = t.fit(&s, r)
	s.Due = t.remind(stepReminder+name, backoff)
	t.putStep(name, s)
	t.Run.Restarts = ""
}

// onAttemptLost handles a step that is marked as running, but whose attempt was abandoned with its
// activation.
func (t *turn) onAttemptLost(name string, s step) {
	t.noteAbandoned(name)
	switch {
	case !s.IsCanceled:
		if t.Run.Status != Running { // its next attempt may be far away
			t.releaseSlot(&s)
		}
		s.Status = Waiting
		s.Result.Code = protocol.AppUnknown // see isInDoubt
		t.putStep(name, s)
	case t.needsOutcome(name) && !t.Run.HasOutcome:
		// Only another attempt with the same StepID can tell whether the step has taken effect. It
		// stays Running, so each round comes here until a replay has reached it or the run has an outcome.
		if t.repeats == nil {
			t.repeats = map[string]bool{}
		}
		t.repeats[name] = true
	default:
		t.endStep(name, s, ownFailure(codeCanceled))
	}
	t.wake()
}
