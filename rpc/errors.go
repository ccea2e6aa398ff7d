package rpc

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Class is the class of a call's error. It tells the caller what to do next. Test for it with
// errors.Is, which also matches errors that occurred on another member. The string is the error code
// in the HTTP API and in metrics, and never changes.
type Class string

// The error classes.
const (
	// ErrUnknownOutcome means that the message may or may not have taken effect. The caller must
	// assume neither, and may retry only with the same idempotency key; see WithIdempotencyKey.
	ErrUnknownOutcome Class = "unknown-outcome"
	// ErrClosed means that the node or client is closed.
	ErrClosed Class = "closed"
	// ErrUnavailable means that the message was not run. Either no quorum of the key's replicas
	// could be reached in time, or the key's range was not filled in time. Trying again later is
	// safe.
	ErrUnavailable Class = "unavailable"
	// ErrOverloaded means that the message was not run, because too many messages are queued. Back
	// off before retrying.
	ErrOverloaded Class = "overloaded"
	// ErrRejected means that the call itself is wrong. The caller must correct it.
	ErrRejected Class = "rejected"
	// ErrNotFound means that the key has no value.
	ErrNotFound Class = "not-found"
	// ErrStampMismatch means that a compare-and-swap found a stamp other than the expected one.
	ErrStampMismatch Class = "stamp-mismatch"
	// ErrDuplicate means that the handler gave its key a value of a unique index that another key has.
	// Its changes were undone. See actor.Unique.
	ErrDuplicate Class = "duplicate"
	// ErrCompacted means that the entries at a position of a topic or a log are no longer retained.
	ErrCompacted Class = "compacted"
	// ErrFailed means that the handler returned an error or panicked. Its changes to its own actor
	// were undone.
	ErrFailed Class = "handler-failed"
)

// ErrKeyReused means that the message was not run, because its idempotency key was already used for
// another method or body, or for a call whose answer was erased with its key. The error also
// matches ErrRejected.
var ErrKeyReused = errors.New("idempotency key was used for another request")

type classInfo struct {
	class               Class
	text                string
	noEffect, transient bool
}

// classes lists the error classes, each with its text, whether it guarantees that the call had no
// effect, and whether it is transient. If an error matches several, the first one counts.
var classes = []classInfo{
	{ErrUnknownOutcome, "unknown outcome", false, true},
	{ErrClosed, "node is closed", true, true},
	{ErrUnavailable, "unavailable", true, true},
	{ErrOverloaded, "overloaded", true, true},
	{ErrRejected, "rejected", true, false},
	{ErrNotFound, "not found", false, false},
	{ErrStampMismatch, "stamp differs", false, false},
	{ErrDuplicate, "duplicate value", false, false},
	{ErrCompacted, "history is compacted", false, false},
	{ErrFailed, "handler failed", false, false},
}

// Classes returns all error classes.
func Classes() []Class {
	var all []Class
	for _, c := range classes {
		all = append(all, c.class)
	}
	return all
}

// ClassOf returns the class that err matches, or "" if it matches none.
func ClassOf(err error) Class {
	for _, c := range classes {
		if errors.Is(err, c.class) {
			return c.class
		}
	}
	return ""
}

func (c Class) info() classInfo {
	if i := slices.IndexFunc(classes, func(x classInfo) bool { return x.class == c }); i >= 0 {
		return classes[i]
	}
	return classInfo{text: string(c)}
}

// Error returns a short description of the class, such as "unknown outcome".
func (c Class) Error() string { return c.info().text }

// NoEffect reports whether the class guarantees that the message changed nothing, in any actor.
func (c Class) NoEffect() bool { return c.info().noEffect }

// Transient reports whether the cluster failed to serve the call, so that the same call may succeed
// later or at another member. That holds for ErrUnknownOutcome, ErrClosed, ErrUnavailable and
// ErrOverloaded. After ErrUnknownOutcome, it is safe to repeat a write only with its idempotency key.
func (c Class) Transient() bool { return c.info().transient }

// Error describes a failed call. errors.Is matches both its Class and its Cause. Only the class
// tells whether the message was run.
type Error struct {
	Class Class
	// Cause is context.Canceled, context.DeadlineExceeded or ErrClosed if the call ended before an
	// answer came. It may also be ErrKeyReused. Otherwise it is nil.
	Cause             error
	Type, Key, Method string // what was called
	Version           uint64 // placement version when the call failed; 0: not known
	AppCode           uint16 // wire code of the error in the actor's answer; 0: the actor did not answer
	Text              string // the reason, such as the text of the handler's error
}

// Error returns the method, the type and key, the class and the text. For a Transient class, it
// also has the placement version, if that is known.
func (e *Error) Error() string {
	s := fmt.Sprintf("%s %s/%s: ", e.Method, e.Type, e.Key)
	if !strings.HasPrefix(e.Text+":", e.Class.Error()+":") { // a handler may have returned the class itself
		s += e.Class.Error() + ": "
	}
	s += e.Text
	if e.Version != 0 && e.Class.Transient() {
		s += fmt.Sprintf(" (placement version %d)", e.Version)
	}
	return s
}

// Unwrap returns the class and the cause.
func (e *Error) Unwrap() []error {
	if e.Cause == nil {
		return []error{e.Class}
	}
	return []error{e.Class, e.Cause}
}

// HandlerError is a sentinel error of an application that says how its callers are treated. List it
// in the Options.Errors of an actor type or a workflow. Handlers may return or wrap it.
//
//	var ErrRateLimited = &rpc.HandlerError{Text: "rate limited", HTTPStatus: 429, IsNotFinal: true}
type HandlerError struct {
	Text string
	// HTTPStatus is the status, from 400 to 599, with which the application's own routes answer; see
	// httpapi.Error. 0 means 422, which the routes under /v1 always use.
	HTTPStatus int
	// IsNotFinal keeps the error from being stored for an idempotency key, so that a repeat runs the
	// handler again. The error is stored anyway if the handler has changed another actor, which a
	// repeat would do again. Durable messages, reminders and the steps of workflows ignore the field.
	IsNotFinal bool
}

// Error returns the text.
func (e *HandlerError) Error() string { return e.Text }
