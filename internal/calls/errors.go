package calls

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"chainmail/actor"
	"chainmail/engine"
	"chainmail/engine/core"
	"chainmail/engine/kinds"
	"chainmail/internal/outcome"
)

// Error classes of calls. Package chainmail re-exports them, and documents how a caller should
// react to each.
var (
	ErrUnavailable    = errors.New("unavailable")
	ErrUnknownOutcome = outcome.ErrUnknown
	ErrOverloaded     = errors.New("overloaded")
	ErrRejected       = errors.New("rejected")
	ErrFailed         = errors.New("handler failed")
	ErrClosed         = errors.New("node is closed")
	ErrNotFound       = errors.New("not found")
	ErrStampMismatch  = errors.New("stamp differs")
	ErrCompacted      = errors.New("history is compacted")
	// ErrKeyReused is not a separate class. An error that matches it also matches ErrRejected.
	ErrKeyReused = errors.New("idempotency key was used for another request")
)

// Error describes a failed call. errors.Is matches both its Class and its Cause. Only the class
// tells whether the message was run.
type Error struct {
	Class error // one of the errors above
	// Cause is the reason if the call ended before an answer came: context.Canceled,
	// context.DeadlineExceeded or ErrClosed. Otherwise it is nil.
	Cause   error
	Type    string
	Key     string
	Method  string
	Version uint64 // placement version when the call failed
	AppCode uint16 // error code from the actor's answer; 0: the actor did not answer
	Text    string
}

// Error returns the method, the type and key, the placement version, the class and the text.
func (e *Error) Error() string {
	return fmt.Sprintf("%s %s/%s at version %d: %s: %s", e.Method, e.Type, e.Key, e.Version, e.Class, e.Text)
}

// Unwrap returns the class and the cause.
func (e *Error) Unwrap() []error {
	if e.AppCode == actor.CodeReused {
		return []error{e.Class, ErrKeyReused}
	}
	if e.Cause == nil {
		return []error{e.Class}
	}
	return []error{e.Class, e.Cause}
}

// HandlerCode returns AppCode. Package actor finds the code with this method.
func (e *Error) HandlerCode() uint16 { return e.AppCode }

// Code returns the name of the class in the HTTP API. These names never change.
func (e *Error) Code() string { return cmp.Or(codeOf(e.Class), "rejected") }

func codeOf(class error) string {
	for code, err := range classes {
		if err == class {
			return code
		}
	}
	return ""
}

// classes maps the codes of the HTTP API to the error classes.
var classes = map[string]error{
	"unavailable": ErrUnavailable, "unknown-outcome": ErrUnknownOutcome, "overloaded": ErrOverloaded, "rejected": ErrRejected,
	"not-found": ErrNotFound, "handler-failed": ErrFailed, "stamp-mismatch": ErrStampMismatch, "compacted": ErrCompacted, "closed": ErrClosed,
}

// ErrorClass returns the error class for a code of the HTTP API, or nil for an unknown code.
func ErrorClass(code string) error { return classes[code] }

// passedOn lists the error classes that propagate through a handler. If a handler returns the
// error of a nested call, and that matches err, the handler's caller gets the class as. The first
// match wins. An error of any other class reaches the caller as ErrFailed.
var passedOn = []struct {
	err, as error
	nothing bool // the class guarantees that the call had no effect
}{
	{ErrUnknownOutcome, ErrUnknownOutcome, false},
	{ErrClosed, ErrUnavailable, true}, // the handler's member is closing, not the caller's
	{ErrUnavailable, ErrUnavailable, true},
	{ErrOverloaded, ErrOverloaded, true},
	{ErrRejected, ErrRejected, true},
	{ErrNotFound, ErrNotFound, false},
	{ErrStampMismatch, ErrStampMismatch, false},
	{ErrCompacted, ErrCompacted, false},
}

// PassOn returns the code of the error class that a handler's caller gets when the handler returns
// err. It returns "" for ErrFailed. left means that the handler had side effects that remain,
// although the changes to its own actor were rolled back.
func PassOn(err error, left bool) string {
	for _, p := range passedOn {
		if errors.Is(err, p.err) {
			if p.nothing && left {
				return ""
			}
			return codeOf(p.as)
		}
	}
	return ""
}

