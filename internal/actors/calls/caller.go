package calls

import (
	"cmp"
	"context"
	"errors"
	"hash/maphash"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/syncx"
	"chainmail/internal/watchdog"
	"chainmail/rpc"
)

// Router delivers messages to the owners of their keys. *engine.Engine and a client's connections to
// its cluster implement it. Both methods store the outcome in *r, and fail only if the Router is
// closed. protocol.CodeRedirect means that no member has accepted the message. first is Call.First.
type Router interface {
	Exchange(ctx context.Context, q *protocol.Request, first time.Time, r *protocol.Result) error
	Tell(ctx context.Context, q *protocol.Request, first time.Time, r *protocol.Result) error
}

// Placements provides the newest placement that a process knows.
type Placements interface{ Placement() *membership.Placement }

// Caller sends the actor calls of one member or client, and validates and retries them. Its
// exported fields are set before the first call. It may then be used from any goroutine.
type Caller struct {
	Self       string // ID of this member or client
	Router     Router
	Placements Placements
	Types      []membership.Type // the actor types of this binary
	Closed     context.Context   // canceled when calls can no longer be answered
	Outgoing   []rpc.Interceptor
	Polls      Polls
	Measures   *Measures       // nil: nothing is measured
	Memory     *watchdog.Saver // nil: no call is refused for lack of memory

	closing atomic.Bool
	limits  atomic.Pointer[protocol.Limits] // nil: only the hard limits
	// sessions generate request IDs. The hash of a call's key selects one, so that a slow request
	// delays only one session's acknowledgements.
	sessions [64]dedup.Session
}

// Placement returns the newest placement that this process knows.
func (x *Caller) Placement() *membership.Placement { return x.Placements.Placement() }

// SetLimits replaces the member's resource limits, such as the maximum size of a state. l must
// have its defaults filled in.
func (x *Caller) SetLimits(l protocol.Limits) { x.limits.Store(&l) }

// Limits returns the member's resource limits, such as the maximum size of a state. It must not be
// called on a client, which has none.
func (x *Caller) Limits() protocol.Limits { return *x.limits.Load() }

// MaxState returns the maximum size of a key's state, and of a message, in bytes.
func (x *Caller) MaxState() int {
	if l := x.limits.Load(); l != nil {
		return l.State
	}
	return protocol.MaxStateBytes
}

// Drain refuses new calls from now on, except those of running handlers, so that these can finish.
// It reports whether it was called before.
func (x *Caller) Drain() (already bool) { return x.closing.Swap(true) }

// Draining reports whether Drain was called.
func (x *Caller) Draining() bool { return x.closing.Load() }

// exchange is a call in progress. It is large and escapes to the heap, so it is pooled.
type exchange struct {
	Call
	handler Handler // that makes the call; nil for other callers
	result  protocol.Result
	ownsKey bool // Do has generated the request ID, so nobody else makes attempts with it
}

// hasOnlyWaited reports whether the owner has refused the last attempt as a possible duplicate
// because of its age, although no other attempt can have run. The engine sets HasSideEffects if it
// has sent the attempt twice.
func (e *exchange) hasOnlyWaited() bool {
	return e.result.AppCode == protocol.AppTooOld && e.ownsKey && e.First.IsZero() && !e.result.HasSideEffects
}

var (
	exchanges = sync.Pool{New: func() any { return new(exchange) }}
	seed      = maphash.MakeSeed()
)

