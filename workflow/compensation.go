package workflow

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"strings"

	"chainmail/actor"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/host"
	"chainmail/rpc"
)

// Compensation is an option of Step, Call and Child that undoes the step if the run fails or is
// canceled. Undo and UndoFunc.With return one.
//
// It is stored in the commit that begins its step, and later programs cannot change it. It runs if
// its Call or Child has succeeded, or if its Step has begun an attempt, because an attempt that
// fails may have had its effect too.
//
// It begins only when no attempt of the run's steps is running any more, on any member. That includes
// attempts that have timed out, and those of a former owner. It waits for at most 5 minutes for a member
// that is unreachable or was closed. Info.WaitsFor names the step, and Workflow.Skip ends the wait.
//
// Compensations run one at a time, in the reverse order of their steps. Each is retried until it
// succeeds or an operator calls Workflow.Skip. Meanwhile the run is Compensating, or Paused after an
// error that would have failed a step.
type Compensation struct {
	step     step  // its entry in the history
	err      error // why it is invalid
	function AnyUndoFunc
	receiver *host.Method // set if the message is the result of the undone step
}

func (c Compensation) apply(o *stepOptions) {
	if o.undo != nil {
		o.mistake = "it has two compensations; use a workflow that does both"
	}
	o.undo = &c
}

func (c Compensation) applyToCall(o *stepOptions) { c.apply(o) }

// Pivot is an option of Step, Call and Child for a step that cannot be undone, such as a shipment:
// the pivot transaction of a saga. Once its first attempt has begun or its message is sent, the run
// is no longer canceled, neither by Workflow.Cancel, nor by its deadline or its parent. Such a
// request takes effect only if the function returns ContinueAsNew.
//
// The run still fails and is compensated if its function returns an error, and Workflow.Terminate
// still ends it. A Pivot does not protect the parent of the run, so give that Child one too.
type Pivot struct{}

func (Pivot) apply(o *stepOptions) { o.isPivot = true }

func (p Pivot) applyToCall(o *stepOptions) { p.apply(o) }

// notePivot is called in the commit after which the step of r may take effect.
func (s *state) notePivot(r *request) {
	if r.isPivot {
		s.Run.Pivot = cmp.Or(s.Run.Pivot, r.name)
	}
}

// Target is what a compensation can call with a message of type Req: an *actor.Method or a
// *Workflow.
type Target[Req any] interface {
	Request(key string, req Req) (rpc.Request, error)
}

// Undo returns the compensation that sends req to a key: as a Call if target is a method, and as a
// Child if it is a workflow. If the key or the size of req is invalid, the step fails before it begins.
//
// A workflow needs an ID that no other run has; "" stands for a new one. Unlike Child, a compensation
// does not wait for a run that exists. It fails, and is retried until that run is deleted or expires.
//
// A run that is started as a compensation never fails, and neither do its children. If the function
// returns an error, the run is paused, and its last failed steps are retried. Steps that have
// succeeded are not repeated. If one has begun after the failure, it may be a fallback, so the retry
// waits for Workflow.Resume. The workflow must have no Timeout.
func Undo[Req any](target Target[Req], key string, req Req) Compensation {
	q, err := target.Request(key, req)
	c := messageCompensation(target, key)
	c.step.Body = string(q.Body)
	c.err = cmp.Or(c.err, err)
	return c
}

func messageCompensation(target any, key string) Compensation {
	c := Compensation{step: messageStep(target, key)}
	if w, ok := target.(AnyWorkflow); ok && w.workflow().Timeout != 0 {
		c.err = fmt.Errorf("workflow %s has a Timeout, which would give the compensation up; remove it", w.Name())
	}
	return c
}

// UndoWithResult is like Undo, but the message is the result of the Call or Child that it undoes,
// such as the ID of a booking. The two must have the same type and codec. Each such step reserves
// 1 MiB of the history until it ends, so a run takes only two at a time.
func UndoWithResult[Req any](target Target[Req], key string) CallOption {
	c := messageCompensation(target, key)
	c.receiver = methodOf(target)
	return c
}

// UndoFunc is a function that undoes a step outside the cluster. A run stores its name and its
// argument, so each workflow that uses it must list it in Options.UndoFuncs.
type UndoFunc[T any] struct{ undoFunc }

