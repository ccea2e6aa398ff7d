package core

import (
	"slices"

	"chainmail/engine/protocol"
	"chainmail/internal/upgrade"
)

// A query of a key without an activation writes nothing if the replicas agree. Its activation is
// read-only: it has no epoch, and asks the replicas whether they have the stamp of the local copy
// (Probe). Then it runs the queries that had arrived before it asked. This is the read of Attiya,
// Bar-Noy and Dolev (1995), without the write-back that a quorum with one stamp does not need.
//
// In every other case the activation acquires an epoch, and stays an ordinary one.

// isReadOnly reports whether an activation has no epoch, and is not acquiring one.
func (a *activation) isReadOnly() bool { return a.state == probing || a.state == reading }

// open begins the work of an activation whose copy is loaded, for the messages in its mailbox.
func (o *owner) open(a *activation) {
	// Once all replicas have denied a later write, only a new epoch can make one. A majority shows that.
	a.needsAll = a.state != reading && !o.knowsAllWrites(a.slot.stamp)
	if !o.mayProbe(a) {
		o.acquire(a)
		return
	}
	if a.state == fetching {
		a.stamp = a.slot.stamp
		a.setPages(o.copies.give(a.slot))
		o.watchIdleOnce(a)
	}
	for _, h := range a.mailbox {
		h.isProbed = true
	}
	o.proposer.startProbe(a)
}

// mayProbe reports whether a Probe can serve all messages in an activation's mailbox.
func (o *owner) mayProbe(a *activation) bool {
	s := a.slot
	isNoQuery := func(h *queuedMessage) bool { return !o.isQuery(h) }
	if slices.ContainsFunc(a.mailbox, isNoQuery) || s.promised != s.stamp.Epoch {
		return false
	}
	if o.env.isDueSoon(s.summary.Due) || s.summary.Background || s.summary.Pending {
		return false // the key is about to write anyway
	}
	if a.state == reading && a.stamp != s.stamp {
		return false // another owner has written
	}
	if a.metFloor {
		return false // each Probe of this stamp would need all replicas; with an epoch, a majority is enough
	}
	return o.isProbeFeasible(a, s.stamp)
}

// isProbeFeasible reports whether all members that a Probe of a stamp needs are up and reachable.
func (o *owner) isProbeFeasible(a *activation, stamp protocol.Stamp) bool {
	p := o.cluster.place(a.slot)
	writer := o.cluster.formerWriter(a, stamp)
	isWriterReady := writer == "" || o.cluster.isReady(writer)
	return isWriterReady && o.cluster.quorum(p, a.probeQuorum, o.cluster.isReady)
}

// formerWriter returns the member that wrote a stamp, if it is no replica of the activation's key and may have
// a later write of its own. Otherwise it returns "". A member that has departed never uses its copies again.
// Without needsAll, the writer is this process, or has denied a later write already.
func (c *cluster) formerWriter(a *activation, stamp protocol.Stamp) string {
	id, p := stamp.Epoch.Member, c.place(a.slot)
	if !a.needsAll || slices.Contains(p.base, id) || slices.Contains(p.joint, id) {
		return ""
	}
	if _, isListed := c.placement.Member(id); !isListed || c.peer(id).handedOverAt >= p.fence {
		return ""
	}
	return id
}

func (o *owner) isQuery(h *queuedMessage) bool {
	return slices.Contains(o.env.configOf(h.Key.Type).Queries, h.Method)
}

// knowsAllWrites reports whether the local copy has every write that was sent in the epoch of a
// stamp. That is so if this process chose the epoch. The zero stamp has no epoch, and no writes.
func (o *owner) knowsAllWrites(stamp protocol.Stamp) bool {
	isOwnBoot := protocol.BootOf(stamp.Epoch.Number) == protocol.BootOf(o.env.cfg.Boot)
	return stamp.IsZero() || stamp.Epoch.Member == o.env.cfg.Self && isOwnBoot && o.lastUnstored.Less(stamp.Epoch)
}

// probeQuorum returns how many replicas of a set must answer a Probe. A majority is enough for
// linearizability. But a caller may read in order to learn the outcome of a write. If only a
// minority had that write, the read would miss it, and a repair would make it appear later.
func (o *operation) probeQuorum(replicas int) int {
	if o.needsAll {
		return replicas
	}
	return W(replicas)
}

// probe tells an owner whether this member's copy has a stamp. It stores nothing.
func (r *replica) probe(m *protocol.Message, s *slot, b *protocol.Probe) {
	code := r.admit(m, s)
	// A higher promise means that a newer owner may have chosen another state. The stamp is then
	// not committed even if a majority has it, because fills also copy uncommitted writes.
	isSame := s.stamp == b.Stamp && s.promised == b.Stamp.Epoch && !r.copies.mayMissPromise(s)
	isAnswerable := code == protocol.CodeOK || code == protocol.CodeReceiving
	if code == protocol.CodeOK && !isSame || isAnswerable && r.mayHaveLaterWrite(s, b.Stamp) {
		code = protocol.CodeRefused
	}
	mayHaveLostPromise := b.Stamp.Epoch.Less(r.copies.floor) && r.cluster.placement.Cluster >= upgrade.HeldPromises
	if code == protocol.CodeOK && mayHaveLostPromise {
		code = protocol.CodeBelowFloor
	}
	r.answerProbe(m, s, b, code)
}

