package workflow

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
)

// This file has the methods of turn that begin, interrupt and end single steps.

// request describes a step that the workflow function wants to take.
type request struct {
	name string
	step step // its entry in the history, before it begins
	stepOptions

	body      string // the message of a Call or a Child
	checksums checksums

	function func(context.Context) (any, error) // of a Step; returns a pointer to its result
	delay    time.Duration                      // of a wait; 0: no limit; negative: it is over at once
	futures  []*branch                          // of a First

	branch   *branch // that waits for the step
	position uint64  // replay.position when the branch has asked for it
	ended    step    // its entry in the history, once it has ended
}

// beginStep adds a step to the history together with its compensation, and sends its message.
func (t *turn) beginStep(r *request) (step, *fault) {
	s := t.numbered(r.step)
	s.Status = Waiting
	s.Started = t.now
	refuse := func(receiver string, err error) (step, *fault) {
		t.deleteStep(undoPrefix + r.name)
		if !t.host.Knows(receiver) { // the cause is the program, not this run's data
			return step{}, faultf("step %q: %v", r.name, err)
		}
		return t.endStep(r.name, s, result{Error: shortened(err.Error()), Code: protocol.AppInvalid}), nil
	}
	if r.undo != nil {
		if err := t.addCompensation(r.name, r.undo.step); err != nil {
			return refuse(r.undo.step.Type, err)
		}
	}
	if s.isMessage() {
		if err := t.send(r.name, &s, r.body); err != nil {
			return refuse(s.Type, err)
		}
		t.notePivot(r)
	}
	t.putStep(r.name, s)
	return s, nil
}

// numbered returns a new step with its number, and with the ID of its child if it needs one.
func (t *turn) numbered(s step) step {
	s.Number = t.nextNumber()
	if s.Kind == KindChild && s.Key == "" {
		s.Key = childID(t.host.Key(), t.Run.Nonce, s.Number)
	}
	return s
}

// endStep stores the result of a step, and releases its reminder and its slot of a Limit. It
// returns the step as stored.
func (t *turn) endStep(name string, s step, r result) step {
	switch {
	case r.Code == 0:
		s.Status = Succeeded
		// The run makes progress, so the backoff of its pauses starts anew.
		t.Run.Pauses = 0
	case s.IsCanceled && isCompensation(name) && t.Run.Status != Terminated:
		// Apart from Terminate, only Skip cancels a compensation.
		s.Status = Skipped
		r.Error = cmp.Or(s.Result.Error, r.Error) // the operator needs to know why it has failed
	case r.is(codeCanceled) || r.is(codeDeadline):
		s.Status = Canceled
	default:
		s.Status = Failed
	}
	if s.Due != 0 {
		host.StopReminder(t.ctx, stepReminder+name)
	}
	t.releaseSlot(&s)
	s.Result = t.fit(&s, r)
	s.Ended = t.now
	s.EndNumber = t.nextNumber()
	s.Due = 0
	s.DueNumber = 0
	s.Tag = ""
	s.InputDigest = ""
	s.IsCanceled = false
	t.putStep(name, s)
	t.updateCompensation(name, &s)
	// Only interruptions without progress count towards maxInterruptions.
	t.Run.Restarts = ""
	// Do not replay a canceled run after an error. The function might ignore it, and report success.
	if r.Code != 0 && t.isCanceled() && !t.Run.HasOutcome {
		t.setOutcome(ownFailure(t.Run.CancelCode))
	}
	t.wake()
	return s
}

const (
	// cancelTimeout is how long a run waits for an attempt whose context it has canceled, unless a
	// compensation may follow.
	cancelTimeout = time.Minute
	// outcomeTimeout is how long an attempt keeps its context if the run needs its outcome. A request
	// that is aborted may still take effect, and a function that waits for its context must end.
	outcomeTimeout = 2 * time.Minute
)

func notReturned(d *host.Type) result {
	return failure(d, fmt.Errorf("%w, and the attempt has not returned", ErrCanceled))
}

// interruptSteps ends the open steps whose names match. A step that may be taking effect is only
// told to stop, because its outcome decides whether and when it is compensated.
func (t *turn) interruptSteps(match func(name string) bool) {
	canceled := ownFailure(codeCanceled)
	tags := map[string]bool{}
	for name, s := range t.openSteps {
		if !match(name) {
			continue
		}
		wasCanceled := s.IsCanceled
		s.IsCanceled = true
		if s.isInDoubt() && t.needsOutcome(name) && !t.Run.HasOutcome {
			s.Status = Running // without an attempt, so onAttemptLost repeats it
		}
		if s.isMessage() {
			tags[s.Tag] = true
		}
		if s.Kind == KindChild && !wasCanceled {
			// A child that has started is not stopped by withdrawing its start message.
			t.host.Post(t.childRequest(&s))
		}
		switch {
		case s.isMessage() && !t.host.Knows(s.Type): // no reply will come
			t.endStep(name, s, result{Error: "no member has the type " + s.Type + " any more", Code: protocol.AppUnknown})
		case wasCanceled:
			// It was told to stop before, and its timeout must not start again.
		case s.isMessage():
			// The message may have run already. Only the reply tells, so the step stays open.
			t.putStep(name, s)
		case s.Status == Running: // see execution.checkAttempts for its context
			if t.needsOutcome(name) {
				s.Due = t.remind(stepReminder+name, outcomeTimeout)
			} else if !t.precedesCompensation(name) {
				s.Due = t.remind(stepReminder+name, cancelTimeout)
			}
			t.putStep(name, s)
		default:
			// No attempt or message is under way, so there is no outcome to wait for.
			t.endStep(name, s, canceled)
		}
	}
	if len(tags) > 0 {
		t.host.Withdraw(tags, protocol.AppError{Code: canceled.Code, Text: canceled.Error})
	}
}