// AnyUndoFunc is an *UndoFunc with any type of argument.
type AnyUndoFunc interface{ untyped() *undoFunc }

type undoFunc struct {
	name     string
	argument reflect.Type
	options  stepOptions
	call     func(ctx context.Context, stepID, argument string) error // nil if the application gave none
}

func (u *undoFunc) untyped() *undoFunc { return u }

// NewUndoFunc defines a function for compensations. The name has 1 to 256 bytes. f gets the StepID
// of the step that it undoes, and the argument of With. It runs like the function of a Step, at
// least once, and takes a Retry and a Limit as options.
//
// f must also succeed if the step has had no effect. A request of that step can outlive the
// function or the process that has sent it, so f should keep it from taking effect.
func NewUndoFunc[T any](name string, f func(ctx context.Context, stepID string, arg T) error,
	opts ...StepOption) *UndoFunc[T] {
	u := &UndoFunc[T]{undoFunc{name: name, argument: reflect.TypeFor[T](), options: collectOptions(opts)}}
	if f == nil {
		return u
	}
	u.call = func(ctx context.Context, stepID, argument string) error {
		var arg T
		if err := decodeValue(host.Current(ctx).Type(), argument, &arg); err != nil {
			panic(fmt.Errorf("the argument of %s: %w; restore its type", name, err)) // pauses the run
		}
		return f(ctx, stepID, arg)
	}
	return u
}

// With returns the compensation that calls the function with arg.
func (u *UndoFunc[T]) With(arg T) Compensation {
	body, err := encodeValue(&arg)
	return Compensation{step: step{Kind: KindStep, Method: u.name, Body: body}, err: err, function: u}
}

func (d *definition) addUndoFunc(u *undoFunc) {
	switch err := host.CheckEncodable(u.argument); {
	case u.name == "" || len(u.name) > maxNameBytes || u.call == nil:
		d.typ.Fail("UndoFunc %.64q needs a function, and a name of 1 to %d bytes", u.name, maxNameBytes)
	case d.undoFuncs[u.name] != nil:
		d.typ.Fail("UndoFunc %q is defined twice", u.name)
	case u.options.undo != nil:
		d.typ.Fail("UndoFunc %q cannot have a compensation", u.name)
	case u.options.isPivot:
		d.typ.Fail("UndoFunc %q cannot be a Pivot", u.name)
	case u.options.mistake != "":
		d.typ.Fail("UndoFunc %q: %s", u.name, u.options.mistake)
	case err != nil:
		d.typ.Fail("the argument of UndoFunc %q cannot be stored: %v", u.name, err)
	}
	d.undoFuncs[u.name] = u
}

// check returns an error if c cannot undo a step of the workflow d. The step's result has the given
// type and codec.
func (c *Compensation) check(d *definition, result reflect.Type, resultCodec codec.Codec) error {
	switch {
	case c.step.Kind == "":
		return fmt.Errorf("it is the zero value; use Undo or UndoFunc.With")
	case c.function != nil && d.undoFuncs[c.step.Method] != c.function.untyped():
		return fmt.Errorf("add %q to Options.UndoFuncs of workflow %s", c.step.Method, d.typ.Name)
	case c.err != nil || c.receiver == nil:
		return c.err
	case c.receiver.Message != result:
		return fmt.Errorf("%s takes a %s, and the result is a %s", c.step.Method, c.receiver.Message, result)
	case reflect.TypeOf(c.receiver.Type().Codec) != reflect.TypeOf(resultCodec):
		return fmt.Errorf("type %s has another codec than the result", c.step.Type)
	}
	return nil
}

// undoPrefix and the name of a step make the name of its compensation in the history.
const undoPrefix = "undo:"

func isCompensation(name string) bool { return strings.HasPrefix(name, undoPrefix) }

func isForwardStep(name string) bool { return !isCompensation(name) }

