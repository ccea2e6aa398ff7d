package core

import (
	"cmp"
	"fmt"

	"chainmail/engine/protocol"
)

// router sends callers' messages to the owners of their keys, and returns the answers.
type router struct {
	env     *env
	cluster *cluster
	callers *callers
	owner   *owner

	relays relays
	// lost maps each member whose connection broke to the highest attempt ID that may have been
	// lost with it. answersLostAt does the same for members whose answers may have been lost.
	lost, answersLostAt map[string]uint64
}

// callsPerWalkStep is the factor by which the scan of pending calls may visit more elements per
// tick than other scans (Sizes.Walk). It gets a larger budget because callers are waiting.
const callsPerWalkStep = 4

// call validates, registers and routes a call from a local caller.
func (r *router) call(p *Call) {
	maximum := r.env.cfg.Limits.Name
	if !protocol.HasLimits(p.Key) {
		maximum += maxPreImagePrefix
	}
	if n := len(p.Key.Name); n == 0 || n > maximum {
		why := fmt.Sprintf("key of type %q is %d bytes; 1 to %d are allowed", p.Key.Type, n, maximum)
		r.env.emit(&Reply{ID: p.ID, Result: r.cluster.result(protocol.CodeRejected, why)})
		return
	}
	r.callers.add(p)
	r.route(p)
}

// route sends a call to the owner of its key, directly or through a forwarding member. If that is
// not possible now, the call waits and is routed again later.
func (r *router) route(p *Call) {
	p.waiting = false
	p.sentTo = ""
	p.gen = r.cluster.gen
	r.callers.abandonAttempt(p)
	if r.cluster.placement == nil {
		r.callers.retryLater(p, "no placement is known yet")
		return
	}
	if !r.cluster.registered() { // the owner would not know where to send the answer
		r.callers.retryLater(p, "this member is not registered in the placement")
		return
	}
	pl := r.cluster.placeKey(p.token.of(&p.Key), p.Key)
	if pl.owner == "" && protocol.MethodOf(p.Method).IsHint {
		// Its sender repeats it each second. Retries would cost each waiting queue far more than that.
		r.callers.done(p, r.cluster.result(protocol.CodeUnavailable, r.cluster.noOwnerReason(p.Key, pl)))
		return
	}
	if pl.owner == "" {
		// No replica can run the key now. One may come back before the call's deadline.
		r.callers.retryLater(p, r.cluster.noOwnerReason(p.Key, pl))
		return
	}
	to := r.cluster.nextHop(&r.cluster.links, pl.owner, pl.up)
	if to == "" {
		const format = "%s, the owner of %s, cannot be reached from here: %s"
		r.callers.retryLater(p, fmt.Sprintf(format, pl.owner, p.Key, r.cluster.placement.where()))
		return
	}
	r.callers.beforeSending(p)
	p.sentTo = to
	if to == r.env.cfg.Self {
		// This member is the owner, so the call goes straight into the mailbox.
		now := r.env.now
		p.held = queuedMessage{
			Request: &p.Request, origin: to, id: p.ID,
			tried: p.tried(now), arrived: now, until: answerDeadline(now, p.Deadline),
		}
		r.owner.enqueue(&p.held)
		return
	}
	m, _ := r.cluster.placement.Member(to)
	p.sentInc = m.Incarnation // if that is replaced, no answer will come; see reviewCall
	p.asked = cmp.Or(p.asked, r.env.now)
	r.sendAsk(p, &protocol.Ask{Pass: to != pl.owner})
}

// sendAsk begins an attempt of a call. It completes ask with an ID and with the call's request, age
// and deadline, and sends it to the member that the call was routed to.
func (r *router) sendAsk(p *Call, ask *protocol.Ask) {
	r.callers.beginAttempt(p)
	ask.ID = p.ask
	ask.Request = p.Request
	ask.Tried = p.tried(r.env.now)
	ask.Deadline = answerDeadline(r.env.now, p.Deadline)
	r.cluster.send(p.sentTo, ask)
}

