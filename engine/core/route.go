package core

import (
	"cmp"
	"fmt"
)

// router sends callers' messages to the owners of their keys, and returns the answers.
type router struct {
	*copies
	callers *callers
	owner   *owner
	relays  relays
}

// callsPerWalkStep multiplies the usual scan budget, Sizes.Walk, for the scan of pending calls.
// That scan gets a larger budget because callers are waiting.
const callsPerWalkStep = 4

// call validates, registers and routes a call from a local caller.
func (r *router) call(p *Call) {
	if n := len(p.Key.Name); n == 0 || n > r.cfg.Limits.Name {
		r.emit(&Reply{ID: p.ID, Result: r.result(CodeRejected, fmt.Sprintf("key of type %q has %d bytes; 1 to %d are allowed", p.Key.Type, n, r.cfg.Limits.Name))})
		return
	}
	r.callers.calls[p.ID] = p
	r.callers.order.add(&p.listNode, p)
	p.Deadline, p.came = min(p.Deadline, r.now.Add(MaxWait)), r.now
	r.callers.watchCall(p)
	r.route(p)
}

// route sends a call to the owner of its key, directly or through a forwarding member. If that is
// not possible now, the call waits and is routed again later.
func (r *router) route(p *Call) {
	p.waiting, p.sentTo, p.gen = false, "", r.gen
	r.callers.recall(p)
	if r.placement == nil {
		r.callers.wait(p, "no placement is known yet")
		return
	}
	if !r.registered() { // the owner would not know where to send the answer
		r.callers.wait(p, "this member is not registered in the placement")
		return
	}
	tok := p.token.of(&p.Key)
	s := r.slots.at(tok, p.Key)
	if s == nil {
		s = r.slots.add(tok, p.Key)
		defer r.slots.release(s)
	}
	pl := r.place(s)
	if pl.owner == "" {
		r.callers.wait(p, r.nobody(p.Key, pl))
		return
	}
	to := r.way(&r.links, pl.owner, pl.up)
	if to == "" {
		r.callers.wait(p, fmt.Sprintf("%s, the owner of %s, cannot be reached from here: %s", pl.owner, p.Key, r.placement.where()))
		return
	}
	r.callers.beforeSending(p)
	p.sentTo = to
	if to == r.cfg.Self {
		p.held = held{Request: &p.Request, origin: r.cfg.Self, id: p.ID, tried: p.tried(r.now), came: r.now, until: margin(r.now, p.Deadline)}
		r.owner.enqueue(s, &p.held)
		return
	}
	m, _ := r.placement.Member(to)
	p.sentInc = m.Incarnation
	p.ask = r.nextOp()
	p.asked = cmp.Or(p.asked, r.now)
	r.callers.asks[p.ask] = p
	r.send(to, &Ask{ID: p.ask, Request: p.Request, Tried: p.tried(r.now), Pass: to != pl.owner, Deadline: margin(r.now, p.Deadline)})
}

// ask handles a call that another member has sent here. It queues the call if this member owns the
// key, and otherwise forwards or redirects it.
func (r *router) ask(m *Message, b *Ask) {
	s := r.slot(b.Key)
	defer r.slots.release(s)
	pl := r.place(s)
	h := &held{Request: &b.Request, origin: m.From, id: b.ID, tried: b.Tried, came: cmp.Or(m.came, r.now), until: b.Deadline}
	if !r.registered() { // an unregistered member must not ask replicas for promises either
		r.callers.answer(h, Result{Code: CodeRedirect, Text: "member " + r.cfg.Self + " is not registered in the placement"})
		return
	}
	if pl.owner != r.cfg.Self {
		if m.Version < r.placement.Version {
			r.pushPlacement(m.From)
		}
		if b.Pass && pl.owner != "" && pl.owner != m.From && r.links.join(r.cfg.Self, pl.owner) {
			r.passOn(m, b, pl.owner)
			return
		}
		r.callers.answer(h, Result{Code: CodeRedirect, Owner: pl.owner, Text: "another member owns the key"})
		return
	}
	if b.Again != 0 && s.act != nil && s.act.has(m.From, b.Again) {
		return // the first attempt will be answered
	}
	r.owner.enqueue(s, h)
}

func (r *router) answered(m *Message, b *Answer) {
	if x := r.relays.open[b.ID]; x != nil && x.to == m.From {
		r.relayed(b.ID, b.Result)
		return
	}
	p := r.callers.asks[b.ID]
	if p == nil || p.sentTo != m.From {
		return
	}
	if c := b.Result.Code; b.ID == p.again && c != CodeOK && c != CodeApp && c != CodeRedirect {
		return // the answer to the first attempt may still come
	}
	r.callers.finish(p, b.Result)
}

// peerLost fails the calls that were sent to a member whose connection was lost. They get
// CodeUnknownOutcome, because the member may have run them.
func (r *router) peerLost(member string) {
	r.reviewCallsAt(member, &r.callers.lost)
	r.relaysLost(member)
}

// answersLost resends the calls that are pending at a member, because their answers may have been
// lost. The first attempt may still be answered too. Calls without an idempotency key are not
// resent and keep waiting, because the member would run them twice. Calls also keep waiting if the
// answer was lost between the owner and a forwarding member.
func (r *router) answersLost(member string) { r.reviewCallsAt(member, &r.callers.doubted) }

func (r *router) reviewCallsAt(member string, last *map[string]uint64) {
	if member == r.cfg.Self {
		return
	}
	if *last == nil {
		*last = map[string]uint64{}
	}
	(*last)[member] = r.ops
	r.callers.order.begin()
	r.reviewSomeCalls()
}

// review starts scans of the pending calls and of the forwarded messages. It is called when the
// placement or reachability has changed.
func (r *router) review() {
	r.callers.order.begin()
	r.reviewSomeCalls()
	r.reviewRelays()
}

// reviewSome continues the scans that review, peerLost or answersLost started.
func (r *router) reviewSome() {
	r.reviewSomeCalls()
	r.reviewSomeRelays()
}

// reviewSomeCalls continues the scan of pending calls for a bounded number of calls.
func (r *router) reviewSomeCalls() {
	for n := 0; n < r.cfg.Sizes.Walk*callsPerWalkStep; n++ {
		p := r.callers.order.take()
		if p == nil {
			r.callers.lost, r.callers.doubted = nil, nil
			return
		}
		r.reviewCall(p)
	}
}

func (r *router) reviewCall(p *Call) {
	last, lost := r.callers.lost[p.sentTo]
	switch {
	case p.waiting:
		if p.gen != r.gen { // otherwise nothing has changed since it was last routed
			r.route(p)
		}
	case p.sentTo == r.cfg.Self:
	case lost && max(p.ask, p.again) <= last:
		r.callers.done(p, r.result(CodeUnknownOutcome, "the connection to "+p.sentTo+" was lost"))
	case r.unreachable(p.sentTo, p.sentInc):
		r.callers.done(p, r.result(CodeUnknownOutcome, p.sentTo+" went down before it answered"))
	case p.IdempotencyKey != "" && max(p.ask, p.again) <= r.callers.doubted[p.sentTo]:
		delete(r.callers.asks, p.again)
		p.again, p.left = r.nextOp(), true // a refusal of one attempt says nothing about the other
		r.callers.asks[p.again] = p
		p.First = cmp.Or(p.First, p.asked)
		r.send(p.sentTo, &Ask{ID: p.again, Again: p.ask, Request: p.Request, Tried: p.tried(r.now), Pass: true, Deadline: margin(r.now, p.Deadline)})
	}
}