// addCompensation stores the compensation of the named step. It refuses an invalid message, because
// later programs cannot change a stored one.
func (t *turn) addCompensation(name string, undo step) error {
	undo = t.numbered(undo)
	undo.Status = Pending
	undo.Body = string(t.host.Sendable([]byte(undo.Body)))
	if undo.isMessage() {
		if err := t.host.ValidateMessage(new(undo.call(undo.Body))); err != nil {
			return fmt.Errorf("its compensation: %w", err)
		}
	}
	t.putStep(undoPrefix+name, undo)
	t.Compensations.Set(undo.Number, undoPrefix+name)
	return nil
}

// updateCompensation drops the compensation of a step that has ended without an effect.
func (s *state) updateCompensation(name string, ended *step) {
	undo, exists := s.Steps.Get(undoPrefix + name)
	switch {
	case !exists || ended.Status == Succeeded || ended.Attempts > 0:
	case ended.Result.Code == protocol.AppUnknown:
		// Sending it and dropping it may both be wrong, so the run will pause here.
		undo.Status = Failed
		undo.Result = result{Error: "it is not known whether its step has taken effect", Code: protocol.AppUnknown}
		s.putStep(undoPrefix+name, undo)
	default:
		s.deleteStep(undoPrefix + name)
	}
}

// currentCompensation returns the compensation whose turn it is, if the run is to be compensated.
func (s *state) currentCompensation() (name string, undo step, ok bool) {
	if !s.Run.HasOutcome || s.Result.Code == 0 {
		return "", step{}, false
	}
	for _, name := range s.Compensations.Backward() {
		undo, _ := s.Steps.Get(name)
		return name, undo, true
	}
	return "", step{}, false
}

// compensate begins the next compensation, or ends the run if none is left. It pauses the run at a
// compensation that has failed.
func (t *turn) compensate() {
	for t.Run.OpenSteps == 0 && t.Run.Status != Paused && !t.Run.Status.HasEnded() {
		switch name, undo, ok := t.currentCompensation(); {
		case !ok && t.isCanceled():
			t.end(Canceled)
		case !ok:
			t.end(Failed)
		case undo.Status == Succeeded || undo.Status == Skipped:
			t.Compensations.Delete(undo.Number)
		case undo.Status == Pending:
			t.beginCompensation(name, undo)
		default:
			t.pause(compensationFault(name, &undo))
		}
	}
}

func compensationFault(name string, undo *step) *fault {
	switch {
	case undo.isCanceledChild():
		return operatorFaultf("compensation %q: its run %s was stopped; finish its work by hand, and skip it",
			name, undo.target())
	case undo.Result.Code == protocol.AppUnknown:
		return operatorFaultf("compensation %q: %s; resume the run to send it, or skip it", name, undo.Result.Error)
	}
	return faultf("compensation %q has failed, and is retried unless it is skipped: %s", name, undo.Result.Error)
}

func (s *step) isCanceledChild() bool { return s.Kind == KindChild && s.Status == Canceled }

func (t *turn) beginCompensation(name string, undo step) {
	undo.reopen(t.now)
	t.Run.Status = Waiting
	if undo.Kind == KindStep {
		t.putStep(name, undo)
		t.wake() // for attemptCompensation
		return
	}
	body := undo.Body
	if undone, _ := t.Steps.Get(strings.TrimPrefix(name, undoPrefix)); undone.SendsResult {
		if undone.Status != Succeeded {
			t.endStep(name, undo, result{Error: "the result of its step is not known", Code: protocol.AppFailed})
			return
		}
		body = undone.Result.Value
	}
	if err := t.send(name, &undo, body); err != nil {
		t.endStep(name, undo, failure(t.def.typ, err))
		return
	}
	t.putStep(name, undo)
}

// reopen prepares a step for a new series of attempts.
func (s *step) reopen(now int64) {
	s.Status = Waiting
	s.Started = now
	s.Ended = 0
	s.EndNumber = 0
	s.Failures = 0
}