// ask handles a call that another member has sent here. It queues the call if this member owns the
// key, and otherwise forwards or redirects it.
func (r *router) ask(m *protocol.Message, b *protocol.Ask) {
	pl := r.cluster.placeKey(b.Key.Token(), b.Key)
	h := &queuedMessage{
		Request: &b.Request, origin: m.From, id: b.ID,
		tried: b.Tried, arrived: cmp.Or(m.ArrivedAt, r.env.now), until: b.Deadline,
	}
	if !r.cluster.registered() { // an unregistered member must not ask replicas for promises either
		r.callers.answer(h, protocol.Result{Code: protocol.CodeRedirect, Text: "member " + r.env.cfg.Self +
			" is not registered in the placement"})
		return
	}
	if pl.owner != r.env.cfg.Self {
		// Relay the call if the sender asks for that, because it may not reach the owner itself.
		ownerIsThirdMember := pl.owner != "" && pl.owner != m.From
		if b.Pass && ownerIsThirdMember && r.cluster.links.connected(r.env.cfg.Self, pl.owner) {
			r.forward(m, b, pl.owner)
			return
		}
		r.callers.answer(h, protocol.Result{Code: protocol.CodeRedirect, Owner: pl.owner, Text: "another member owns the key"})
		return
	}
	if earlier := r.owner.unanswered(b.Key, m.From, b.Again); earlier != nil {
		// No answer was lost: the earlier attempt is still here. The two become one, so neither can
		// run after the other has been answered.
		earlier.id = b.ID
		return
	}
	r.owner.enqueue(h)
}

// answered handles the answer to a call that this member has sent or forwarded. The ID is enough to
// find it, because each attempt has its own, and goes to one member.
func (r *router) answered(b *protocol.Answer) {
	if r.relays.open[b.ID] != nil {
		r.relayed(b.ID, b.Result)
		return
	}
	p := r.callers.asks[b.ID]
	if p == nil {
		// The call is finished, or this attempt was abandoned.
		return
	}
	r.callers.finish(p, b.Result)
}

// followRedirects routes the calls again that have been redirected in this Step, and need no pause.
func (r *router) followRedirects() {
	calls := r.callers.redirected
	r.callers.redirected = nil
	for _, p := range calls {
		if p.waiting && r.callers.calls[p.ID] == p { // a review may have routed it, or it has expired
			r.route(p)
		}
	}
}

// peerLost fails the calls that were sent to a member whose connection was lost. They get
// CodeUnknownOutcome, because the member may have run them.
func (r *router) peerLost(member string) {
	r.reviewCallsAt(member, &r.lost)
	r.relaysLost(member)
}

// answersLost resends the calls that are pending at a member, because their answers may have been
// lost. Calls that the member would not recognize are not resent and keep waiting, because it
// would run them twice. Calls also keep waiting if the answer was lost between the owner and a forwarding
// member.
func (r *router) answersLost(member string) { r.reviewCallsAt(member, &r.answersLostAt) }

func (r *router) reviewCallsAt(member string, last *map[string]uint64) {
	if member == r.env.cfg.Self {
		return
	}
	if *last == nil {
		*last = map[string]uint64{}
	}
	(*last)[member] = r.env.ops
	r.callers.order.begin()
	r.reviewSomeCalls()
}

// review starts to check all pending and forwarded calls after the placement or reachability has
// changed. Waiting calls are routed again, and those sent to a lost member fail.
func (r *router) review() {
	r.callers.order.begin()
	r.reviewSomeCalls()
	r.reviewRelays()
}

// reviewSome continues to check the pending and forwarded calls after a change of placement or
// connectivity, a bounded number at a time.
func (r *router) reviewSome() {
	r.reviewSomeCalls()
	r.reviewSomeRelays()
}

// reviewSomeCalls checks a bounded number of pending calls after a change of placement or
// connectivity. It routes them again, resends them or fails them as needed.
func (r *router) reviewSomeCalls() {
	for n := 0; n < r.env.cfg.Sizes.Walk*callsPerWalkStep; n++ {
		p := r.callers.order.take()
		if p == nil {
			r.lost = nil
			r.answersLostAt = nil
			return
		}
		r.reviewCall(p)
	}
}

func (r *router) reviewCall(p *Call) {
	switch {
	case p.waiting:
		if p.gen != r.cluster.gen { // otherwise nothing has changed since it was last routed
			r.route(p)
		}
	case p.sentTo == r.env.cfg.Self:
		// The local activation answers or redirects it.
	case p.ask <= r.lost[p.sentTo]:
		// It was sent before the connection broke, so it may or may not have run.
		r.callers.done(p, r.cluster.result(protocol.CodeUnknownOutcome, "the connection to "+p.sentTo+" was lost"))
	case r.cluster.unreachable(p.sentTo, p.sentInc):
		r.callers.done(p, r.cluster.result(protocol.CodeUnknownOutcome, p.sentTo+" went down before it answered"))
	case p.IsDeduplicated() && p.ask <= r.answersLostAt[p.sentTo]:
		// The answer may be lost. Asking again is safe, because the owner detects a duplicate.
		// Only the answer to the repeat counts. The key may not have recorded the earlier one, and the
		// repeat could then take effect after the caller has got it.
		p.IsRepeat = true
		p.hasSideEffects = true // a refusal of one attempt says nothing about the other
		p.First = cmp.Or(p.First, p.asked)
		r.sendAsk(p, &protocol.Ask{Again: p.ask, Pass: true})
	}
}
