package workflow

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/messages"
	"chainmail/internal/calls"
	"chainmail/internal/host"
	"chainmail/rpc"
)

// The internal methods of a run's actor, which its reminders, other runs and concurrency limits
// call.
const (
	timerMethod = "@due"   // a reminder; the body is the name of its step, or "" for one of the whole run
	replyMethod = "@reply" // the answer or the failure of a message with a tag
	grantMethod = "@grant" // a Limit has given a slot to the request with a tag

	// A parent sends these to its child.
	joinMethod    = "@join"    // it asks for the outcome again
	leaveMethod   = "@leave"   // it cancels the child
	restartMethod = "@restart" // the child is a compensation that has failed
)

// The names of a workflow's metrics counters. There is also one for each status in which a run
// stops.
const (
	eventStarted       = "started"
	eventStepSucceeded = "step_succeeded"
	eventStepRetried   = "step_retried"
	eventStepFailed    = "step_failed"
)

var events = []string{eventStarted, eventStepSucceeded, eventStepRetried, eventStepFailed,
	string(Paused), string(Succeeded), string(Failed), string(Canceled), string(Terminated)}

// turn gives access to a run's state while its actor handles one message. Its methods make all
// changes to the state, and run no code of the application.
type turn struct {
	*state
	def  *definition
	ctx  context.Context
	host *host.Turn
	now  int64
}

func (d *definition) newTurn(ctx context.Context, s *state) *turn {
	h := host.Current(ctx)
	return &turn{s, d, ctx, h, h.Now().UnixNano()}
}

// control applies an operation f, such as start or cancel, to a run's state, and returns the run's
// summary afterwards.
func (d *definition) control(ctx context.Context, s *state, f func(*turn) error) (Info, error) {
	t := d.newTurn(ctx, s)
	err := f(t)
	return t.info(), err
}

// internal defines a method that only the library calls on a run, with f as its handler. Its
// messages may come after the run was deleted, and must not create it.
func (d *definition) internal(name string, f func(t *turn, body []byte) error) *host.Method {
	return d.typ.DefineInternal(name, func(ctx context.Context, s any, body []byte) error {
		t := d.newTurn(ctx, s.(*state))
		if t.Run.Status == "" {
			t.host.Delete()
		}
		return f(t, body)
	})
}

func (t *turn) info() Info { return t.Summarize(t.def.typ.Name, t.host.Key()) }

func (t *turn) checkExists() error {
	if t.Run.Status == "" {
		return core.Errorf(core.AppNotFound, "there is no run with this ID; it was never started, or its retention has ended")
	}
	return nil
}

func (t *turn) nextNumber() uint64 {
	t.Run.Sequence++
	return t.Run.Sequence
}

// start starts the run unless it exists. If the message comes from a parent run's Child step, that
// parent is told the outcome when the run ends.
func (t *turn) start(input string) error {
	switch {
	case t.Run.Started != 0:
		if !t.def.isSameInput(cmp.Or(t.Origin.Input, t.Input), input) {
			return ErrConflict
		}
	case t.Run.Status.HasEnded():
		return fmt.Errorf("%w as %s before its start", ErrEnded, t.Run.Status)
	default:
		if t.Run.Status == Pending {
			t.host.ExpireAt(time.Time{})
		}
		t.Origin.Metadata = calls.MetadataOf(t.ctx, calls.ReceivedMetadata)
		t.begin(input)
		t.host.Count(eventStarted)
	}
	// Child sets only OnFailure. A Call of Starter also sets ReplyTo, and does not wait for the end.
	if m := t.host.Received(); m != nil && m.OnFailure == replyMethod && m.ReplyTo == "" {
		return t.onJoin(nil)
	}
	return nil
}

// onJoin handles a parent run's request for the outcome of this run. It answers now if the run has
// ended, and otherwise registers the parent for an answer at the end.
func (t *turn) onJoin([]byte) error {
	if err := t.checkExists(); err != nil {
		return err
	}
	m := t.host.Received()
	if t.host.FreeBytes() < len(m.Tag)+len(m.Origin.Name)+2*t.reservedBytes() && !t.Run.Status.HasEnded() {
		return core.Errorf(core.AppOverloaded, "the run has no room for more than %d parents", t.Parents.Len())
	}
	if t.Parents.Set(tagID(m.Tag), sender{m.Origin.Type, m.Origin.Name, m.Tag}); t.Run.Status.HasEnded() {
		t.answerParents()
	}
	return nil
}

// onLeave cancels this run because a parent run has stopped waiting for it. It ignores a sender
// that is not registered as a parent, such as one whose start of this run has failed.
func (t *turn) onLeave([]byte) error {
	if t.Parents.Has(tagID(t.host.Received().Tag)) && !t.Run.Status.HasEnded() {
		t.cancel()
	}
	return nil
}

