package workflow

import (
	"context"
	"fmt"
	"strings"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/kinds"
	"chainmail/engine/messages"
	"chainmail/internal/calls"
	"chainmail/internal/host"
)

// This file has the methods of turn that move single steps from Waiting and Running to their end.

// request describes a step that the workflow function wants to take, and receives its result.
type request struct {
	name  string
	step  step          // its entry in the history, before it begins
	delay time.Duration // of a Sleep or an Await; 0: no limit

	function func(context.Context) (any, error) // of a Step; returns a pointer to its result
	retry    Retry
	limit    *Limit

	branch       branch
	isAttempting bool   // function is running
	result       result // once the step has ended
}

// size estimates the bytes of the names that the step stores.
func (r *request) size() int { return 4*len(r.name) + len(r.step.Key) + len(r.step.Method) }

// advance begins or continues the step that r asks for, and returns its entry in the history. If
// its status is Running, the caller must call the step's function. If it is Pending, the step
// cannot begin yet because the outbox is full.
func (t *turn) advance(r *request) (step, *fault) {
	s, exists := t.Steps.Get(r.name)
	isStopping, before := t.Run.IsCanceled || t.Run.HasReturned, s
	var err error
	if !exists {
		if s = r.step; s.Method != "" && !isStopping && t.host.OutboxIsFull() {
			return step{Status: Pending}, nil
		}
		t.open(&s)
	}
	switch {
	case s.Status.HasEnded():
		return s, nil
	case isStopping && (!exists || s.Method == "" && s.Status == Waiting && !s.IsInterrupted):
		t.endStep(r.name, &s, failure(t.def.typ, ErrCanceled))
		return s, nil
	case isStopping && s.Kind == KindChild:
		t.cancelChild(&s)
	case s.Method != "" && !exists:
		t.nameChild(&s)
		if err = t.send(r.name, &s); err != nil && t.host.Knows(s.Type) { // the cause is this run's data, not the program
			t.endStep(r.name, &s, result{Error: shortened(err.Error()), Code: core.AppInvalid})
			return s, nil
		}
	case s.Kind == KindStep && s.Due == 0:
		err = t.admit(r, &s)
	case s.Kind == KindSleep || s.Kind == KindAwait:
		if t.endWait(r.name, &s, !exists && r.delay < 0) {
			return s, nil
		}
		if !exists && r.delay > 0 {
			s.Due = t.remind(r.name, r.delay)
		}
	}
	if err != nil {
		return s, faultf("step %q: %v", r.name, err)
	}
	if s.Body = ""; s != before {
		t.Steps.Set(r.name, s)
	}
	return s, nil
}

// open marks a step as begun.
func (t *turn) open(s *step) {
	s.Status, s.Started, s.Ended, s.Number = Waiting, t.now, 0, t.nextNumber()
	t.Run.OpenSteps++
}

// endStep ends a step: it stores the result in the history, and releases the step's reminder and
// its slot of a Limit.
func (t *turn) endStep(name string, s *step, r result) {
	switch s.Status = Failed; r.Code {
	case 0:
		s.Status = Succeeded
	case core.AppListed + codeCanceled:
		s.Status = Canceled
	}
	if s.Due != 0 {
		host.StopReminder(t.ctx, name)
	}
	if !s.IsCompensation {
		s.Body = ""
	}
	t.releaseSlot(s)
	s.Result, s.Ended, s.Due, s.Tag = r, t.now, 0, ""
	t.Steps.Set(name, *s)
	t.Run.OpenSteps, t.Run.Pauses, t.Run.Restarts = t.Run.OpenSteps-1, 0, ""
}

// endWait ends a step that waits for a signal or a time, if the signal has come or isDue says that
// the time is up. It reports whether it did.
func (t *turn) endWait(name string, s *step, isDue bool) bool {
	var r result
	if s.Kind == KindAwait {
		value, ok := t.takeSignal(s.Signal)
		if r.Value, isDue = value, isDue || ok; !ok {
			r = failure(t.def.typ, ErrTimeout)
		}
	}
	if isDue {
		t.endStep(name, s, r)
	}
	return isDue
}

// eachOpenStep calls f for each step that is Running or Waiting.
func (t *turn) eachOpenStep(f func(name string, s *step)) {
	if t.Run.OpenSteps == 0 {
		return
	}
	for name, s := range t.Steps.All() {
		if s.isOpen() {
			f(name, &s)
		}
	}
}

// closeSteps cancels all unfinished steps once the workflow function no longer waits for them:
// those of a terminated run, and those that a new program has removed.
func (t *turn) closeSteps() {
	t.eachOpenStep(func(name string, s *step) {
		t.cancelChild(s)
		t.endStep(name, s, failure(t.def.typ, ErrCanceled))
	})
}

// remind sets the reminder for a step, or for the run if name is "", and returns its time.
func (t *turn) remind(name string, after time.Duration) int64 {
	at := kinds.Wall(t.now).Add(after)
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
	switch s, _ := t.Steps.Get(name); {
	case name == "" && t.Run.Status.HasEnded():
		t.answerParents()
	case name == "":
		t.proceed()
	case s.Due == 0:
	case s.Kind == KindStep:
		s.Due = 0
		t.Steps.Set(name, s)
	default:
		t.endWait(name, &s, true)
	}
	t.wake()
	return nil
}

// newTag returns a correlation ID for a message that a step sends, by which the answer finds the
// step. It consists of an ID that is never used again, a slash, and the step's name.
func (t *turn) newTag(name string) string {
	return fmt.Sprintf("%x.%d/%s", t.Run.Nonce, t.nextNumber(), name)
}