// Do sends a call to its actor through the outgoing interceptors, and retries it where that is
// safe. Unless the call is one-way, Do waits for the answer.
func (x *Caller) Do(ctx context.Context, c Call) (_ protocol.Result, err error) {
	e := exchanges.Get().(*exchange)
	defer func() { *e = exchange{}; exchanges.Put(e) }()
	e.Call = c
	e.Body = Sendable(x.Placements.Placement(), c.Key.Type, c.Body)
	e.handler, _ = ctx.Value(HandlerKey{}).(Handler)
	e.IsFromActor = e.handler != nil
	// A handler does not wait for a one-way call, so that call cannot cause a deadlock.
	if e.handler != nil && !e.OneWay {
		e.Path, err = e.handler.CallChain(e.Key)
		if err != nil {
			return e.result, x.notSent(rpc.ErrRejected, &e.Call, "%v", err)
		}
	}
	if why := e.optionProblem(); why != "" {
		return e.result, x.notSent(rpc.ErrRejected, &e.Call, "%s", why)
	}
	if err := checkWrite(ctx, e); err != nil {
		return e.result, err
	}
	// All attempts share one request ID, so that the owner runs only one of them. A one-way call
	// is not repeated once it may have run.
	if e.Idempotent && !e.OneWay && !e.IsDeduplicated() {
		session := &x.sessions[maphash.String(seed, e.Key.Name)%uint64(len(x.sessions))]
		e.RequestID, e.AckedSeq = session.Begin()
		e.ownsKey = true
		// Only after the last attempt may the owner drop the request from its dedup table.
		defer session.End(e.RequestID)
	}
	if len(x.Outgoing) == 0 {
		err = x.send(ctx, e)
		return e.result, err
	}
	own := *e // e is pooled, and an interceptor may retain its argument
	err = Intercept(ctx, x.Outgoing, &own.Request, func(ctx context.Context) error { return x.send(ctx, &own) })
	return own.result, err
}

// send makes a call, with retries, and records its metrics. If a handler made it and the callee
// may have changed, send records that side effect. That includes a one-way query, which may itself
// send messages.
func (x *Caller) send(ctx context.Context, e *exchange) (err error) {
	began := x.Measures.Begin()
	e.Metadata = MetadataOf(ctx, SentMetadata)
	if e.follower != nil {
		err = x.follow(ctx, e)
	} else {
		err = x.retry(ctx, e)
	}
	if e.handler != nil && (e.OneWay || !e.ReadOnly) {
		if err == nil || e.result.HasSideEffects || errors.Is(err, rpc.ErrUnknownOutcome) {
			e.handler.NoteSideEffect()
		}
	}
	if err != nil {
		x.setCause(ctx, err)
	}
	if !e.OneWay {
		x.Measures.End(e.Key.Type, e.Method, began, err)
	}
	return err
}

// retryBackoff is the pause between attempts while no member accepts a message.
var retryBackoff = syncx.Backoff{First: 10 * time.Millisecond, Max: 100 * time.Millisecond}

// retry sends a call until it has a final result or its time is up. It sends the call again if no
// member has accepted it, or if its outcome is unknown and repeating it is safe. A read that times out
// fails with ErrUnavailable, because it changes nothing.
func (x *Caller) retry(ctx context.Context, e *exchange) error {
	began, repeatable := time.Now(), !e.OneWay && (e.Idempotent || e.ReadOnly)
	for try := 0; ; try++ {
		err := x.attempt(ctx, e)
		if err == nil {
			return nil
		}
		call, _ := errors.AsType[*rpc.Error](err)
		// With an AppCode, the actor itself reported the unknown outcome, so a retry cannot help.
		// Nor can it if a limit or a full disk has refused the changes of a handler with side effects.
		// Each retry would repeat those, without a pause.
		isRefused := e.result.Code == protocol.CodeOverloaded
		unknown := repeatable && call != nil && call.Class == rpc.ErrUnknownOutcome && call.AppCode == 0 && !isRefused
		// A call that was refused only for its age is sent again if no other attempt can have run.
		if !unknown && !AsksForRetry(&e.result) && !e.hasOnlyWaited() {
			return e.final(err)
		}
		deadline, bound := ctx.Deadline()
		if !bound { // all attempts together get the default timeout
			var done context.CancelFunc
			deadline = began.Add(protocol.DefaultTimeout)
			ctx, done = context.WithDeadline(ctx, deadline)
			defer done()
		}
		if unknown {
			// The lost attempt may still arrive, so the owner must record the outcome of the next
			// one. A read may run twice.
			e.IsRepeat = !e.ReadOnly
			// The call's age tells the owner whether its dedup table may have evicted an attempt.
			e.First = cmp.Or(e.First, began)
		} else {
			// This attempt has not run. The key may be moving or busy, so give it time.
			syncx.Sleep(ctx, min(retryBackoff.Delay(try), time.Until(deadline)))
		}
		if ctx.Err() != nil || time.Until(deadline) <= 0 {
			if e.ReadOnly {
				call.Class = rpc.ErrUnavailable
			}
			return e.final(call)
		}
	}
}