// probeFormerWriter tells an owner whether this member, which is no replica of the key any more, may have
// a later write than a stamp.
func (w *sweep) probeFormerWriter(m *protocol.Message, s *slot, b *protocol.Probe) {
	code := w.replica.admit(m, s)
	mayHaveUnstoredWrite := !w.owner.lastUnstored.Less(b.Stamp.Epoch)
	switch {
	case code != protocol.CodeMoved: // the Probe is stale
	case w.replica.mayHaveLaterWrite(s, b.Stamp) || mayHaveUnstoredWrite && !w.hasHandedOver():
		code = protocol.CodeRefused
	case w.hasHandedOver():
		code = protocol.CodeHandedOver // this lets the owner stop probing this member
	case s.stamp == b.Stamp:
		code = protocol.CodeOK
	}
	w.replica.answerProbe(m, s, b, code)
}

// hasHandedOver reports whether this member has no copy and no activation of a key that has moved.
func (w *sweep) hasHandedOver() bool {
	hasNoCopy := w.cluster.placement.Stage == protocol.Stable && w.swept && !w.hasKept && w.countOrphans() == 0
	return hasNoCopy && w.owner.order.cursor == nil && w.owner.ending == 0
}

// mayHaveLaterWrite reports whether this member has a newer state than a stamp, or may still write one.
func (r *replica) mayHaveLaterWrite(s *slot, stamp protocol.Stamp) bool {
	r.owner.renew(s.act) // this ends an idle activation whose key has moved
	return stamp.Less(s.stamp) || s.act != nil && s.act.state == active
}

// answerProbe sends the answer to a Probe. That is only about one copy, so it need not wait for the
// writes of others.
func (r *replica) answerProbe(m *protocol.Message, s *slot, b *protocol.Probe, code protocol.Code) {
	ans := r.cluster.message(0, m.From, &protocol.Confirmed{Op: b.Op, Key: b.Key, Code: code})
	r.cluster.emit(Send{Msg: ans, IsEarly: !r.copies.cache.isDirty(s)})
}

// confirmed handles the answer to a Confirm or a Probe.
func (o *owner) confirmed(m *protocol.Message, b *protocol.Confirmed) {
	if b.Code == protocol.CodeHandedOver {
		writer := o.cluster.peer(m.From)
		writer.handedOverAt = max(writer.handedOverAt, m.Version)
	}
	o.roundAnswer(m.From, (*protocol.Accepted)(b))
}

// probed handles one member's answer to a Probe.
func (o *owner) probed(a *activation, from string, code protocol.Code) {
	if code == protocol.CodeBelowFloor {
		// A lost promise may have been the only sign in this majority that another owner has written.
		a.needsAll = true
		a.metFloor = true
		code = protocol.CodeOK
	}
	o.proposer.noteAnswer(a, replicaAnswer{from: from, code: code})
	isWriter := from == a.former
	// A former writer that is no replica must confirm too. If it has no later write, the wait for it ends.
	if isWriter && code == protocol.CodeOK {
		a.former = ""
	}
	switch {
	case code == protocol.CodeRefused:
		// The write-back decides between the copies, and repairs them.
		o.acquire(a)
	case isWriter && (code == protocol.CodeMoved || code == protocol.CodeHandedOver):
		// It may have handed a later write over to the replicas since they have answered.
		a.former = ""
		a.tries = 0
		o.proposer.newOp(a)
		o.proposer.sendProbe(a)
	case o.hasProbeQuorum(a):
		o.admission.noteRound(from, a.confirmedAt)
		a.state = reading
		a.opened = o.env.now
		o.proposer.closeOp(a)
		o.pump(a)
	case code == protocol.CodeReceiving:
		o.proposer.retryUnfilled(a)
	case a.needsAll && !o.isProbeFeasible(a, a.stamp):
		o.acquire(a)
	}
}

// hasProbeQuorum reports whether a Probe has all answers that it needs.
func (o *owner) hasProbeQuorum(a *activation) bool {
	p := o.cluster.place(a.slot)
	if a.former != "" {
		return false
	}
	// A member that gains the key need not have filled it. It would have refused if it had a later write.
	hasNoLaterWrite := func(id string) bool {
		return a.hasAcked(id) || a.hasAnswered(id, protocol.CodeReceiving) && !slices.Contains(p.base, id)
	}
	return o.cluster.quorum(p, W, a.hasAcked) && o.cluster.quorum(p, a.probeQuorum, hasNoLaterWrite)
}

// retryProbe handles the retry timer of a Probe.
func (o *owner) retryProbe(a *activation) {
	hasMajority := o.cluster.quorum(o.cluster.place(a.slot), W, a.hasAcked)
	if hasMajority && (o.proposer.isOverdue(a) || !o.isProbeFeasible(a, a.stamp)) {
		// An epoch needs no further answers, but it takes two rounds with a sync each.
		o.acquire(a)
		return
	}
	o.proposer.sendProbe(a)
}

// pumpQueries is like pump, for an activation in the state reading.
func (o *owner) pumpQueries(a *activation) {
	for a.executing == nil && len(a.mailbox) > 0 {
		next := a.mailbox[0]
		hasLease := next.ReadLocal && o.isQuery(next) && o.readLeases.covers(a)
		if !next.isProbed && !hasLease {
			// Another owner may have committed a write since the last Probe.
			o.open(a)
			o.mailboxes.watchDeadlines(a)
			return
		}
		if h := o.mailboxes.take(a); h != nil {
			o.execute(a, h)
		}
	}
	o.settle(a)
}

// queried processes the outcome of a handler in a read-only activation.
func (o *owner) queried(a *activation, h *queuedMessage, in *protocol.Executed) {
	needsEpoch := in.Again || in.Waits || len(in.Changes) > 0
	switch {
	case !needsEpoch:
		r := resultOf(in)
		r.Stamp = a.stamp
		o.callers.answer(h, r)
		o.pump(a)
	case a.ending != "":
		o.mailboxes.requeue(a, h)
		o.end(a, a.ending) // redirects it
	default:
		o.mailboxes.requeue(a, h)
		o.mailboxes.watchDeadlines(a)
		o.acquire(a)
	}
}