// tagged returns the step that the received message answers. ok is false if none waits for that answer.
func (t *turn) tagged() (name string, s step, ok bool) {
	tag := t.host.Received().Tag
	_, name, _ = strings.Cut(tag, "/")
	s, _ = t.Steps.Get(name)
	return name, s, tag != "" && s.Tag == tag
}

// withMetadata returns a context that carries the metadata of the call that started a run, so that
// steps can read it and their calls pass it on.
func withMetadata(ctx context.Context, metadata string) context.Context {
	return context.WithValue(context.WithValue(ctx, calls.ReceivedMetadata, metadata), calls.SentMetadata, metadata)
}

// send sends the durable message with which a step calls an actor or starts a child run.
func (t *turn) send(name string, s *step) error {
	s.Tag = t.newTag(name)
	o := host.SendOptions{OnFailure: t.def.reply, Tag: s.Tag, IsExempt: true}
	if s.Kind == KindCall {
		o.ReplyTo = t.def.reply
	}
	return host.Send(withMetadata(t.ctx, t.Origin.Metadata), s.call(), o)
}

// nameChild generates the ID of the child run that a step starts, unless the workflow has chosen
// one.
func (t *turn) nameChild(s *step) {
	if s.Kind == KindChild && s.Key == "" {
		s.Key = fmt.Sprintf("%.200s/%x.%d", t.host.Key(), t.Run.Nonce, s.Number)
	}
}

// onReply ends a step with the answer of the actor or the child run that it waits for. For a Step,
// the message means that its Limit has refused the request for a slot, which is repeated later.
func (t *turn) onReply(body []byte) error {
	name, s, ok := t.tagged()
	if !ok {
		return nil
	}
	m := t.host.Received()
	r := result{Error: m.Cause, Code: m.CauseCode}
	if r.Code == 0 && !s.IsCompensation {
		r.Value = string(body)
	}
	switch f := t.checkCapacity(len(r.Value) + len(r.Error)); {
	case s.IsCompensation:
		t.onCompensated(name, &s, r)
	case f != nil: // no room: send the answer to this run again in a minute
		t.host.Post(messages.Message{At: kinds.Wall(t.now).Add(time.Minute), To: core.Key{Type: t.def.typ.Name, Name: t.host.Key()},
			Method: replyMethod, Tag: m.Tag, Body: body, Cause: m.Cause, CauseCode: m.CauseCode})
		t.pause(f.reason)
	case s.Kind == KindStep:
		s.Tag, s.Result.Error, s.Due = "", r.Error, t.remind(name, limitRetry.pause(1))
		t.Steps.Set(name, s)
	default:
		t.endStep(name, &s, r)
		t.wake()
	}
	return nil
}

// admit marks a step as running, so that its function is called. If the step has a concurrency
// Limit and no slot yet, admit asks for one instead.
func (t *turn) admit(r *request, s *step) error {
	if r.limit == nil || s.HasSlot {
		s.Status, s.Attempts, s.IsInterrupted = Running, s.Attempts+1, false
		return nil
	}
	if s.Status, s.IsInterrupted = Waiting, s.IsInterrupted || s.Status == Running; s.Tag != "" {
		return nil
	}
	s.Type, s.Tag = r.limit.Name(), t.newTag(r.name)
	q := core.Request{Key: limitKey(s.Type), Method: acquireMethod}
	return host.Send(t.ctx, calls.Call{Request: q}, host.SendOptions{OnFailure: t.def.reply, Tag: s.Tag, IsExempt: true})
}

// onGrant records that a concurrency Limit has granted a slot to a step. A grant that no step
// waits for is released. A Limit repeats its grants, so this also frees the slots of runs that
// were lost or restored.
func (t *turn) onGrant([]byte) error {
	name, s, ok := t.tagged()
	switch m := t.host.Received(); {
	case !ok:
		t.host.Post(messages.Message{To: m.Origin, Method: releaseMethod, Tag: m.Tag})
	case !s.HasSlot:
		s.HasSlot = true
		t.Steps.Set(name, s)
		t.wake()
	}
	return nil
}

// releaseSlot frees the slot of a concurrency Limit that a step holds, or cancels its request for
// one.
func (t *turn) releaseSlot(s *step) {
	if s.HasSlot {
		t.host.Post(messages.Message{To: limitKey(s.Type), Method: releaseMethod, Tag: s.Tag})
	}
	if s.Kind == KindStep {
		s.HasSlot, s.Tag = false, ""
	}
}

// releaseSlots gives up the slots of concurrency limits that the run's unfinished steps hold or
// wait for. It skips the steps whose names are in the set except.
func (t *turn) releaseSlots(except map[string]bool) {
	t.eachOpenStep(func(name string, s *step) {
		if s.Kind == KindStep && s.Tag != "" && !except[name] {
			t.releaseSlot(s)
			t.Steps.Set(name, *s)
		}
	})
}

// endAttempt records the outcome of one call of a step's function. If pause is not 0, the step is
// retried after it. Otherwise the step ends.
func (t *turn) endAttempt(name string, r result, pause time.Duration) {
	s, _ := t.Steps.Get(name)
	if s.Status != Running { // this commit is being repeated
		return
	}
	if r.Code != 0 {
		s.Failures++
	}
	switch {
	case pause > 0:
		t.releaseSlot(&s)
		s.Status, s.Result, s.Due, t.Run.Restarts = Waiting, r, t.remind(name, pause), ""
		t.Steps.Set(name, s)
		t.host.Count(eventStepRetried)
	case r.Code != 0:
		t.endStep(name, &s, r)
		t.host.Count(eventStepFailed)
	default:
		t.endStep(name, &s, r)
		t.host.Count(eventStepSucceeded)
	}
}