// AsksForRetry reports whether a result only tells the caller to send the message again, because the
// key has moved or is busy for a moment.
func AsksForRetry(r *protocol.Result) bool {
	return r.Code == protocol.CodeRedirect || r.AppCode == protocol.AppRetry && !r.HasSideEffects
}

// final returns the error of a call whose last attempt has failed with err. That error may guarantee
// that the attempt had no effect. If an earlier attempt may have run, the guarantee does not hold
// for the call, and its outcome is unknown.
func (e *exchange) final(err error) error {
	if !e.mayRunOtherAttempt(err) {
		return err
	}
	// send must tell a calling handler about the other attempt, even if the error stays as it is.
	e.result.HasSideEffects = true
	if !hadNoEffect(err) {
		return err
	}
	unknown := &rpc.Error{Class: rpc.ErrUnknownOutcome, Type: e.Key.Type, Key: e.Key.Name, Method: cmp.Or(e.Shown, e.Method),
		Version: e.result.Version, Text: "repeated: " + err.Error()}
	if call, ok := errors.AsType[*rpc.Error](err); ok {
		unknown.AppCode = handlerCode(call.AppCode)
	} else if errors.Is(err, rpc.ErrClosed) { // a closing member refuses calls before Caller.Closed is canceled
		unknown.Cause = rpc.ErrClosed
	}
	return unknown
}

// mayRunOtherAttempt reports whether another attempt of the call may have run, or may still run,
// although the last one has failed with err.
func (e *exchange) mayRunOtherAttempt(err error) bool {
	if e.IdempotencyKey == "" || e.OneWay {
		return e.IsRepeat
	}
	if e.result.Code != protocol.CodeApp && rpc.ClassOf(err).Transient() {
		return true // the actor has not looked for an outcome, so an earlier call with this key may have run
	}
	// The actor keeps no refusal, so an attempt that is still on its way could run.
	return e.IsRepeat && protocol.IsRefusal(e.result.AppCode)
}

// attempt sends a call once.
func (x *Caller) attempt(ctx context.Context, e *exchange) (err error) {
	e.result = protocol.Result{}
	if err := x.Admit(ctx, &e.Call, e.handler != nil); err != nil {
		return err
	}
	if e.OneWay {
		err = x.Router.Tell(ctx, &e.Request, e.First, &e.result)
	} else {
		err = x.Router.Exchange(ctx, &e.Request, e.First, &e.result)
	}
	switch r := &e.result; {
	case err != nil:
		*r = protocol.Result{}
		return rpc.ErrClosed
	case r.Code == protocol.CodeOverloaded && e.ReadOnly:
		r.HasSideEffects = false // a member that drops an answer cannot tell that it was that of a read
	case r.Code == protocol.CodeApp && r.AppCode == protocol.AppNoMethod && !r.HasSideEffects:
		// During a rolling upgrade the call is not wrong, so its error must be transient.
		if ids := x.MembersWith(e.Key.Type, cmp.Or(e.Shown, e.Method)); len(ids) > 0 {
			return x.notSent(rpc.ErrUnavailable, &e.Call, "the owner of the key does not have this method yet, only %s has it: "+
				"try again when the other members run the same program", strings.Join(ids, ", "))
		}
	}
	return ResultError(shownKey(&e.Request), cmp.Or(e.Shown, e.Method), &e.result)
}

// answerMargin is how long before its deadline a call may be failed, so that the error reaches the
// caller in time. Such an error counts as a timeout.
const answerMargin = 50 * time.Millisecond

// setCause records in a call's error why the call ended before the actor answered: ctx has ended,
// or this process has closed. errors.Is then matches that cause.
func (x *Caller) setCause(ctx context.Context, err error) {
	call, ok := errors.AsType[*rpc.Error](err)
	if !ok || call.AppCode != 0 || call.Cause != nil {
		return
	}
	deadline, bound := ctx.Deadline()
	timed := call.Class == rpc.ErrUnavailable || call.Class == rpc.ErrUnknownOutcome
	switch {
	case ctx.Err() != nil:
		call.Cause = ctx.Err()
	case timed && bound && time.Until(deadline) <= answerMargin:
		call.Cause = context.DeadlineExceeded
	case x.Closed.Err() != nil:
		call.Cause = rpc.ErrClosed
	}
}
