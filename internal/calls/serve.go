package calls

import (
	"context"
	"errors"
	"time"

	"chainmail/engine"
	"chainmail/engine/core"
)

// Begin begins one attempt of a client's call, and does not wait. The client repeats the call if
// that is needed, and turns the result into an error. answer is called once with the result, perhaps
// before Begin returns, and must not block. cancel gives up the call. It may be nil.
// [engine.Engine.Attend] must follow after the last of several calls.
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

// measured returns a function that counts a call and then passes its result on.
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

// Pass sends a client's message, and does not wait for an answer. done is called once, when the message
// no longer takes any memory, perhaps before Pass returns. [engine.Engine.Attend] must follow.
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

// failed returns the result for an error of a message that was not run, or CodeOK for none.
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
