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

// Errors of calls. Package chainmail exports them, and describes there what a caller may do.
var (
	ErrUnavailable    = errors.New("unavailable")
	ErrUnknownOutcome = outcome.ErrUnknown
	ErrOverloaded     = errors.New("overloaded")
	ErrRejected       = errors.New("rejected")
	ErrFailed         = errors.New("handler failed")
	ErrClosed         = errors.New("node is closed")
	ErrNotFound       = errors.New("not found")
	ErrStampMismatch  = errors.New("stamp differs")
	ErrCompacted      = errors.New("past is gone")
	// ErrKeyReused is no class of its own. An error that matches it also matches ErrRejected.
	ErrKeyReused = errors.New("idempotency key was used for another request")
)

// Error is the error of a failed call. errors.Is finds its class and its cause. Only the class
// tells whether the message was run.
type Error struct {
	Class error // one of the errors above
	// Cause is the reason if the call ended before an answer came: context.Canceled,
	// context.DeadlineExceeded or ErrClosed. Otherwise it is nil.
	Cause   error
	Type    string
	Key     string
	Method  string
	Version uint64 // of the placement when the call failed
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
	"not-found": ErrNotFound, "handler-failed": ErrFailed, "stamp-mismatch": ErrStampMismatch, "past-gone": ErrCompacted, "closed": ErrClosed,
}

// ErrorClass returns the error class for a code of the HTTP API, or nil for an unknown code.
func ErrorClass(code string) error { return classes[code] }

// passedOn lists the error classes that pass through a handler. If a handler returns the error of a
// call that it made, its own caller gets an error of the same meaning. The first entry that matches
// counts. An error of any other class reaches the caller as ErrFailed.
var passedOn = []struct {
	err, as error
	nothing bool // the class promises that nothing happened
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

// PassOn returns the code of the class with which a handler's error reaches the handler's caller.
// It returns "" for ErrFailed. left means that something the handler did remains, although its
// changes to its own actor were undone.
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

// nothingHappened reports whether a call's error promises that the message changed nothing.
func nothingHappened(err error) bool {
	var call *Error
	if errors.As(err, &call) && call.AppCode == actor.CodeReused { // an earlier message was run with the same request id
		return false
	}
	for _, p := range passedOn {
		if errors.Is(err, p.err) {
			return p.nothing
		}
	}
	return false
}

// handlers returns the AppCode of an error if the handler itself returned it. Otherwise it returns
// 0, and the message may be sent again.
func handlers(e *Error) uint16 {
	if e == nil || e.AppCode == actor.CodeFull || e.AppCode == actor.CodeNoMethod || e.AppCode == actor.CodeBadBody || e.AppCode == actor.CodeNoIDs || e.AppCode == actor.CodeNewer {
		return 0
	}
	return e.AppCode
}

// ResultError returns the error of a call for its result, or nil if the result is OK.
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
	case kinds.PastGone:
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
	if class := ErrorClass(string(r.Body)); class != nil { // the handler returned the error of a call that it made
		e.Class = class
	}
	switch {
	case !r.Left || !nothingHappened(e):
	case r.Code == core.CodeRejected: // the handler's changes to its own actor are undone, but those to other actors remain
		e.Class = ErrFailed
	default: // an earlier run of the handler has changed something that remains
		e.Class, e.AppCode = ErrUnknownOutcome, handlers(e)
	}
	return e
}

// answerMargin is how long before the deadline a call may be answered with an error, so that the
// error arrives in time.
const answerMargin = 50 * time.Millisecond

// because sets the Cause of a call's error if the call ended before the actor answered.
func (x *Caller) because(ctx context.Context, err error) error {
	if err == nil {
		return nil // returns before call is declared, because that costs an allocation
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
