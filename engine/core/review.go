package core

// Activations are adapted to a new placement in parts, because there may be a million. Until its
// turn comes, an activation uses the placement before. So renew must look at an activation before
// anything else happens to it.

// renew adapts an activation to the current placement, if it is not nil. Afterwards the activation
// may have ended, or may have another operation in flight.
func (o *owner) renew(a *activation) {
	if a == nil || a.gen == o.gen {
		return
	}
	since := a.gen
	a.gen = o.gen
	switch {
	case o.overtakenSince(a, since):
		o.end(a, "overtaken")
		return
	case o.unannounced(a, since):
		o.end(a, "watched")
		return
	}
	if p := o.place(a.slot); p.owner != o.cfg.Self || a.ending != "" || a.version != p.fence {
		o.reviewActivation(a)
	}
}

// renewAt calls renew for the activation of a slot. The slot may be nil, or have no activation.
func (o *owner) renewAt(s *slot) {
	if s != nil {
		o.renew(s.act)
	}
}

// renewed renews the activation with an id and returns it, or nil if there is none any more.
func (o *owner) renewed(id uint64) *activation { return o.renewedIn(o.acts, id) }

// waitsFor is renewed for the activation that waits for an operation.
func (o *owner) waitsFor(op uint64) *activation { return o.renewedIn(o.byOp, op) }

func (o *owner) renewedIn(acts map[uint64]*activation, number uint64) *activation {
	a := acts[number]
	if a == nil || a.gen == o.gen {
		return a
	}
	o.renew(a)
	return acts[number]
}

// review begins a walk over all activations, because their keys may have moved.
func (o *owner) review() {
	o.order.begin()
	o.reviewSome()
}

// reviewSome renews the next activations of the walk. It stops early if that causes many messages.
func (o *owner) reviewSome() {
	had := len(o.out)
	for n := 0; n < o.cfg.Sizes.Walk && len(o.out)-had+2*len(o.unsent) < 2*o.cfg.Sizes.Walk; n++ {
		a := o.order.take()
		if a == nil {
			return
		}
		o.renew(a)
	}
}

// reviewActivation adapts an activation to a new placement. If this member still owns the key, the
// activation continues with its epoch and the new quorums. Otherwise it ends.
func (o *owner) reviewActivation(a *activation) {
	p := o.place(a.slot)
	switch {
	case p.owner != o.cfg.Self:
		o.reviewRound(a, p)
		o.windDown(a, "moved")
	case a.ending != "":
		o.reviewRound(a, p)
	case a.state == preparing && a.version < p.fence:
		o.startPrepare(a)
	case a.state == active:
		o.reviewRound(a, p)
	}
}

// reviewRound sends the operation in flight again if the key's quorums changed. Answers that belong
// to different quorums must not be added up.
func (o *owner) reviewRound(a *activation, p *placed) {
	if a.version == p.fence || a.round == nil && a.op == 0 {
		return
	}
	a.version = p.fence
	if a.round == nil {
		o.newOp(a)
		o.wake(a, repairFirst)
		return
	}
	o.newOp(a)
	o.sendRound(a)
	o.wake(a, o.resendAfter(a))
}

// overtakenSince reports whether another member may have taken over the key of an idle activation
// since a generation. That is possible if this member could not reach a majority of the key's
// replicas for a while. An activation with work in progress needs no such check, because the
// replicas will refuse or accept that work.
func (o *owner) overtakenSince(a *activation, gen uint64) bool {
	if len(o.past) == 0 || a.state != active || a.round != nil || a.executing != nil || !a.batch.empty() {
		return false
	}
	for i := range o.past {
		was := &o.past[i]
		if was.gen <= gen || was.whole() {
			continue
		}
		if p := o.place(a.slot); o.fitness(&was.links, &o.placement.self, p) == fitAlone && o.fitness(&o.links, &o.placement.self, p) < fitAlone {
			return true
		}
	}
	return false
}

// overtaken ends an activation whose key was taken over by another activation while a handler runs
// here, or while messages wait for a change. The handler's changes can never be committed, and it
// may be waiting for something. If a
// round is in flight, the activation stays until the round is answered. Every message from the new
// owner leads to this check, because its Prepare may have been lost with a connection.
func (o *owner) overtaken(s *slot) {
	if a := s.act; a != nil && a.state == active && (a.executing != nil || len(a.waiting) > 0) && a.round == nil && a.epoch.Less(s.promised()) {
		o.end(a, "fenced")
	}
}
