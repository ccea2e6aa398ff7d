package calls

import (
	"cmp"
	"errors"

	"chainmail/engine/protocol"
	"chainmail/rpc"
)

// outcomes maps the codes of a protocol.Result to error classes. A code that is not listed means
// ErrRejected, and an AppCode that is not listed means ErrFailed.
var outcomes = map[outcome]meaning{
	{code: protocol.CodeUnavailable}:    {class: rpc.ErrUnavailable},
	{code: protocol.CodeClosing}:        {class: rpc.ErrUnavailable},
	{code: protocol.CodeRedirect}:       {class: rpc.ErrUnavailable},
	{code: protocol.CodeOverloaded}:     {class: rpc.ErrOverloaded},
	{code: protocol.CodeUnknownOutcome}: {class: rpc.ErrUnknownOutcome},

	{app: protocol.AppNotFound}:      {class: rpc.ErrNotFound},
	{app: protocol.AppStampMismatch}: {class: rpc.ErrStampMismatch},
	{app: protocol.AppCompacted}:     {class: rpc.ErrCompacted},
	{app: protocol.AppDuplicate}:     {class: rpc.ErrDuplicate},
	{app: protocol.AppInvalid}:       {class: rpc.ErrRejected},
	{app: protocol.AppKeyReused}:     {class: rpc.ErrRejected, cause: rpc.ErrKeyReused},
	{app: protocol.AppUnknown}:       {class: rpc.ErrUnknownOutcome},
	{app: protocol.AppTooOld}:        {class: rpc.ErrUnknownOutcome},
	{app: protocol.AppGone}:          {class: rpc.ErrUnavailable},
	{app: protocol.AppNoMethod}:      {class: rpc.ErrRejected},
	{app: protocol.AppBadBody}:       {class: rpc.ErrRejected},
	{app: protocol.AppOverloaded}:    {class: rpc.ErrOverloaded},
	{app: protocol.AppUnavailable}:   {class: rpc.ErrUnavailable},
	{app: protocol.AppRetry}:         {class: rpc.ErrUnavailable},
	{app: protocol.AppNewerSchema}:   {class: rpc.ErrUnavailable},
}

// outcome identifies how a call has failed, for looking up its error class: by the actor's error
// code if there is one, and otherwise by the engine's.
type outcome struct {
	code protocol.Code
	app  uint16
}

type meaning struct {
	class rpc.Class
	cause error
}

// handlerCode returns the error code to report for a call whose outcome is unknown. That is app if
// the handler itself returned the error. If the message was refused before its handler ran, it is
// 0, which allows a retry.
func handlerCode(app uint16) uint16 {
	if protocol.IsRefusal(app) {
		return 0
	}
	return app
}

// ResultError converts the result of a call into an *rpc.Error. It returns nil if the result is OK.
func ResultError(k protocol.Key, method string, r *protocol.Result) error {
	if r.Code == protocol.CodeOK {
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
	case r.Code == protocol.CodeRejected: // the handler's changes to its own actor are undone, but those to other actors remain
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

// PassOn passes the error class of a nested call on to the caller of the handler that has failed
// with it. It returns the class as the body of the handler's result, or nil, which stands for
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

// AppCode returns the error code with which an actor has answered a failed call, or 0 if err is
// not an actor's answer.
func AppCode(err error) uint16 {
	if call, ok := errors.AsType[*rpc.Error](err); ok {
		return call.AppCode
	}
	return 0
}

// Refusal returns the answer that tells a client why this member has refused its call. err comes
// from Admit.
func (x *Caller) Refusal(err error) protocol.Result {
	r := protocol.Result{Code: protocol.CodeClosing, Text: "member " + x.Self + " is closing"}
	if call, ok := errors.AsType[*rpc.Error](err); ok {
		codes := map[rpc.Class]protocol.Code{rpc.ErrOverloaded: protocol.CodeOverloaded, rpc.ErrRejected: protocol.CodeRejected}
		r.Code = cmp.Or(codes[call.Class], protocol.CodeUnavailable)
		r.Text = call.Text
	}
	return r
}
