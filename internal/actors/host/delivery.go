package host

import (
	"context"
	"strings"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/messages"
	"chainmail/internal/syncx"
	"chainmail/rpc"
)

// actor runs the handlers of one activation, whether its type is defined by the application
// (*instance) or built in (builtinActor).
type actor interface {
	messages.Actor
	run(e *protocol.Execute) *protocol.Executed
	activation(e *protocol.Execute) *activation
}

// dispatch routes a request of the engine by its kind: it delivers durable messages, fires a due
// reminder, or runs an ordinary call.
func (h *Host) dispatch(e *protocol.Execute, a actor) *protocol.Executed {
	if e.Size.Outcomes > dedup.MaxKeptOutcomeBytes {
		h.startMovingOutcomes(a.activation(e), e.Key)
	}
	switch {
	case e.IdempotencyKey != "":
		return h.runOnce(e, a)
	case h.awaitsExpiry(e):
		return h.runBeforeExpiry(e, a)
	case e.Method == protocol.DeliverMethod:
		return h.runEndpoint(a.activation(e), e, a)
	case e.Method == protocol.DueMethod:
		return messages.RunDue(e, h.env(a), nextTime)
	}
	return a.run(e)
}

// awaitsExpiry reports whether a key has expired, but must first run its earlier reminders.
func (h *Host) awaitsExpiry(e *protocol.Execute) bool {
	return due.IsExpired(e.State, h.Now) && messages.DelaysExpiry(e.State)
}

// runBeforeExpiry handles a request to an expired key whose reminders are late. Only they may see
// its state, so every caller is told to try again. The core keeps waking the key until they have
// run.
func (h *Host) runBeforeExpiry(e *protocol.Execute, a actor) *protocol.Executed {
	x := failed(e, protocol.Errorf(protocol.AppRetry, "%s has expired, and first runs its earlier reminders", e.Key))
	if protocol.MethodOf(e.Method).IsWakeUp {
		due := messages.RunDue(e, h.env(a), nextTime)
		x.Changes = due.Changes
		x.Stop = due.Stop
		x.Reason = due.Reason
	}
	return x
}

func (h *Host) env(a messages.Actor) messages.Env {
	return messages.Env{Now: h.Now(), Process: h.process.Load(), Actor: a, Stats: &h.stats.Stats, Log: h}
}

// Undecodable implements messages.Log.
func (h *Host) Undecodable(key protocol.Key) {
	if h.mayLog(key.Type + " undecodable") {
		h.log.Error("stored message or reminder cannot be decoded; see: cluster messages list", "key", key.Hashed())
	}
}

// finishWrite adds to a handler's write the bookkeeping that is committed with it, such as the key's
// next due time and its change feed messages. It also notifies the receivers of new durable
// messages.
func (h *Host) finishWrite(e *protocol.Execute, x *protocol.Executed) *protocol.Executed {
	if e.Size.Outcomes > 0 && protocol.MethodOf(e.Method).IsWakeUp {
		x.Changes = append(x.Changes, dedup.ExpireOutcomes(e.State, h.Now())...)
		h.renewMark(e, x)
	}
	if x.Reason == erased {
		h.addErasure(e, x)
	} else if protocol.IsInternal(e.Method) {
		h.maintainErasure(e, x)
	}
	h.keepToken(e, x)
	due.Update(e, x)
	h.addChangeMessages(e, x)
	for _, ch := range x.Changes {
		isDeadLetter := !ch.Delete && strings.HasPrefix(ch.Name, protocol.DeadLetterPrefix)
		if isDeadLetter && h.mayLog(e.Key.Type+" dead letter") {
			h.log.Warn("message has become a dead letter; see: cluster messages list --dead",
				"key", e.Key.Hashed(), "version", e.Version)
		}
	}
	// A notification may be lost: protocol.ResumeMethod repeats it while the message is in the outbox.
	for _, q := range messages.Notifications(e, x.Changes) {
		h.cfg.Caller.Router.Tell(h.ctx, &q, time.Time{}, new(protocol.Result))
	}
	return x
}

