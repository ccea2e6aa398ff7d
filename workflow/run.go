package workflow

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/host"
	"chainmail/internal/upgrade"
)

// The internal methods of a run's actor, which its reminders, other runs and concurrency limits
// call.
const (
	timerMethod = "@due"   // a reminder; the body is its name
	replyMethod = "@reply" // the answer or the failure of a message with a tag
	grantMethod = "@grant" // a Limit has given a slot to the request with a tag

	// A parent sends these to its child. The body is step.InputDigest.
	joinMethod  = "@join"  // it asks for the outcome again
	leaveMethod = "@leave" // it no longer needs the child
	abortMethod = "@abort" // the same, and it would have compensated the child
)

// The names of a run's reminders.
const (
	retryReminder    = "retry" // ends a pause, or continues to answer parents
	deadlineReminder = "deadline"
	stepReminder     = "step/" // followed by the name of the step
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

// turn gives access to a run's state while its actor handles one message. Its methods never call
// the workflow function, so a run can be canceled and compensated whatever that does.
type turn struct {
	*state
	def  *definition
	ctx  context.Context
	host *host.Turn
	now  int64

	repeats map[string]bool // canceled steps that need another attempt; see onAttemptLost
}

func (d *definition) newTurn(ctx context.Context, s *state) *turn {
	h := host.Current(ctx)
	return &turn{state: s, def: d, ctx: ctx, host: h, now: h.Now().UnixNano()}
}

// control applies an operation f, such as start or cancel, to a run's state, and returns the run's
// summary afterwards.
func (d *definition) control(ctx context.Context, s *state, f func(*turn) error) (Info, error) {
	t := d.newTurn(ctx, s)
	if err := f(t); err != nil {
		return Info{}, err
	}
	t.conclude()
	return s.Summarize(d.typ.Name, t.host.Key()), nil
}

// internal defines a method that only the library calls on a run, with f as its handler. Its
// messages may come after the run was deleted, and must not create it.
func (d *definition) internal(name string, f func(t *turn, body []byte) error) *host.Method {
	return d.typ.DefineInternal(name, func(ctx context.Context, s any, body []byte) error {
		t := d.newTurn(ctx, s.(*state))
		if t.Run.Status == "" {
			t.host.Delete()
		}
		if err := f(t, body); err != nil {
			return err
		}
		t.conclude()
		return nil
	})
}

// start starts the run unless it exists. If the message comes from a parent run's Child step, that
// parent is told the outcome when the run ends.
func (t *turn) start(input string) error {
	// Child sets only OnFailure. A Call of Starter also sets ReplyTo, and does not wait for the end.
	m := t.host.Received()
	isFromParent := m != nil && m.OnFailure == replyMethod && m.ReplyTo == ""
	switch {
	case t.Run.Started != 0:
		if err := t.checkStarter(); err != nil {
			return err
		}
		// ContinueAsNew replaces Input, and a repeated start must still match.
		if !t.def.start.IsSameMessage([]byte(cmp.Or(t.FirstInput, t.Input)), []byte(input)) {
			return ErrConflict
		}
		// Once anybody else has started the run too, it must outlive its last parent.
		t.Origin.IsChild = t.Origin.IsChild && isFromParent
	case t.Run.Status.HasEnded():
		// It was canceled or terminated while it was Pending, and a late start must not undo that.
		return fmt.Errorf("%w as %s before its start", ErrEnded, t.Run.Status)
	case t.Run.Status == "" && t.host.WasErased():
		// The start may be a repeat, and nothing is left that could tell.
		return errErased
	case len(input)+stepOverhead > min(t.host.StateLimit(), t.freeBytes()):
		return protocol.Errorf(protocol.AppInvalid, "an input of %d bytes leaves no room for a step; raise limits.max_message", len(input))
	default:
		if t.Run.Status == Pending {
			// The early signal has set an expiry, which would delete the running run.
			t.host.ExpireAt(time.Time{})
		}
		t.Metadata = calls.MetadataOf(t.ctx, calls.ReceivedMetadata)
		if isFromParent {
			t.Origin = origin{Starter: m.Tag, IsChild: true}
		}
		if t.def.Timeout > 0 {
			t.Origin.Deadline = t.remind(deadlineReminder, t.def.Timeout)
		}
		t.begin(input)
		t.host.Count(eventStarted)
		if m == nil { // only the commit of a call can wait for the first step
			t.host.PassToRun(t.loadForReplay())
		}
	}
	if !isFromParent {
		return nil
	}
	return t.onJoin([]byte(t.Origin.acceptInput(input)))
}

// begin resets the run, so that its workflow function starts with the given input and an empty
// history.
func (t *turn) begin(input string) {
	if t.Run.Started != 0 {
		t.FirstInput = cmp.Or(t.FirstInput, t.Input)
		t.Steps.Clear()
		t.Compensations.Clear()
		t.Abandoned.Clear()
		t.closeAnswers()
	}
	t.Run = header{Status: Running, Nonce: rand.Uint64(), Version: t.def.Version, Started: t.now,
		Sequence: t.Run.Sequence, ClosedBytes: t.Run.ClosedBytes, InboxBytes: t.Run.InboxBytes}
	if t.host.AllMembersSupport(upgrade.FrozenStepIDs) {
		t.Run.IDsOf = go127
	}
	t.Input = input
	t.Result = result{}
	t.isWoken = true
}

// cancel interrupts the open steps, and lets no other begin. code is codeCanceled or codeDeadline.
//
// The run may still succeed, if its open steps do and the function needs no other. The last step of
// a workflow often has no compensation, and after its success, undoing the others would be wrong.
func (t *turn) cancel(code uint16) {
	if t.Run.Pivot != "" {
		t.Run.LateCancelCode = cmp.Or(t.Run.LateCancelCode, code)
		return
	}
	if !t.isEnding() {
		t.Run.CancelCode = code
		if t.Run.Status == Pending {
			t.setOutcome(ownFailure(code))
		}
		t.proceed()
	}
	t.interruptSteps(isForwardStep)
}

func (t *turn) terminate() {
	t.setOutcome(failure(t.def.typ, fmt.Errorf("%w by terminate", ErrCanceled)))
	t.Run.Status = Terminated // so that an open compensation is not recorded as skipped
	t.interruptSteps(func(string) bool { return true })
	for name, s := range t.openSteps {
		t.endStep(name, s, result{Error: "the run was terminated; the step may have had its effect", Code: protocol.AppUnknown})
	}
	host.StopReminder(t.ctx, retryReminder)
	t.end(Terminated)
}

// resume makes a paused or waiting run continue now. It also repeats the requests to child runs
// and limits, which a restore or a declared loss may have undone, and the steps whose results are lost.
func (t *turn) resume() {
	t.renewDeadline()
	t.Run.Pauses = 0
	t.Run.Restarts = ""
	for name, s := range t.openSteps {
		if s.Kind == KindChild {
			t.host.Post(t.childRequest(&s))
		} else if s.Kind == KindStep && s.Tag != "" && !s.HasSlot {
			s.Tag = ""
			t.putStep(name, s)
		}
	}
	if !t.isCanceled() && !t.Run.HasOutcome {
		// No replay has passed such a step, so its new EndNumber changes no order that the run has acted on.
		for name, s := range t.Steps.All() {
			if s.isRepeatable() {
				t.reopenStep(name)
			}
		}
	}
	t.proceed()
}

// pauseRetry is the policy for retrying a paused run.
var pauseRetry = Retry{FirstPause: 5 * time.Second, MaxPause: 15 * time.Minute}

// pause keeps the run from beginning steps and attempts. Those that have begun still end, and
// their results are stored.
func (t *turn) pause(f *fault) {
	switch {
	case t.isCanceled() && !t.Run.HasOutcome: // compensations do not need the broken function
		t.setOutcome(ownFailure(t.Run.CancelCode))
		return
	case t.Run.Status == Paused && !f.needsOperator:
		return
	}
	t.Run.Status = Paused
	t.Run.PauseReason = f.reason
	t.Run.Pauses++
	t.releaseSlots(nil)
	if f.needsOperator {
		host.StopReminder(t.ctx, retryReminder)
	} else {
		t.remind(retryReminder, pauseRetry.pause(t.Run.Pauses))
	}
	t.host.Warn("workflow is paused; see: cluster workflow list --status paused", f.reason)
	t.host.Count(string(Paused))
}

// proceed makes a waiting or paused run continue, by replaying its function or by retrying its
// compensation.
func (t *turn) proceed() {
	if t.Run.Status == Paused {
		host.StopReminder(t.ctx, retryReminder)
		t.Run.Status = Waiting
		t.Run.PauseReason = ""
		t.retryCompensation()
	}
	t.wake()
}

// ending is how a workflow function has returned: with an output, an error, or a request to start
// again with a new input.
type ending struct {
	result
	continuesAsNew bool // the value is the next input
}

// onReturn handles the return of the workflow function. replayed has the names of its steps.
func (t *turn) onReturn(e *ending, replayed map[string]bool) *fault {
	if !t.isCanceled() && !e.continuesAsNew && t.takeLateSignal(replayed) {
		return nil // the function is replayed, and gets the signal
	}
	switch {
	case e.Code != 0 && t.isCanceled():
		t.setOutcome(ownFailure(t.Run.CancelCode))
	case e.Code != 0 && isCompensationTag(t.Origin.Starter):
		// If this run failed, its parent could only start another, which would repeat its steps.
		return t.reopenFailedSteps(e.Error)
	case len(e.Value) > max(t.freeBytes(), 0):
		return historyIsFull("the output")
	default:
		t.setOutcome(e.result)
		t.Run.ContinuesAsNew = e.continuesAsNew
		t.interruptSteps(isForwardStep) // those of other branches, and those that a new program has removed
	}
	return nil
}

func (s *state) setOutcome(r result) {
	s.Result = r
	s.Run.HasOutcome = true
	s.Run.ContinuesAsNew = false
	s.Run.Restarts = ""
}

// conclude moves a run that has an outcome towards its end. Each turn that may have ended a step
// calls it last.
func (t *turn) conclude() {
	cancelCode := cmp.Or(t.Run.CancelCode, t.Run.LateCancelCode)
	switch {
	case !t.Run.HasOutcome || t.Run.Status.HasEnded() || t.Run.Status == Paused:
	case t.Run.OpenSteps > 0 || t.awaitsAbandoned():
		// They may still take effect, and a compensation must come after that.
	case t.Run.ContinuesAsNew && cancelCode != 0: // the function has completed its work, so nothing is undone
		t.setOutcome(ownFailure(cancelCode))
		t.end(Canceled)
	case t.Run.ContinuesAsNew:
		t.begin(t.Result.Value)
	case t.Result.Code == 0:
		t.end(Succeeded)
	default:
		t.compensate()
	}
}

// end ends the run with the outcome in t.Result.
func (t *turn) end(status Status) {
	t.Run.Status = status
	t.Run.Ended = t.now
	t.Run.PauseReason = ""
	if t.Origin.Deadline != 0 {
		host.StopReminder(t.ctx, deadlineReminder)
	}
	t.answerParents()
	t.host.ExpireAt(timeOf(t.now).Add(t.def.Retention))
	t.host.Count(string(status))
}

// remind sets the named reminder, and returns its time.
func (t *turn) remind(name string, after time.Duration) int64 {
	at := due.Wall(t.now).Add(after)
	if err := t.def.timer.SetReminder(t.ctx, name, at.Time(), 0, &name); err != nil {
		panic(err) // the time is in range, and the turn may write
	}
	return int64(at)
}

func (t *turn) onTimer(body []byte) error {
	var name string
	if err := t.def.typ.Decode(body, &name); err != nil {
		return err
	}
	switch {
	case t.Run.Status.HasEnded():
		t.answerParents()
	case name == retryReminder:
		t.proceed()
	case name == deadlineReminder:
		t.cancel(codeDeadline)
	default:
		t.onStepDue(strings.TrimPrefix(name, stepReminder))
	}
	return nil
}
