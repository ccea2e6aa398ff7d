package calls

import (
	"context"
	"errors"
	"time"

	"chainmail/engine"
	"chainmail/engine/core"
)

// Begin starts one attempt of a remote client's call, without waiting for it. Retries and the
// conversion of the result into an error are left to the client. left is the timeout. answer is
// called once with the result, possibly before Begin returns, and must not block. cancel abandons
// the call, and may be nil. Begin only queues the call: call [engine.Engine.Flush] after the last
// one of a batch.
func (x *Caller) Begin(c engine.Call, left time.Duration, answer func(core.Result)) (cancel func()) {
	if err := x.stopped(context.Background(), &c); err != nil {
		answer(x.failed(err))
		return nil
	}
	cancel, err := x.Start(c, left, x.measured(c.Key, c.Method, answer))
	if err != nil {
		answer(x.failed(ErrClosed))
	}
	return cancel
}

// measured wraps answer so that it also records the call in x.Measures.
func (x *Caller) measured(k core.Key, method string, answer func(core.Result)) func(core.Result) {
	began := x.Measures.begin()
	if began.IsZero() {
		return answer
	}
	return func(r core.Result) {
		c := engine.Call{Request: core.Request{Key: k, Method: method}}
		x.Measures.end(&c, began, ResultError(&c, r))
		answer(r)
	}
}

// Pass forwards a remote client's one-way message, without waiting for an answer. The result tells
// whether it was accepted. done is called once, when the message no longer uses any memory,
// possibly before Pass returns. As with Begin, call [engine.Engine.Flush] afterwards.
func (x *Caller) Pass(c engine.Call, left time.Duration, done func()) core.Result {
	if err := x.stopped(context.Background(), &c); err != nil {
		done()
		return x.failed(err)
	}
	result := make(chan core.Result, 1)
	if _, err := x.Start(c, left, func(r core.Result) { done(); result <- r }); err != nil {
		done()
		return x.failed(ErrClosed)
	}
	select {
	case r := <-result:
		if r.Code == core.CodeOverloaded {
			return r
		}
	default:
	}
	return x.failed(nil)
}

// failed converts the error of a message that was not run into a result. For a nil error, the code
// is CodeOK.
func (x *Caller) failed(err error) core.Result {
	r := core.Result{Version: x.Placement().Version}
	var call *Error
	switch {
	case err == nil:
		return r
	case !errors.As(err, &call):
		r.Code, r.Text = core.CodeClosing, "member "+x.Self+" is closing"
		return r
	case call.Class == ErrOverloaded:
		r.Code = core.CodeOverloaded
	case call.Class == ErrRejected:
		r.Code = core.CodeRejected
	default:
		r.Code = core.CodeUnavailable
	}
	r.Text = call.Text
	return r
}
