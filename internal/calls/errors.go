package calls

import (
	"cmp"
	"errors"

	"chainmail/engine/core"
	"chainmail/rpc"
)

// outcomes maps the codes of a core.Result to error classes. A code that is not listed means
// ErrRejected, and an AppCode that is not listed means ErrFailed.
var outcomes = map[outcome]meaning{
	{code: core.CodeUnavailable}:    {class: rpc.ErrUnavailable},
	{code: core.CodeClosing}:        {class: rpc.ErrUnavailable},
	{code: core.CodeRedirect}:       {class: rpc.ErrUnavailable},
	{code: core.CodeOverloaded}:     {class: rpc.ErrOverloaded},
	{code: core.CodeUnknownOutcome}: {class: rpc.ErrUnknownOutcome},

	{app: core.AppNotFound}:      {class: rpc.ErrNotFound},
	{app: core.AppStampMismatch}: {class: rpc.ErrStampMismatch},
	{app: core.AppCompacted}:     {class: rpc.ErrCompacted},
	{app: core.AppDuplicate}:     {class: rpc.ErrDuplicate},
	{app: core.AppInvalid}:       {class: rpc.ErrRejected},
	{app: core.AppKeyReused}:     {class: rpc.ErrRejected, cause: rpc.ErrKeyReused},
	{app: core.AppUnknown}:       {class: rpc.ErrUnknownOutcome},
	{app: core.AppGone}:          {class: rpc.ErrUnavailable},
	{app: core.AppNoMethod}:      {class: rpc.ErrRejected, beforeHandler: true},
	{app: core.AppBadBody}:       {class: rpc.ErrRejected, beforeHandler: true},
	{app: core.AppOverloaded}:    {class: rpc.ErrOverloaded},
	{app: core.AppUnavailable}:   {class: rpc.ErrUnavailable, beforeHandler: true},
	{app: core.AppRetry}:         {class: rpc.ErrUnavailable, beforeHandler: true},
	{app: core.AppNewerSchema}:   {class: rpc.ErrUnavailable, beforeHandler: true},
}

// outcome is the AppCode of a result if it has one, and otherwise its Code.
type outcome struct {
	code core.Code
	app  uint16
}

type meaning struct {
	class         rpc.Class
	cause         error
	beforeHandler bool // the message was refused before its handler ran
}

// handlerCode returns app if the error came from the handler itself. Otherwise it returns 0, which
// allows the message to be retried.
func handlerCode(app uint16) uint16 {
	if outcomes[outcome{app: app}].beforeHandler {
		return 0
	}
	return app
}

// ResultError converts the result of a call into an *rpc.Error. It returns nil if the result is OK.
func ResultError(k core.Key, method string, r *core.Result) error {
	if r.Code == core.CodeOK {
		return nil
	}
	m := cmp.Or(outcomes[outcome{code: r.Code}], meaning{class: rpc.ErrRejected})
	if r.AppCode != 0 {
		m = cmp.Or(outcomes[outcome{app: r.AppCode}], meaning{class: rpc.ErrFailed})
	}
	e := &rpc.Error{Class: m.class, Cause: m.cause, Type: k.Type, Key: k.Name, Method: method, Version: r.Version,
		AppCode: r.AppCode, Text: r.Text}
	if class := rpc.ClassOf(rpc.Class(r.Body)); class != "" { // the handler has returned the error of a nested call; see PassOn
		e.Class = class
	}
	switch {
	case !r.HasSideEffects || !hadNoEffect(e):
	case r.Code == core.CodeRejected: // the handler's changes to its own actor are undone, but those to other actors remain
		e.Class = rpc.ErrFailed
	default: // an earlier execution of the handler had side effects that remain
		e.Class, e.AppCode = rpc.ErrUnknownOutcome, handlerCode(e.AppCode)
	}
	return e
}

// hadNoEffect reports whether a call's error guarantees that the message had no effect. ErrKeyReused
// does not, because an earlier message with the same idempotency key has run.
func hadNoEffect(err error) bool {
	return rpc.ClassOf(err).NoEffect() && !errors.Is(err, rpc.ErrKeyReused)
}

// PassOn returns the result body for a handler that has failed with err. If err came from a nested
// call, the body is the error class for the handler's caller. Otherwise it is empty, and the class is
// ErrFailed. sideEffects means that some effect of the handler remains.
func PassOn(err error, sideEffects bool) []byte {
	switch class := rpc.ClassOf(err); {
	case class == "" || class == rpc.ErrFailed || class.NoEffect() && sideEffects:
		return nil
	case class == rpc.ErrClosed: // the handler's member is closing, not the caller's
		return []byte(rpc.ErrUnavailable)
	default:
		return []byte(class)
	}
}

// AppCode returns the code with which the actor has answered a failed call, or 0.
func AppCode(err error) uint16 {
	if call, ok := errors.AsType[*rpc.Error](err); ok {
		return call.AppCode
	}
	return 0
}

// Refusal converts an error of Admit into a result for a client.
func (x *Caller) Refusal(err error) core.Result {
	r := core.Result{Code: core.CodeClosing, Text: "member " + x.Self + " is closing"}
	if call, ok := errors.AsType[*rpc.Error](err); ok {
		codes := map[rpc.Class]core.Code{rpc.ErrOverloaded: core.CodeOverloaded, rpc.ErrRejected: core.CodeRejected}
		r.Code, r.Text = cmp.Or(codes[call.Class], core.CodeUnavailable), call.Text
	}
	return r
}