// verdict decides whether a durable message or a reminder is retried, from the outcome of its
// handler: the outcome is final, a transient error, or a failed attempt.
func (h *Host) verdict(e *protocol.Execute, x *protocol.Executed) messages.Verdict {
	if x.AppCode == 0 || x.AppCode >= protocol.AppListed { // an error that the type lists is an answer
		return messages.Final
	}
	if x.AppCode == protocol.AppNoMethod || x.AppCode == protocol.AppBadBody {
		x.Skipped = true // the application's function was never called
	}
	if x.AppCode == protocol.AppNoMethod && len(h.cfg.Caller.MembersWith(e.Key.Type, e.Method)) > 0 {
		// During a rolling upgrade, the message waits until its owner has the method too.
		return messages.Transient
	}
	r := protocol.Result{Code: protocol.CodeApp, AppCode: x.AppCode, Body: x.Body, HasSideEffects: x.HasSideEffects}
	switch rpc.ClassOf(calls.ResultError(e.Key, e.Method, &r)) {
	case rpc.ErrUnavailable, rpc.ErrOverloaded: // an outage must not make dead letters
		return messages.Transient
	case rpc.ErrFailed, rpc.ErrUnknownOutcome: // it may fail for ever, so the attempt counts
		return messages.Failed
	}
	return messages.Final // a rejection, which a retry would not change
}

// endpoint is the state with which one activation sends and receives durable messages, with a
// lock.
type endpoint struct {
	// mu is held while a handler runs. That cannot block the engine, which sends an activation one request
	// at a time.
	mu syncx.Mutex
	messages.Endpoint
}

// locked calls f under p.mu, and returns the requests to other keys that the endpoint must now
// send.
func (p *endpoint) locked(f func()) []messages.Call {
	p.mu.Lock()
	defer p.mu.Unlock()
	f()
	return p.TakeCalls()
}

// runEndpoint handles a request of the protocol for durable messages, such as a delivery, for e's
// activation. The argument a may be nil if the request runs no handler.
func (h *Host) runEndpoint(act *activation, e *protocol.Execute, a messages.Actor) (x *protocol.Executed) {
	h.withEndpoint(act, func(p *endpoint) { x = p.Run(e, h.env(a)) })
	return x
}

// withEndpoint calls f with the locked endpoint that sends and receives the durable messages of
// an activation. It then starts the requests to other keys that f has queued.
func (h *Host) withEndpoint(act *activation, f func(*endpoint)) {
	if act.endpoint == nil {
		act.endpoint = new(endpoint)
	}
	p := act.endpoint
	for _, c := range p.locked(func() { f(p) }) {
		if c.IsOneWay() {
			h.makeCall(&c)
			continue
		}
		// Waiting for the answer here would block the key, which the request may be addressed to.
		h.goUnlessClosed(func() { h.continueCalls(act, c) })
	}
}

// continueCalls sends a request of the protocol for durable messages, passes the answer to the
// activation's endpoint, and sends the requests that follow from it, until none is left.
func (h *Host) continueCalls(act *activation, c messages.Call) {
	for !act.hasEnded.Load() && h.ctx.Err() == nil {
		r := h.makeCall(&c)
		if c.IsOneWay() {
			return
		}
		next := act.endpoint.locked(func() { c.Answered(r) })
		if len(next) == 0 {
			return
		}
		for _, other := range next[1:] {
			h.wg.Go(func() { h.continueCalls(act, other) })
		}
		c = next[0]
	}
}

// makeCall sends a request of the protocol for durable messages once. It bypasses the Caller,
// whose retries, interceptors and limits are for the calls of applications.
func (h *Host) makeCall(c *messages.Call) *protocol.Result {
	ctx := h.ctx
	send := h.cfg.Caller.Router.Exchange
	if c.IsOneWay() {
		send = h.cfg.Caller.Router.Tell
	} else if protocol.MethodOf(c.Method).RunsStoredWork { // the answer waits for handlers
		var done context.CancelFunc
		ctx, done = context.WithTimeout(ctx, internalTimeout)
		defer done()
	}
	r := new(protocol.Result)
	if err := send(ctx, &c.Request, time.Time{}, r); err != nil {
		r.Code = protocol.CodeClosing
	}
	return r
}
