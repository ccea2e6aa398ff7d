package workflow

import (
	"errors"
	"fmt"
	"strings"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/rpc"
)

// Errors to test for with errors.Is.
var (
	// ErrCanceled is the error of a run that was canceled or terminated.
	ErrCanceled = errors.New("canceled")
	// ErrTimeout is the error of Await if no signal has come in time.
	ErrTimeout = errors.New("no signal has come in time")
	// ErrConflict is the error of a start with the ID of a run that has another input.
	ErrConflict = errors.New("a run with this ID was started with another input")
	// ErrEnded is the error of a signal that the run will never take, and of a start after a cancellation
	// or an erasure.
	ErrEnded = errors.New("the run has ended")
	// ErrDeadline is the error of a run that was canceled because of Options.Timeout.
	ErrDeadline = errors.New("the run has not ended by its deadline")
	// ErrUnanswered is the error of an Update that the run has taken, and will never answer.
	ErrUnanswered = errors.New("the run has taken the update, and has not answered it")
)

var errErased = fmt.Errorf("%w, and was erased; it does not start again, so give a new run another ID", ErrEnded)

// The numeric codes under which this package's errors, such as ErrCanceled, are stored and sent.
// They are keys of actor.Options.Errors.
const (
	codeCanceled uint16 = host.MinReservedCode + iota
	codeTimeout
	codeConflict
	codeEnded
	codeDeadline
	codeUnanswered
)

var ownErrors = map[uint16]error{codeCanceled: ErrCanceled, codeTimeout: ErrTimeout, codeConflict: ErrConflict,
	codeEnded: ErrEnded, codeDeadline: ErrDeadline, codeUnanswered: ErrUnanswered}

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
	Value string `json:"Value,omitempty"` // encoded; a string, so that a state is compared without encoding it
	Error string `json:"Error,omitempty"` // after a success: why the value is lost
	Code  uint16 `json:"Code,omitempty"`  // as protocol.Result.AppCode; 0 means success
}

func (r result) size() int { return len(r.Value) + len(r.Error) }

// is reports whether r is the error of this package with the given code.
func (r result) is(code uint16) bool { return r.Code == protocol.AppListed+code }

// lostResult records that a step has succeeded, although its result cannot be stored. So the step
// can be compensated, and only Resume repeats it.
func lostResult(why error) result { return result{Error: shortened(why.Error())} }

func (r result) isLost() bool { return r.Code == 0 && r.Error != "" }

func ownFailure(code uint16) result {
	return result{Error: ownErrors[code].Error(), Code: protocol.AppListed + code}
}

// maxErrorBytes bounds the stored text of an error.
const maxErrorBytes = 2 << 10

func shortened(text string) string { return truncate(text, maxErrorBytes) }

// truncate returns at most n bytes of a text, as valid UTF-8.
func truncate(text string, n int) string { return strings.ToValidUTF8(text[:min(len(text), n)], "") }

// failure converts an error into the form in which a run stores it: its text, and its code in the
// actor type d.
func failure(d *host.Type, err error) result {
	return result{Error: shortened(err.Error()), Code: d.CodeOf(err)}
}

// toError rebuilds the error of a failure. d is the actor type that defines the code, and the
// argument of names what has failed.
func (r result) toError(d *host.Type, of string) *Error {
	e := &Error{Of: of, Text: r.Error, cause: d.Listed(r.Code)}
	if r.Code >= protocol.AppListed {
		e.Code = new(r.Code - protocol.AppListed)
	}
	if e.cause == nil {
		e.cause = rpc.ClassOf(calls.ResultError(protocol.Key{}, "", &protocol.Result{Code: protocol.CodeApp, AppCode: r.Code}))
	}
	return e
}

// fault is a mistake in a workflow's program, such as a panic or a duplicate step name. It pauses
// the run instead of failing it.
type fault struct {
	reason        string
	needsOperator bool // a retry could do harm, so the pause does not end by itself
}

func faultf(format string, args ...any) *fault {
	return &fault{reason: shortened(fmt.Sprintf(format, args...))}
}

func operatorFaultf(format string, args ...any) *fault {
	f := faultf(format, args...)
	f.needsOperator = true
	return f
}

func resultIsLost(name string, s step) *fault {
	remedy := "remove the step from the program"
	if s.Kind == KindStep {
		remedy = "correct the program, and resume the run to repeat the step"
	}
	return faultf("step %q has taken effect, but its result cannot be stored: %s; %s, or cancel the run",
		name, s.Result.Error, remedy)
}

// unlistedError is the fault for an error that errors.Is would fail to recognize in the caller. It
// needs an operator, because each retry of a handler may repeat its calls to others.
func unlistedError(caller, called, text string) *fault {
	return operatorFaultf("workflow %s lists an error that type %s returns and does not list; "+
		"add it to the Options.Errors of %[2]s, and resume the run: %s", caller, called, text)
}

func (f *fault) Error() string { return f.reason }
