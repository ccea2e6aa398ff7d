package messages

import (
	"time"

	"chainmail/engine/core"
	"chainmail/engine/kinds"
)

// Endpoint is the part of the delivery that one activation keeps in memory. The runner passes it the
// requests for which Handles is true. After each Run and each Answered, it makes the calls that TakeCalls
// returns. The zero value is ready to use. An Endpoint is not safe for concurrent use.
type Endpoint struct {
	key       core.Key
	calls     []Call
	inbox     inbox
	handedOut map[core.Key]*handedOut // by receiver
	preImages preImages
}

// Call is a request that an Endpoint wants to have sent, once.
type Call struct {
	core.Request
	then func(*core.Result) // nil: nobody waits for the answer
}

// IsOneWay reports whether the call needs no Answered.
func (c *Call) IsOneWay() bool { return c.then == nil }

// Answered passes the result of a call, whatever it is, to the Endpoint that has asked for the call.
func (c *Call) Answered(r *core.Result) { c.then(r) }

// Env has what Run needs from the runner.
type Env struct {
	Now       kinds.Wall
	Retention time.Duration // see RunCall
	Process   uint64        // changes with each start of a member, and when a handler calls runtime.Goexit
	Actor     Actor         // used only for core.DeliverMethod
	Stats     *Stats
}

// Handles reports whether Endpoint.Run handles a method.
func Handles(method string) bool {
	switch method {
	case core.ResumeMethod, core.NotifyMethod, core.FetchMethod, core.DeliverMethod, core.ControlMethod:
		return true
	}
	return false
}

// Run handles a request.
func (p *Endpoint) Run(e *core.Execute, env Env) *core.Executed {
	p.key = e.Key
	switch e.Method {
	case core.ResumeMethod:
		p.resume(e, env)
	case core.NotifyMethod:
		var from peer
		if decode(e.Body, &from) {
			p.notified(e, from.Key)
		}
	case core.FetchMethod:
		return p.serveFetch(e, env)
	case core.DeliverMethod:
		return p.deliver(e, env)
	default:
		return control(e, env)
	}
	return answer(e, nil)
}

// TakeCalls returns the calls that the runner has to make.
func (p *Endpoint) TakeCalls() (calls []Call) {
	calls, p.calls = p.calls, nil
	return calls
}

func (p *Endpoint) call(q core.Request, then func(*core.Result)) {
	p.calls = append(p.calls, Call{q, then})
}

// resume notifies all receivers again, and continues with all senders for which the key has a cursor. This is
// the only retry that delivery has: any call that fails just ends its session.
func (p *Endpoint) resume(e *core.Execute, env Env) {
	last := ""
	for page := range e.State.Under(queuePrefix, "") {
		if queue, _ := splitQueuePage(page.Name); queue != last {
			m, _ := Parse(page.Name, page.Data)
			p.call(notification(e.Key, m.To), nil)
			env.Stats.waiting.note(m.At, env.Now)
			last = queue
		}
	}
	for page := range e.State.Under(cursorPrefix, "") {
		if c := new(cursor); decode(page.Data, c) && p.inbox.sessions[c.From] == nil {
			p.notified(e, c.From)
		}
	}
}

// mayStep reports whether a key may take a step after an answer of the other key with the given placement
// version. It must have saved its pre-images too. The package comment has the reasons.
func mayStep(e *core.Execute, version uint64) bool {
	return !e.Delivery.Paused && e.Delivery.Resumed <= version && version <= e.Version
}
