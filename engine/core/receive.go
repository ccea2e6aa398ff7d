package core

// receive dispatches a message from a member to the component that handles it. A request from a
// sender with a newer placement version waits until this member has that placement. Replication
// messages are dropped if the placement does not list this process or the sender's incarnation.
func (c *Core) receive(m *Message) {
	// Placements are exchanged at any version, because that is how a member catches up.
	switch b := m.Body.(type) {
	case *NewPlacement:
		c.adopt(b.Placement)
		return
	case *WantNewPlacement:
		if c.cluster.placement != nil && c.cluster.placement.Revision > b.Revision {
			c.cluster.pushPlacement(m.From)
		}
		return
	}
	if c.cluster.placement == nil || m.Version > c.cluster.placement.Version {
		c.cluster.wantNewer(m.From, m.Version)
		if !isAnswer(m.Body) {
			// Under its old placement, this member would use the wrong replica sets and fences. An
			// answer need not wait: it belongs to a request that this member has made.
			c.parked.add(*m)
			return
		}
		if c.cluster.placement == nil {
			return
		}
	}
	// Calls and their answers count in no quorum, so the sender's incarnation does not matter.
	switch b := m.Body.(type) {
	case *Ask:
		c.router.ask(m, b)
		return
	case *Answer:
		c.router.answered(m, b)
		return
	}
	if !c.cluster.registered() || !c.cluster.placement.lists(m.From, m.FromInc) {
		// Only the listed incarnation and start count in a quorum. What another one has promised
		// or stored may be lost.
		return
	}
	// A request whose copy is not in memory comes here again when that is loaded. One that needs
	// space on a full disk is ignored, which is safe because any message may be lost.
	switch b := m.Body.(type) {
	case *Prepare:
		if s := c.copies.await(m, b.Key); s != nil && c.replica.hasSpaceToPromise(s, m.From) {
			c.replica.prepare(m, s, b)
		}
	case *Promise:
		c.owner.promised(m, b)
	case *Accept:
		if s := c.copies.await(m, b.Key); s != nil && c.replica.hasSpaceToAccept(s, m.From, b) {
			c.replica.accept(m, s, b)
		}
	case *Accepted:
		c.owner.roundAnswer(m.From, b)
	case *Confirm:
		if s := c.copies.await(m, b.Key); s != nil && c.replica.hasSpaceToPromise(s, m.From) {
			c.replica.confirm(m, s, b)
		}
	case *Confirmed:
		c.owner.roundAnswer(m.From, (*Accepted)(b))
	case *Pull:
		c.source.pull(m, b)
	case *Pulled:
		c.receiver.pulled(m, b)
	case *Fetch:
		c.source.fetch(m, b)
	case *Fetched:
		c.receiver.fetched(m, b)
	case *Compare:
		c.sweep.comparison.compare(m, b)
	case *Compared:
		c.sweep.comparison.compared(m, b)
	case *Offer:
		c.sweep.offered(m, b)
	case *Offered:
		c.handover.answered(m, b)
	case *Release:
		c.owner.release(m, b)
	case *Released:
		c.owner.released(m, b)
	case *Purge:
		c.tombstoneGC.purge(m, b)
	case *Empty:
		c.tombstoneGC.answerPoll(m, b)
	case *Emptied:
		c.tombstoneGC.answered(m, b)
	}
}

func isAnswer(b Body) bool {
	switch b.(type) {
	case *Answer, *Promise, *Accepted, *Confirmed, *Pulled, *Fetched, *Compared, *Offered, *Released, *Emptied:
		return true
	}
	return false
}

// receiveInOrder handles an incoming message. A request is queued instead if earlier requests,
// which had to wait for a placement, have not been handled yet. That keeps each member's requests
// in arrival order.
func (c *Core) receiveInOrder(m *Message) {
	_, isPlacement := m.Body.(*NewPlacement)
	if c.parked.ready.len() == 0 || isPlacement || isAnswer(m.Body) {
		c.receive(m)
		return
	}
	c.parked.ready.push(c.parked.withArrivalTime(*m))
}

// receiveParked handles a bounded number of the requests that had to wait for a newer placement,
// now that it has arrived.
func (c *Core) receiveParked() {
	for n := min(c.parked.ready.len(), c.env.memberWalkBudget()/4+1); n > 0; n-- {
		m := c.parked.ready.pop()
		c.receive(&m)
	}
}
