package host

import (
	"context"
	"strings"
	"sync/atomic"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/kinds"
	"chainmail/engine/messages"
	"chainmail/internal/calls"
	"chainmail/internal/syncx"
	"chainmail/rpc"
)

// actor runs the handlers of one activation: an *instance, or a builtinActor.
type actor interface {
	messages.Actor
	run(e *core.Execute) *core.Executed
}

// dispatch runs a call, or the durable messages or the reminder that e stands for.
func (h *Host) dispatch(e *core.Execute, a actor) *core.Executed {
	switch e.Method {
	case core.DeliverMethod:
		return h.runEndpoint(e, a)
	case core.DueMethod:
		return messages.RunDue(e, h.env(a), nextTime)
	}
	return a.run(e)
}

func (h *Host) env(a messages.Actor) messages.Env {
	return messages.Env{Now: h.Now(), Retention: h.cfg.Retention, Process: h.process.Load(), Actor: a, Stats: &h.stats.Stats}
}

// finish adds to a write what follows from its changes, for keys of all types. It also notifies the
// receivers of new messages.
func (h *Host) finish(e *core.Execute, x *core.Executed) *core.Executed {
	kinds.UpdateDueTime(e, x)
	h.record(e, x)
	for _, ch := range x.Changes {
		if !ch.Delete && strings.HasPrefix(ch.Name, core.DeadLetterPrefix) && h.mayLog(e.Key.Type+" dead letter") {
			h.log.Warn("message has become a dead letter; see: cluster messages list --dead", "key", e.Key.Hashed(), "version", e.Version)
		}
	}
	for _, q := range messages.Notifications(e, x.Changes) {
		h.cfg.Caller.Router.Tell(h.ctx, &q, time.Time{}, new(core.Result))
	}
	return x
}

// verdict classifies the outcome of a handler that a durable message or a reminder has run.
func (h *Host) verdict(e *core.Execute, x *core.Executed) messages.Verdict {
	if x.AppCode == 0 || x.AppCode >= core.AppListed {
		return messages.Final
	}
	if x.AppCode == core.AppNoMethod || x.AppCode == core.AppBadBody {
		x.Skipped = true
	}
	if x.AppCode == core.AppNoMethod && len(h.cfg.Caller.MembersWith(e.Key.Type, e.Method)) > 0 { // a rolling upgrade
		return messages.Transient
	}
	r := core.Result{Code: core.CodeApp, AppCode: x.AppCode, Body: x.Body, HasSideEffects: x.HasSideEffects}
	switch d, class := h.types[e.Key.Type], rpc.ClassOf(calls.ResultError(e.Key, e.Method, &r)); {
	case class == rpc.ErrUnavailable || class == rpc.ErrOverloaded:
		return messages.Transient
	case d != nil && d.OnFailure == Keep && !x.Skipped: // its changes are committed
		return messages.Final
	case class == rpc.ErrFailed || class == rpc.ErrUnknownOutcome:
		return messages.Failed
	}
	return messages.Final
}

// endpoint is the messages.Endpoint of an activation.
type endpoint struct {
	ended atomic.Bool // the activation has ended
	// mu is held while a handler runs. That cannot block the engine, which sends an activation one request
	// at a time.
	mu syncx.Mutex
	messages.Endpoint
}

// locked calls f under p.mu, and returns the calls that it has caused.
func (p *endpoint) locked(f func()) []messages.Call {
	p.mu.Lock()
	defer p.mu.Unlock()
	f()
	return p.TakeCalls()
}

// runEndpoint passes a request to the endpoint of its activation. a may be nil if the request runs no handler.
func (h *Host) runEndpoint(e *core.Execute, a messages.Actor) (x *core.Executed) {
	h.withEndpoint(e, func(p *endpoint) { x = p.Run(e, h.env(a)) })
	return x
}

// withEndpoint calls f with the endpoint of e's activation, and starts the calls that result.
func (h *Host) withEndpoint(e *core.Execute, f func(*endpoint)) {
	h.mu.Lock()
	p := h.endpoints[e.Activation]
	if p == nil {
		p = new(endpoint)
		// A request that runs a handler may outlive its activation. An endpoint would then leak.
		if h.instances[e.Activation] != nil || messages.Handles(e.Method) && e.Method != core.DeliverMethod {
			h.endpoints[e.Activation] = p
		}
	}
	h.mu.Unlock()
	for _, c := range p.locked(func() { f(p) }) {
		if c.IsOneWay() {
			h.makeCall(&c)
		} else if h.begin() {
			go func() { defer h.wg.Done(); h.continueCalls(p, c) }()
		}
	}
}

// continueCalls makes a call for an endpoint, and those that follow from its answer.
func (h *Host) continueCalls(p *endpoint, c messages.Call) {
	for !p.ended.Load() && h.ctx.Err() == nil {
		r := h.makeCall(&c)
		if c.IsOneWay() {
			return
		}
		next := p.locked(func() { c.Answered(r) })
		if len(next) == 0 {
			return
		}
		for _, other := range next[1:] {
			h.wg.Go(func() { h.continueCalls(p, other) })
		}
		c = next[0]
	}
}

// makeCall sends a request once. It bypasses the Caller, whose retries, interceptors and limits are for the
// calls of applications.
func (h *Host) makeCall(c *messages.Call) *core.Result {
	ctx, r, send := h.ctx, new(core.Result), h.cfg.Caller.Router.Exchange
	if c.IsOneWay() {
		send = h.cfg.Caller.Router.Tell
	} else if c.Method == core.DeliverMethod {
		var done context.CancelFunc
		ctx, done = context.WithTimeout(ctx, internalTimeout)
		defer done()
	}
	if send(ctx, &c.Request, time.Time{}, r) != nil {
		r.Code = core.CodeClosing
	}
	return r
}