// onStepDue handles the reminder of a step.
func (t *turn) onStepDue(name string) {
	s, _ := t.Steps.Get(name)
	switch {
	case s.Due == 0:
	case s.Status == Running && !t.precedesCompensation(name):
		t.noteAbandoned(name) // a parent that compensates may still join
		t.endStep(name, s, notReturned(t.def.typ))
	case s.Kind == KindSleep:
		t.endStep(name, s, result{})
	default:
		if s.isWait() { // a signal or a future may have come earlier, which only the replay can tell
			s.DueNumber = t.nextNumber()
		}
		s.Due = 0
		t.putStep(name, s)
		t.wake()
	}
}

// compensationMark begins the tags of compensations, and of all steps in a run that is one.
const compensationMark = "!"

func isCompensationTag(tag string) bool { return strings.HasPrefix(tag, compensationMark) }

// newTag returns a correlation ID for a message that a step sends, by which the answer finds the
// step. It consists of a unique ID, a slash, and the step's name.
func (s *state) newTag(name string) string {
	tag := fmt.Sprintf("%x.%d/%s", s.Run.Nonce, s.nextNumber(), name)
	if isCompensation(name) || isCompensationTag(s.Origin.Starter) {
		return compensationMark + tag
	}
	return tag
}

// tagID returns the ID in a tag, without the step's name.
func tagID(tag string) string {
	id, _, _ := strings.Cut(tag, "/")
	return id
}

// tagStep returns the step's name in a tag.
func tagStep(tag string) string {
	_, name, _ := strings.Cut(tag, "/")
	return name
}

// isSameStep reports whether two tags are of one step of one run. A step that is sent again has a
// new number in its tag.
func isSameStep(a, b string) bool {
	nonceOfA, _, _ := strings.Cut(a, ".")
	nonceOfB, _, _ := strings.Cut(b, ".")
	return nonceOfA == nonceOfB && tagStep(a) == tagStep(b)
}

// tagged returns the step that waits for an answer with the given tag, if there is one.
func (s *state) tagged(tag string) (name string, x step, ok bool) {
	name = tagStep(tag)
	x, _ = s.Steps.Get(name)
	return name, x, tag != "" && x.Tag == tag
}

// withMetadata returns a context that carries the metadata of the call that started a run, so that
// steps can read it and their calls pass it on.
func withMetadata(ctx context.Context, metadata string) context.Context {
	return context.WithValue(context.WithValue(ctx, calls.ReceivedMetadata, metadata), calls.SentMetadata, metadata)
}

// send sends the durable message with which a step calls an actor or starts a child run.
func (t *turn) send(name string, s *step, body string) error {
	s.Tag = t.newTag(name)
	if s.Kind == KindChild && t.tracksAbandoned() && (s.HasUndo || t.isUndoable()) {
		s.Tag = markedUndoable(s.Tag)
	}
	o := host.SendOptions{OnFailure: t.def.reply, Tag: s.Tag, IsExempt: true}
	if s.Kind == KindCall {
		o.ReplyTo = t.def.reply
	} else {
		s.InputDigest = inputDigest(body)
	}
	return host.Send(withMetadata(t.ctx, t.Metadata), s.call(body), o)
}

// onReply ends a step with the answer of the actor or the child run that it waits for.
func (t *turn) onReply(body []byte) error {
	m := t.host.Received()
	name, s, ok := t.tagged(m.Tag)
	if !ok {
		return nil
	}
	r := result{Error: shortened(m.Cause), Code: m.CauseCode}
	if r.Code == 0 && !isCompensation(name) {
		r.Value = string(body)
	}
	switch {
	case s.Kind == KindStep && !s.IsCanceled: // its Limit has refused the request for a slot
		t.retryLater(name, s, r, limitRetry.pause(1))
	case r.Code == host.CodeUnlisted && !s.IsCanceled && !isCompensation(name):
		// The call has had no effect, so the corrected program can make it again.
		t.deleteStep(name)
		t.deleteStep(undoPrefix + name)
		t.pause(unlistedError(t.def.typ.Name, s.Type, r.Error))
	default:
		t.endStep(name, s, r)
	}
	return nil
}
