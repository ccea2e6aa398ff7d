package core

// Activations are updated for a new placement incrementally, because there may be a million of
// them. Until the scan reaches an activation, it still reflects the previous placement. So renew
// must be called on an activation before anything else uses it.

// renew updates an activation for the current placement and reachability. a may be nil. Afterwards
// the activation may have ended, or may have a different operation in flight.
func (o *owner) renew(a *activation) {
	if a == nil || a.gen == o.cluster.gen {
		return
	}
	since := a.gen
	a.gen = o.cluster.gen
	if o.overtakenSince(a, since) {
		o.end(a, "overtaken")
		return
	}
	o.withdrawFromLostMembers(a)
	p := o.cluster.place(a.slot)
	moved := p.owner != o.env.cfg.Self
	quorumsChanged := a.version != p.fence
	awaitsQuorum := a.op != 0 && (a.state != active || a.round != nil)
	switch {
	case !moved && a.state == releasing && !o.cluster.canRelease(a.former):
		// The former owner has stopped. The new epoch fences it.
		o.proposer.startPrepare(a)
	case !moved && a.state == probing && !o.isProbeFeasible(a, a.stamp):
		// A member whose answer the Probe needs has stopped. An epoch needs only a majority.
		o.acquire(a)
	case moved || quorumsChanged:
		o.reviewActivation(a)
	case awaitsQuorum && a.tries > 1:
		// A replica may be back. New calls queue behind the request, and must not wait for its backoff.
		// One early resend may be lost while the connection is being made, so reset the backoff.
		a.tries = 0
		o.proposer.scheduleResend(a)
	}
}

// renewAt updates a slot's activation for the current placement and reachability, which may end
// it. The slot may be nil, or have no activation.
func (o *owner) renewAt(s *slot) {
	if s != nil {
		o.renew(s.act)
	}
}

// renewed returns the activation with the given ID, updated for the current placement and
// reachability. It returns nil if the activation does not exist or has just ended.
func (o *owner) renewed(id uint64) *activation { return o.renewedIn(o.acts, id) }

// activationByOp returns the activation that waits for answers to the request or inquiry numbered op,
// or nil. It first updates the activation for the current placement, which may end that wait.
func (o *owner) activationByOp(op uint64) *activation {
	if a := o.renewedIn(o.proposer.byOp, op); a != nil {
		return a
	}
	return o.renewedIn(o.proposer.byInquiry, op)
}

func (o *owner) renewedIn(acts map[uint64]*activation, number uint64) *activation {
	a := acts[number]
	if a == nil || a.gen == o.cluster.gen {
		return a
	}
	o.renew(a)
	return acts[number]
}

// review starts a scan that updates all activations for the current placement and reachability. It
// is called when keys may have moved.
func (o *owner) review() {
	o.order.begin()
	o.reviewSome()
}

// reviewSome updates a bounded number of activations for the current placement and reachability,
// continuing the scan that review started. It stops early once it has produced many messages.
func (o *owner) reviewSome() {
	had := len(o.env.out)
	for range o.env.cfg.Sizes.Walk {
		// An unsent round usually becomes two messages, one for each other replica.
		effects := len(o.env.out) - had + 2*len(o.proposer.unsent)
		if effects >= 2*o.env.cfg.Sizes.Walk {
			return
		}
		a := o.order.take()
		if a == nil {
			return
		}
		o.renew(a)
	}
}

// reviewActivation adapts an activation to a new owner or new quorums. If this member still owns the
// key, the activation continues with the new quorums. Otherwise it ends.
func (o *owner) reviewActivation(a *activation) {
	p := o.cluster.place(a.slot)
	hasSuccessor := p.owner != o.env.cfg.Self && p.owner != ""
	self := &o.cluster.placement.self
	switch {
	case hasSuccessor && a.round != nil && o.cluster.fitness(&o.cluster.links, self, p) == fitNoMajority:
		// The round cannot reach a majority. Callers that still reach this member would wait for it
		// until their deadlines, although the next owner can serve them.
		o.end(a, "moved")
	case p.owner != o.env.cfg.Self:
		// Commit what has been executed, with the new quorums, so that callers learn the outcome.
		o.proposer.reviewRound(a, p)
		o.windDown(a, "moved")
	case a.state == preparing:
		// Promises from before and after a change of the replica sets must not add up to a quorum.
		o.proposer.startPrepare(a)
	case a.state == probing:
		// The answers to a Probe count only for the replica sets that it was sent to.
		o.proposer.startProbe(a)
	case a.state == active:
		o.proposer.reviewRound(a, p)
	}
}

// overtakenSince reports whether another member may have taken over the key of an idle activation
// since generation gen. That is possible if this member was temporarily cut off from a majority of
// the key's replicas. An activation with work in progress needs no such check, because the
// replicas will refuse that work if its epoch is outdated.
func (o *owner) overtakenSince(a *activation, gen uint64) bool {
	if len(o.cluster.past) == 0 || !a.mayRun() || a.hasUncommitted() {
		return false
	}
	for i := range o.cluster.past {
		was := &o.cluster.past[i]
		if was.gen <= gen || was.isHealthy() {
			continue
		}
		p := o.cluster.place(a.slot)
		self := &o.cluster.placement.self
		wasCutOff := o.cluster.fitness(&was.links, self, p) == fitNoMajority
		if wasCutOff && o.cluster.fitness(&o.cluster.links, self, p) < fitNoMajority {
			return true
		}
	}
	return false
}

// endIfFenced ends the slot's activation if this member has promised a higher epoch while a
// handler is running or messages are waiting for a change. The handler's changes can never be
// committed, and it may be blocked. If a round is in flight, the activation stays until the round
// is answered. The check runs on every request from the new owner, not only on its Prepare, which
// may have been lost with a connection.
func (o *owner) endIfFenced(s *slot) {
	a := s.act
	if a == nil || a.state != active || a.round != nil {
		return
	}
	if (a.executing != nil || len(a.waiting) > 0) && a.epoch.Less(s.promised) {
		o.end(a, "fenced")
	}
}
