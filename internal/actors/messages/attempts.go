package messages

import (
	"fmt"
	"slices"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
	"chainmail/internal/syncx"
)

// Verdict classifies the result of handling a durable message or a reminder, to decide whether it
// is retried.
type Verdict uint8

// The classes of a handler's result. Only a Final one is never retried.
const (
	Final     Verdict = iota // it has succeeded, or has failed in a way that another attempt would not change
	Failed                   // it has panicked, or has returned an error that its type does not declare
	Transient                // something is unavailable or overloaded; this does not count as an attempt
)

// Actor is the interface through which durable messages and reminders call the handlers of the key
// that receives them.
type Actor interface {
	// Handle runs e's request. m is the message that it comes from. It is nil for a reminder, and for
	// a call with an idempotency key.
	Handle(e *protocol.Execute, m *Message) (*protocol.Executed, Verdict)
	// Discard undoes the last Handle, whose changes will not be committed.
	Discard()
}

// MaxAttempts is the number of attempts after which a message or a reminder is not retried.
const MaxAttempts = 3

// The pause before a retry doubles from firstBackoff to maxBackoff.
const (
	firstBackoff = time.Second
	maxBackoff   = 16 * time.Second
)

// Attempts is the stored retry state of a durable message or a reminder: how often it was tried,
// its last error, and when to try again.
type Attempts struct {
	RetryAt due.Wall
	ID      string // of the message; for a reminder, see WithSuccessor
	Count   int    // attempts that have begun
	Retries int    // including those that do not count
	// Running is the Epoch.Number of the activation that is about to make attempt Count, or 0. It is
	// committed before the handler is called, so that a handler that kills its process is not called for ever.
	Running uint64
	// Suspects has the Env.Process of the attempts that have begun since the last one ended, the newest first.
	// Each may have killed its process. Unused elements are 0.
	Suspects [MaxAttempts]uint64
	Error    string // of the last attempt
}

// code encodes or decodes the retry state. The numbers have a fixed size, so that counting an
// attempt does not grow a key that is at its size limit.
func (a *Attempts) code(c *coder) {
	fixed(c, &a.RetryAt)
	fixed(c, &a.Running)
	for i := range a.Suspects {
		fixed(c, &a.Suspects[i])
	}
	fixed(c, &a.Count)
	fixed(c, &a.Retries)
	c.text(&a.ID, &a.Error)
}

// isBackingOff reports whether the next attempt has to wait. A time too far ahead comes from a wrong clock.
func (a *Attempts) isBackingOff(now due.Wall) bool {
	return now < a.RetryAt && a.RetryAt <= now.Add(maxBackoff)
}

// hasBegun reports whether the current activation has already recorded that an attempt begins, so
// that it may now call the handler.
func (a *Attempts) hasBegun(e *protocol.Execute) bool {
	return a.Running != 0 && a.Running == e.Next.Epoch.Number
}

// begin counts an attempt before its handler is called, so that a handler that kills its process
// is not retried for ever. If there were too many attempts, it returns the final failure instead.
// Internal methods have no limit, because they run no code of the application.
func (a *Attempts) begin(e *protocol.Execute, process uint64, method string) (failure *protocol.Executed) {
	others := a.Suspects[:]
	if i := slices.Index(others, process); i >= 0 {
		// That attempt has not killed this process, so the key has only moved. During a partition, two
		// owners may interrupt each other many times.
		others = slices.Concat(others[:i], others[i+1:])
		a.Count--
	}
	if a.Count >= MaxAttempts && !protocol.IsInternal(method) {
		return fail(e, protocol.AppPanic, "%s of %s did not finish in %d attempts; %s", method, e.Key, a.Count, crashMark)
	}
	a.Count = a.Count + 1
	a.Running = e.Next.Epoch.Number
	copy(a.Suspects[1:], others)
	a.Suspects[0] = process
	return nil
}

// end records the result of an attempt to run a message, and reports whether the message must be
// retried. If so, it sets the time of the retry, with exponential backoff.
func (a *Attempts) end(x *protocol.Executed, v Verdict, now due.Wall) (again bool) {
	if a.Retries == 0 { // earlier attempts were interrupted, and may not have reached the handler
		a.Count = 1
	}
	if v == Final || v == Failed && a.Count >= MaxAttempts {
		return false
	}
	if v == Transient {
		a.Count--
	}
	a.RetryAt = now.Add(syncx.Backoff{First: firstBackoff, Max: maxBackoff}.Delay(int(a.Retries)))
	a.Retries = a.Retries + 1
	a.Running = 0
	clear(a.Suspects[:])
	a.Error = x.Text
	return true
}

// attempt calls the actor's handler once for q, a durable message or a reminder, as part of the
// write for e. If the core would refuse the handler's changes, attempt discards them and returns a
// failure. If maxAnswerBytes is not 0, the answer will be stored, so it must fit that limit and
// the key's size limit.
func attempt(e *protocol.Execute, actor Actor, q protocol.Request, m *Message, maxAnswerBytes int) (*protocol.Executed, Verdict) {
	inner := *e
	inner.Request = q
	x, v := actor.Handle(&inner, m)
	changes := x.Changes
	if maxAnswerBytes > 0 {
		changes = append(slices.Clip(changes), protocol.Change{Name: cursorPrefix, Data: x.Body})
	}
	refusal := e.Check(changes)
	if maxAnswerBytes > 0 && len(x.Body) > maxAnswerBytes {
		refusal = protocol.Result{Code: protocol.CodeRejected,
			Text: fmt.Sprintf("the answer of %s of %s is %d bytes; a reply may be at most %d",
				q.Method, e.Key, len(x.Body), maxAnswerBytes)}
	}
	if refusal.Code == protocol.CodeOK {
		return x, v
	}
	return Discarded(e, actor, x, refusal)
}

// Discarded undoes a handler whose outcome x the core would refuse, and returns the failure that takes its
// place. refusal is a result of Execute.Check.
func Discarded(e *protocol.Execute, actor Actor, x *protocol.Executed, refusal protocol.Result) (*protocol.Executed, Verdict) {
	actor.Discard()
	failure := fail(e, protocol.AppInvalid, "%s", refusal.Text)
	failure.HasSideEffects = x.HasSideEffects
	if refusal.Code == protocol.CodeOverloaded {
		failure.AppCode = protocol.AppOverloaded
		return failure, Transient
	}
	return failure, Final
}

func fail(e *protocol.Execute, code uint16, format string, args ...any) *protocol.Executed {
	return &protocol.Executed{Activation: e.Activation, Seq: e.Seq, AppCode: code, Text: fmt.Sprintf(format, args...)}
}

func answer(e *protocol.Execute, body []byte, changes ...protocol.Change) *protocol.Executed {
	return &protocol.Executed{Activation: e.Activation, Seq: e.Seq, Body: body, Changes: changes}
}

func malformed(e *protocol.Execute) *protocol.Executed {
	return fail(e, protocol.AppBadBody, "%s of %s cannot be decoded; do all members run the same version?", e.Method, e.Key)
}
