package core

import "chainmail/engine/protocol"

// receive dispatches a message from a member to the component that handles it. A request from a
// sender with a newer placement version waits until this member has that placement. Replication
// messages are dropped if the placement does not list this process or the sender's incarnation.
func (c *Core) receive(m *protocol.Message) {
	if c.cluster.placement == nil || m.Version > c.cluster.placement.Version {
		c.cluster.wantNewer(m.Version)
		if !isAnswer(m.Body) {
			// Under its old placement, this member would use the wrong replica sets and fences. An
			// answer need not wait: it belongs to a request that this member has made.
			c.parked.add(*m)
			return
		}
	}
	// Calls and their answers count in no quorum, so the sender's incarnation does not matter.
	switch b := m.Body.(type) {
	case *protocol.Ask:
		c.router.ask(m, b)
		return
	case *protocol.Cancel:
		c.router.cancel(m.From, b)
		return
	case *protocol.Answer:
		c.router.answered(b)
		return
	}
	if !c.cluster.registered() || !c.cluster.placement.lists(m.From, m.FromInc) {
		// Only the listed incarnation and start count in a quorum. What another one has promised
		// or stored may be lost.
		c.parked.addIfRestarted(m)
		return
	}
	// A request whose copy is not in memory comes here again when that is loaded. One that needs
	// space on a full disk is ignored, which is safe because any message may be lost.
	switch b := m.Body.(type) {
	case *protocol.Prepare:
		if s := c.copies.awaitPrepared(m, b); s != nil && c.replica.hasSpaceToPromise(s, m.From) {
			c.replica.prepare(m, s, b)
		}
	case *protocol.Promise:
		c.owner.promised(m, b)
		c.expiry.promised(m.From, b)
	case *protocol.Accept:
		if s := c.copies.await(m, b.Key); s != nil && c.replica.hasSpaceToAccept(s, m.From, b) {
			c.replica.accept(m, s, b)
		}
	case *protocol.Accepted:
		c.owner.roundAnswer(m.From, b)
		c.expiry.accepted(m.From, b)
	case *protocol.Confirm:
		if s := c.copies.await(m, b.Key); s != nil && c.replica.hasSpaceToPromise(s, m.From) {
			c.replica.confirm(m, s, b)
		}
	case *protocol.Probe:
		switch s := c.copies.awaitProbed(m, b); {
		case s == nil:
		case c.cluster.place(s).counts:
			c.replica.probe(m, s, b)
		default:
			// This member is no replica any more. A cold read asks it because it wrote the key,
			// and may have a later write.
			c.sweep.probeFormerWriter(m, s, b)
		}
	case *protocol.Confirmed:
		c.owner.confirmed(m, b)
	case *protocol.Release:
		c.owner.release(m, b)
	case *protocol.Released:
		c.owner.released(m, b)
	default:
		c.receiveTransfer(m)
	}
}

// receiveTransfer dispatches a message of a fill, a sweep or tombstone GC.
func (c *Core) receiveTransfer(m *protocol.Message) {
	if c.receiver.needsReservedKey(m.Body) {
		return // as if it was lost, so it is asked for again
	}
	switch b := m.Body.(type) {
	case *protocol.CopyRanges:
		c.source.copyRanges(m, b)
	case *protocol.RangesCopied:
		c.receiver.rangesCopied(m, b)
	case *protocol.DiffRanges:
		c.source.diffRanges(m, b)
	case *protocol.RangesDiffed:
		c.receiver.rangesDiffed(m, b)
	case *protocol.PullKey:
		c.source.pullKey(m, b)
	case *protocol.KeyPulled:
		c.receiver.keyPulled(m.From, b)
	case *protocol.LossCheck:
		c.source.lossCheck(m.From, b)
	case *protocol.LossChecked:
		c.cluster.lossChecked(m.From, b)
	case *protocol.Fetch:
		c.source.fetch(m, b)
	case *protocol.Fetched:
		c.receiver.fetched(m, b)
	case *protocol.Compare:
		c.sweep.comparison.compare(m, b)
	case *protocol.Compared:
		c.sweep.comparison.compared(m, b)
		c.sweep.compare() // the next batch need not wait for a tick
	case *protocol.Offer:
		c.sweep.offered(m, b)
	case *protocol.Offered:
		c.handover.answered(m, b)
	case *protocol.Purge:
		c.tombstoneGC.purge(m, b)
	case *protocol.TombstoneCheck:
		c.tombstoneGC.answerPoll(m, b)
	case *protocol.TombstoneChecked:
		c.tombstoneGC.answered(m, b)
	}
}

func isAnswer(b protocol.Body) bool {
	switch b.(type) {
	case *protocol.Answer, *protocol.Promise, *protocol.Accepted, *protocol.Confirmed, *protocol.Released,
		*protocol.RangesCopied, *protocol.RangesDiffed, *protocol.KeyPulled, *protocol.Fetched,
		*protocol.Compared, *protocol.Offered, *protocol.TombstoneChecked, *protocol.LossChecked:
		return true
	}
	return false
}

// receiveInOrder handles an incoming message. A request is queued instead if earlier requests,
// which had to wait for a placement, have not been handled yet. That keeps each member's requests
// in arrival order.
func (c *Core) receiveInOrder(m *protocol.Message) {
	if c.parked.ready.len() == 0 || isAnswer(m.Body) {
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