// nothingHappened reports whether a call's error guarantees that the message had no effect.
func nothingHappened(err error) bool {
	var call *Error
	if errors.As(err, &call) && call.AppCode == actor.CodeReused { // an earlier message with this idempotency key has run
		return false
	}
	for _, p := range passedOn {
		if errors.Is(err, p.err) {
			return p.nothing
		}
	}
	return false
}

// handlers returns e.AppCode if the error came from the handler itself. Otherwise it returns 0,
// which allows the message to be retried.
func handlers(e *Error) uint16 {
	if e == nil || e.AppCode == actor.CodeFull || e.AppCode == actor.CodeNoMethod || e.AppCode == actor.CodeBadBody || e.AppCode == actor.CodeNoIDs || e.AppCode == actor.CodeNewer {
		return 0
	}
	return e.AppCode
}

// ResultError converts the result of a call into an error. It returns nil if the result is OK.
func ResultError(c *engine.Call, r core.Result) error {
	return resultError(c.Key, cmp.Or(c.Shown, c.Method), r)
}

// resultError turns a result into an error. It returns nil if the result is OK.
func resultError(k core.Key, method string, r core.Result) error {
	if r.Code == core.CodeOK {
		return nil
	}
	e := &Error{Type: k.Type, Key: k.Name, Method: method, Version: r.Version, AppCode: r.AppCode, Text: r.Text}
	switch r.Code {
	case core.CodeUnavailable, core.CodeClosing, core.CodeRedirect:
		e.Class = ErrUnavailable
	case core.CodeUnknownOutcome:
		e.Class = ErrUnknownOutcome
	case core.CodeOverloaded:
		e.Class = ErrOverloaded
	default:
		e.Class = ErrRejected
	}
	switch r.AppCode {
	case kinds.NotFound:
		e.Class = ErrNotFound
	case kinds.StampMismatch:
		e.Class = ErrStampMismatch
	case kinds.Compacted:
		e.Class = ErrCompacted
	case actor.CodeUnknown:
		e.Class = ErrUnknownOutcome
	case actor.CodeFull:
		e.Class = ErrOverloaded
	case actor.CodeNewer, actor.CodeGone:
		e.Class = ErrUnavailable
	case actor.CodeNoMethod, actor.CodeBadBody, actor.CodeReused, actor.CodeNoIDs: // the call is wrong
	default:
		if r.AppCode >= actor.CodeFailed {
			e.Class = ErrFailed
		}
	}
	if class := ErrorClass(string(r.Body)); class != nil { // the handler propagated the error of a nested call
		e.Class = class
	}
	switch {
	case !r.Left || !nothingHappened(e):
	case r.Code == core.CodeRejected: // the handler's changes to its own actor are undone, but those to other actors remain
		e.Class = ErrFailed
	default: // an earlier execution of the handler had side effects that remain
		e.Class, e.AppCode = ErrUnknownOutcome, handlers(e)
	}
	return e
}

// answerMargin is how long before its deadline a call may be failed, so that the error reaches the
// caller in time. Such an error counts as a timeout.
const answerMargin = 50 * time.Millisecond

// because sets the Cause of a call's error if the call ended before the actor answered.
func (x *Caller) because(ctx context.Context, err error) error {
	if err == nil {
		return nil // return early, because declaring call allocates
	}
	var call *Error
	if !errors.As(err, &call) || call.AppCode != 0 || call.Cause != nil {
		return err
	}
	deadline, bound := ctx.Deadline()
	timed := call.Class == ErrUnavailable || call.Class == ErrUnknownOutcome
	switch {
	case ctx.Err() != nil:
		call.Cause = ctx.Err()
	case timed && bound && time.Until(deadline) <= answerMargin:
		call.Cause = context.DeadlineExceeded
	case x.Closed.Err() != nil:
		call.Cause = ErrClosed
	}
	return err
}
