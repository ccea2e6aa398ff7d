package workflow

import (
	"errors"
	"fmt"

	"chainmail/engine/core"
	"chainmail/internal/calls"
	"chainmail/internal/host"
	"chainmail/rpc"
)

// Errors to test for with errors.Is.
var (
	// ErrCanceled is the error of a step that was interrupted or not begun, and of a run that was canceled or
	// terminated.
	ErrCanceled = errors.New("canceled")
	// ErrTimeout is the error of Await if no signal has come in time.
	ErrTimeout = errors.New("no signal has come in time")
	// ErrConflict is the error of a start with the ID of a run that has another input.
	ErrConflict = errors.New("a run with this ID was started with another input")
	// ErrEnded is the error of a signal for a run that has ended, and of a start after a cancellation.
	ErrEnded = errors.New("the run has ended")
)

// The numeric codes under which this package's errors, such as ErrCanceled, are stored and sent.
// They are keys of actor.Options.Errors.
const (
	codeCanceled uint16 = 64500 + iota
	codeTimeout
	codeConflict
	codeEnded
)

var ownErrors = map[uint16]error{codeCanceled: ErrCanceled, codeTimeout: ErrTimeout, codeConflict: ErrConflict, codeEnded: ErrEnded}

// Error is the recorded failure of a step or of a run. Only its text and a code are stored, so errors.Is
// matches only the errors of this package and those in Options.Errors. For a Call or a Child, the Errors of
// the called type count instead. Other errors match rpc.ErrFailed, even if they had another class. Only a
// Call that was not delivered has the class of that failure, such as rpc.ErrRejected.
type Error struct {
	Of   string  // what has failed, such as `step "charge"` or `run checkout/order-17`
	Text string  // the text of the original error
	Code *uint16 // its key in Options.Errors (see above), 64500 or more for this package, or nil

	cause error
}

// Error returns what has failed, followed by the text of the original error.
func (e *Error) Error() string { return e.Of + ": " + e.Text }

// Unwrap returns the error that errors.Is matches: the one that the failure's stored code stands
// for.
func (e *Error) Unwrap() error { return e.cause }

// result is the stored outcome of a step or of a workflow function.
type result struct {
	Value string `json:",omitempty"` // encoded; a string, so that a state is compared without encoding it
	Error string `json:",omitempty"`
	Code  uint16 `json:",omitempty"` // as core.Result.AppCode; 0 means success
}

// maxErrorBytes bounds the stored text of an error.
const maxErrorBytes = 2 << 10

func shortened(text string) string { return text[:min(len(text), maxErrorBytes)] }

// failure converts an error into the form in which a run stores it: its text, and its code in the
// actor type d.
func failure(d *host.Type, err error) result {
	return result{Error: shortened(err.Error()), Code: d.CodeOf(err)}
}

// err rebuilds the error of a step or a run from its stored result, or returns nil for a success.
// d is the actor type that defines the code, and the argument of names what has failed.
func (r *result) err(d *host.Type, of string) error {
	if r.Code == 0 {
		return nil
	}
	e := &Error{Of: of, Text: r.Error, cause: d.Listed(r.Code)}
	if r.Code >= core.AppListed {
		e.Code = new(r.Code - core.AppListed)
	}
	if own := ownErrors[r.Code-core.AppListed]; own != nil {
		e.cause = own
	} else if e.cause == nil {
		e.cause = rpc.ClassOf(calls.ResultError(core.Key{}, "", &core.Result{Code: core.CodeApp, AppCode: r.Code}))
	}
	return e
}

// fault is a mistake in a workflow's program, such as a panic or a duplicate step name. It pauses
// the run instead of failing it.
type fault struct {
	reason string
	isFull bool // the history has no room
}

func faultf(format string, args ...any) *fault {
	return &fault{reason: shortened(fmt.Sprintf(format, args...))}
}

func (f *fault) Error() string { return f.reason }