// attemptCompensation returns the next attempt of the current compensation, if that is an UndoFunc
// and may run now.
func (t *turn) attemptCompensation() (*attempt, *fault) {
	name, undo, ok := t.currentCompensation()
	if !ok || undo.Kind != KindStep || undo.Status != Waiting {
		return nil, nil
	}
	u := t.def.undoFuncs[undo.Method]
	if u == nil {
		return nil, faultf("compensation %q needs %q in Options.UndoFuncs, which member %s lacks; restore it, or skip it",
			name, undo.Method, t.host.Member())
	}
	// If this ID is ambiguous, so is that of the compensation, and beginAttempt returns the fault.
	undone, _ := t.Run.stepID(t.def.typ.Name, t.host.Key(), strings.TrimPrefix(name, undoPrefix))
	return t.beginAttempt(&request{name: name, stepOptions: u.options, function: func(ctx context.Context) (any, error) {
		return &actor.None{}, u.call(ctx, undone, undo.Body)
	}}, undo)
}

// retryCompensation lets the current compensation begin again if it has failed. The exception is a
// child that an operator has stopped: once its key has expired, a new start would repeat its steps.
func (s *state) retryCompensation() {
	name, undo, _ := s.currentCompensation()
	hasFailed := undo.Status == Failed || undo.Status == Canceled
	if hasFailed && !undo.isCanceledChild() && s.Run.OpenSteps == 0 {
		undo.Status = Pending
		s.putStep(name, undo)
	}
}

// skip gives up the current compensation, or the wait for a step before it. The operator names it, so
// that a repeated or late request does not skip the next one.
func (t *turn) skip(name string) error {
	if goVersion, ok := strings.CutPrefix(name, "keep:"); ok && unicodeOf[goVersion] != nil {
		return t.Run.keepIDs(goVersion)
	}
	if t.skipAttempts(name) {
		t.host.Warn("an operator stops waiting for an attempt", name)
		return nil
	}
	current, undo, ok := t.currentCompensation()
	switch named, _ := t.Steps.Get(name); {
	case named.Status == Skipped:
		return nil
	case !ok || undo.Status == Pending || t.Run.Status.HasEnded():
		return protocol.Errorf(protocol.AppInvalid, "%q cannot be skipped, because the run waits for no compensation", name)
	case name != current:
		return protocol.Errorf(protocol.AppInvalid, "%q cannot be skipped, because the run waits for %q", name, current)
	case undo.isOpen(): // it may still succeed, and is then recorded as that
		t.interruptSteps(isCompensation)
	default:
		undo.IsCanceled = true
		t.endStep(name, undo, undo.Result)
	}
	t.host.Warn("an operator skips a compensation", name+": "+undo.Result.Error)
	t.proceed()
	return nil
}

// reopenFailedSteps prepares the retry of a run that is a compensation, and whose function has
// returned an error. It returns the fault with which the run is paused until then.
//
// A step that begins after a failure may be a fallback. If it has succeeded, retrying the failed
// step could do the work twice. So only the failures after the last such step are retried unasked.
func (t *turn) reopenFailedSteps(cause string) *fault {
	var lastBegun uint64
	failed := map[uint64]string{} // by step.EndNumber
	for name, s := range t.Steps.All() {
		mayHaveSucceeded := s.Status == Succeeded || s.isOpen() || s.isMessage() && s.Result.Code == protocol.AppUnknown
		switch {
		case isCompensation(name):
		case mayHaveSucceeded:
			lastBegun = max(lastBegun, s.Number)
		case s.Status == Failed:
			failed[s.EndNumber] = name
		}
	}
	var lastFailed uint64
	for number, name := range failed {
		lastFailed = max(lastFailed, number)
		if number > lastBegun {
			t.reopenStep(name)
		}
	}
	// No step can be a fallback for the last failure, so the retry needs no operator.
	if lastFailed == 0 || lastFailed > lastBegun {
		return faultf("the run is part of a compensation, and is retried after: %s", cause)
	}
	t.reopenStep(failed[lastFailed])
	return operatorFaultf("the run is part of a compensation; resume it to retry step %q, "+
		"unless a later step has done its work: %s", failed[lastFailed], cause)
}

// reopenStep lets the next replay take a step again.
func (t *turn) reopenStep(name string) {
	s, _ := t.Steps.Get(name)
	if s.Attempts == 0 {
		t.deleteStep(name)
		return
	}
	t.Run.Passed = 0 // with another result, the function may take other steps
	s.reopen(t.now)  // its attempts may have had an effect, so it keeps its compensation
	t.putStep(name, s)
}