// onRestart starts a run again that has ended without success, so that a parent can retry it as a
// compensation. Its steps keep their IDs.
func (t *turn) onRestart([]byte) error {
	if nonce := t.Run.Nonce; t.Run.Status.HasEnded() && t.Run.Status != Succeeded && t.Run.Started != 0 {
		t.host.ExpireAt(time.Time{})
		t.begin(t.Input)
		t.Run.Nonce = nonce
	}
	return nil
}

// begin resets the run, so that its workflow function starts with the given input and an empty
// history.
func (t *turn) begin(input string) {
	if t.Run.Started != 0 {
		t.Origin.Input = cmp.Or(t.Origin.Input, t.Input)
		t.Steps.Clear()
		t.Compensations.Trim(t.Compensations.Next())
	}
	t.Run = header{Status: Running, Nonce: rand.Uint64(), Version: t.def.Version, Started: t.now,
		Sequence: t.Run.Sequence, SignalBytes: t.Run.SignalBytes}
	t.Input, t.Result, t.isWoken = input, result{}, true
}

// wake makes a waiting run replay its function.
func (t *turn) wake() {
	if t.Run.Status == Waiting {
		t.Run.Status, t.isWoken = Running, true
	}
}

func signalKey(name string, number uint64) string { return fmt.Sprintf("%s/%016x", name, number) }

// signalOverhead estimates the bytes that a stored signal takes apart from its value.
const signalOverhead = 192

func (t *turn) addSignal(name, value string) error {
	switch size := len(value) + signalOverhead; {
	case t.Run.Status.HasEnded():
		return fmt.Errorf("%w as %s", ErrEnded, t.Run.Status)
	case t.Run.SignalBytes+2*size > t.host.FreeBytes(): // keep as much free as they take, for the steps that await them
		return fmt.Errorf("%w: the run has %d bytes of signals that it has not awaited yet", rpc.ErrOverloaded, t.Run.SignalBytes)
	case t.Run.Status == "":
		t.Run.Status = Pending
		t.expireAfterRetention()
	}
	t.Signals.Set(signalKey(name, t.nextNumber()), value)
	t.Run.SignalBytes += len(value) + signalOverhead
	t.wake()
	return nil
}

// takeSignal removes the oldest signal with a name, and returns its value.
func (t *turn) takeSignal(name string) (value string, ok bool) {
	for key, value := range t.Signals.From(signalKey(name, 0)) {
		if key > signalKey(name, t.Run.Sequence) {
			break
		}
		t.Signals.Delete(key)
		t.Run.SignalBytes -= len(value) + signalOverhead
		return value, true
	}
	return "", false
}

func (t *turn) cancel() {
	t.Run.IsCanceled = t.Run.IsCanceled || !t.Run.HasReturned || t.Run.ContinuesAsNew
	if t.Run.Status == Pending {
		t.Result = failure(t.def.typ, ErrCanceled)
		t.end(Canceled)
		return
	}
	t.Run.Restarts = ""
	t.proceed()
}

func (t *turn) terminate() {
	t.Result = failure(t.def.typ, fmt.Errorf("%w by terminate", ErrCanceled))
	host.StopReminder(t.ctx, "")
	t.closeSteps()
	t.end(Terminated)
}

// resume makes a paused or waiting run continue now. It also repeats the requests to child runs
// and limits, which a restore or a declared loss may have undone.
func (t *turn) resume() {
	t.Run.Pauses, t.Run.Restarts = 0, ""
	t.eachOpenStep(func(name string, s *step) {
		if s.Kind == KindChild {
			t.host.Post(messages.Message{To: s.target(), Method: joinMethod, Tag: s.Tag, OnFailure: replyMethod})
		} else if s.Kind == KindStep && s.Tag != "" && !s.HasSlot {
			s.Tag = ""
			t.Steps.Set(name, *s)
		}
	})
	t.proceed()
}

// pauseRetry is the policy for retrying a paused run.
var pauseRetry = Retry{FirstPause: 5 * time.Second, MaxPause: 15 * time.Minute}

func (t *turn) pause(reason string) {
	t.Run.Status, t.Run.PauseReason = Paused, shortened(reason)
	t.Run.Pauses++
	t.releaseSlots(nil)
	t.host.Warn("workflow is paused; see: cluster workflow list --status paused", reason)
	t.remind("", pauseRetry.pause(t.Run.Pauses))
	t.host.Count(string(Paused))
}

// proceed makes a waiting or paused run continue, by replaying its function or by retrying its
// compensation.
func (t *turn) proceed() {
	if t.Run.Status == Paused {
		host.StopReminder(t.ctx, "")
		if t.Run.Status, t.Run.PauseReason = Waiting, ""; t.Run.IsCompensating {
			t.compensate()
		}
	}
	t.wake()
}

