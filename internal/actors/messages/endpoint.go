package messages

import (
	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
)

// Endpoint delivers durable messages for one activation: it hands out the key's outgoing messages,
// and fetches and runs its incoming ones. The runner passes it the requests of the delivery
// protocol. After each call of Run or Call.Answered, the runner sends the requests that TakeCalls
// returns. The zero value is ready to use. An Endpoint is not safe for concurrent use.
type Endpoint struct {
	key       protocol.Key
	calls     []Call
	inbox     inbox
	handedOut map[protocol.Key]*handedOut // by receiver
	preImages preImages
}

// Call is a request of the delivery protocol, such as a notification or a fetch, that the runner
// must send once on behalf of an Endpoint.
type Call struct {
	protocol.Request
	then func(*protocol.Result) // nil: nobody waits for the answer
}

// IsOneWay reports whether nobody waits for the call's answer, so that the runner need not pass it
// back.
func (c *Call) IsOneWay() bool { return c.then == nil }

// Answered passes the result of a call, whatever it is, to the Endpoint that has asked for the call.
func (c *Call) Answered(r *protocol.Result) { c.then(r) }

// Env holds what the runner provides for the delivery of messages and reminders: the time,
// settings, the key's handlers and the counters for metrics.
type Env struct {
	Now     due.Wall
	Process uint64 // not 0; changes with each start of a member, and when a handler calls runtime.Goexit
	Actor   Actor  // used only for protocol.DeliverMethod
	Stats   *Stats
	Log     Log
}

// Log is told of the failures for which no caller waits.
type Log interface {
	// Undecodable is called each time that a key needs a page that cannot be decoded.
	Undecodable(key protocol.Key)
}

// undecodable logs an UndecodableError, and returns it as the outcome of e.
func (env Env) undecodable(e *protocol.Execute, err error) *protocol.Executed {
	env.Log.Undecodable(e.Key)
	return fail(e, protocol.AppFailed, "%s: %v", e.Key, err)
}

// Run handles one request of the delivery protocol of durable messages, such as a notification or
// a fetch, and returns its answer and page changes.
func (p *Endpoint) Run(e *protocol.Execute, env Env) *protocol.Executed {
	p.key = e.Key
	switch e.Method {
	case protocol.ResumeMethod:
		p.resume(e, env)
	case protocol.NotifyMethod:
		var from peer
		if !decode(e.Body, &from) {
			return malformed(e)
		}
		p.notified(e, from.Key)
	case protocol.FetchMethod:
		return p.serveFetch(e, env)
	case protocol.DeliverMethod:
		return p.deliver(e, env)
	default:
		return control(e, env)
	}
	return answer(e, nil)
}

// TakeCalls removes and returns the requests that the Endpoint has queued, for the runner to send.
func (p *Endpoint) TakeCalls() (calls []Call) {
	calls, p.calls = p.calls, nil
	return calls
}

func (p *Endpoint) call(q protocol.Request, then func(*protocol.Result)) {
	p.calls = append(p.calls, Call{q, then})
}

// resume restarts the stalled deliveries of a key. It notifies all receivers with queued messages
// again, and fetches again from all senders for which the key has a cursor. This is the only retry
// that delivery has: any call that fails just ends its session.
func (p *Endpoint) resume(e *protocol.Execute, env Env) {
	last := ""
	for page := range e.State.Under(queuePrefix, "") {
		if queue, _ := splitQueuePage(page.Name); queue != last {
			if m, _, err := Parse(page.Name, page.Data); err != nil {
				env.Log.Undecodable(e.Key)
			} else if !isPausedWith(e, m.To) {
				p.call(notification(e.Key, m.To), nil)
			}
			env.Stats.waiting.note(due.WallIn(page.Data), env.Now)
			last = queue
		}
	}
	for page := range e.State.Under(cursorPrefix, "") {
		if c := new(cursor); !decode(page.Data, c) {
			env.Log.Undecodable(e.Key)
		} else if p.inbox.sessions[c.From] == nil {
			p.notified(e, c.From)
		}
	}
}

// MayStep reports whether a key may run or remove a message, or drop a cursor, without making a
// snapshot or a restore inconsistent. version is the placement version at which the other key has
// answered. The key must have saved its pre-images too. The package comment has the reasons.
func MayStep(e *protocol.Execute, version uint64) bool {
	return !IsPaused(e) && e.Delivery.Resumed <= version && version <= e.Version
}

// IsPaused reports whether an operator or a restore has paused delivery for the key of e.
func IsPaused(e *protocol.Execute) bool { return e.Delivery.IsPaused(e.Key.Type, e.Key.Name) }

// isPausedWith reports whether the messages between the key of e and another key must wait.
func isPausedWith(e *protocol.Execute, other protocol.Key) bool {
	return IsPaused(e) || e.Delivery.IsPaused(other.Type, other.Name)
}