// ending is the outcome of a workflow function: an output, an error, or a request to start again
// with a new input.
type ending struct {
	result
	continuesAsNew bool // the value is the next input
}

// noteReturn stores the output or the error of the workflow function. Only the first one counts,
// so a replay cannot change it.
func (t *turn) noteReturn(e ending) {
	if !t.Run.HasReturned {
		t.Result, t.Run.HasReturned, t.Run.ContinuesAsNew = e.result, true, e.continuesAsNew
	}
}

// finish concludes a run whose function and parallel branches have all returned: it succeeds,
// starts again with a new input, or begins its compensations.
func (t *turn) finish() {
	t.closeSteps()
	if t.Run.ContinuesAsNew && t.Run.IsCanceled {
		t.Result, t.Run.ContinuesAsNew = failure(t.def.typ, ErrCanceled), false
	}
	switch {
	case t.Run.ContinuesAsNew:
		t.begin(t.Result.Value)
	case t.Result.Code == 0:
		t.end(Succeeded)
	default:
		t.Run.IsCompensating = true
		t.compensate()
	}
}

func (t *turn) addCompensation(r *request) {
	if !t.Steps.Has(r.name) {
		s := r.step
		s.Status, s.Number = Pending, t.nextNumber()
		t.nameChild(&s)
		t.Steps.Set(r.name, s)
		t.Compensations.Append(r.name)
	}
}

// compensate sends the last compensation that has not succeeded, or ends the run if there is none.
func (t *turn) compensate() {
	name, ok := t.Compensations.At(t.Compensations.Next() - 1)
	switch {
	case !ok && t.Run.IsCanceled:
		t.end(Canceled)
	case !ok:
		t.end(Failed)
	default:
		t.Run.Status = Compensating
		s, _ := t.Steps.Get(name)
		if s.Kind == KindChild && s.Status.HasEnded() && s.Result.Code != core.AppListed+codeConflict { // that run is not its own
			t.host.Post(messages.Message{To: s.target(), Method: restartMethod})
		}
		t.open(&s)
		if err := t.send(name, &s); err != nil {
			t.onCompensated(name, &s, failure(t.def.typ, err))
			return
		}
		t.Steps.Set(name, s)
	}
}

func (t *turn) onCompensated(name string, s *step, r result) {
	pauses := t.Run.Pauses
	if t.endStep(name, s, r); r.Code != 0 {
		t.Run.Pauses = pauses
		t.pause(fmt.Sprintf("compensation %q has failed: %s", name, r.Error))
		return
	}
	t.Compensations.PopBack()
	t.compensate()
}

// end ends the run with the outcome in t.Result.
func (t *turn) end(status Status) {
	t.Run.Status, t.Run.Ended, t.Run.PauseReason = status, t.now, ""
	t.answerParents()
	t.expireAfterRetention()
	t.host.Count(string(status))
}

func (t *turn) expireAfterRetention() { t.host.ExpireAt(timeOf(t.now).Add(t.def.Retention)) }

// answerParents sends the outcome of the run to the parent runs that wait for it. If the outbox
// fills up, the rest follows later.
func (t *turn) answerParents() {
	for id, parent := range t.Parents.All() {
		if t.host.OutboxIsFull() {
			t.remind("", time.Second)
			return
		}
		t.host.Post(messages.Message{To: parent.key(), Method: replyMethod, Tag: parent.Tag,
			Body: []byte(t.Result.Value), Cause: t.Result.Error, CauseCode: t.Result.Code})
		t.Parents.Delete(id)
	}
}

// reserveBytes is the space in a run's state that is kept free, so that the reason for a pause can
// always be stored.
const reserveBytes = 3 * maxErrorBytes

// reservedBytes returns how many bytes of its state's size limit the run keeps free, so that it
// can always be paused and compensated.
func (t *turn) reservedBytes() int { return reserveBytes + 64*t.Compensations.Len() }

// checkCapacity returns an error unless the state may grow by n bytes.
func (t *turn) checkCapacity(n int) *fault {
	if free := t.host.FreeBytes() - t.reservedBytes(); n > free {
		return &fault{fmt.Sprintf("the history needs %d more bytes, and has room for %d; "+
			"raise limits.max_message or cancel the run, and use ContinueAsNew", n, max(free, 0)), true}
	}
	return nil
}

// cancelChild asks the child run that a step has started to cancel, unless it has asked before.
func (t *turn) cancelChild(s *step) {
	if s.Kind == KindChild && !s.IsCanceled {
		t.host.Post(messages.Message{To: s.target(), Method: leaveMethod, Tag: s.Tag})
		s.IsCanceled = true
	}
}
