package core

import (
	"slices"

	"chainmail/engine/protocol"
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
	if a.state == reading && !o.knowsAllWrites(a.stamp) {
		return false // each Probe of this stamp needs all replicas; with an epoch, a majority is enough
	}
	p := o.cluster.place(s)
	if !s.stamp.IsZero() && !slices.Contains(p.s, s.stamp.Epoch.Member) {
		return false // the last writer gets no Probe, and may still be committing
	}
	isReady := func(id string) bool { return o.cluster.mayAnswer(id) && o.cluster.links.connected(o.env.cfg.Self, id) }
	return o.cluster.quorum(p, o.probeQuorum(s.stamp), isReady)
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

// probeQuorum returns how many replicas of a set must have a stamp. A majority is enough for
// linearizability. But a caller may read in order to learn the outcome of a write. If only a
// minority had that write, the read would miss it, and a repair would make it appear later.
func (o *owner) probeQuorum(stamp protocol.Stamp) func(replicas int) int {
	if o.knowsAllWrites(stamp) {
		return W
	}
	return func(replicas int) int { return replicas }
}

// probe tells an owner whether this member's copy has a stamp. It stores nothing.
func (r *replica) probe(m *protocol.Message, s *slot, b *protocol.Probe) {
	ans := &protocol.Confirmed{Op: b.Op, Key: b.Key, Code: r.admit(m, s)}
	// A higher promise means that a newer owner may have chosen another state. The stamp is then
	// not committed even if a majority has it, because fills also copy uncommitted writes.
	isSame := s.stamp == b.Stamp && s.promised == b.Stamp.Epoch
	mayStillWrite := s.act != nil && s.act.state == active
	if ans.Code == protocol.CodeOK && (!isSame || mayStillWrite) {
		ans.Code = protocol.CodeRefused
	}
	r.cluster.send(m.From, ans)
}

// probed handles one replica's answer to a Probe.
func (o *owner) probed(a *activation, from string, code protocol.Code) {
	a.recordAnswer(replicaAnswer{from: from, code: code})
	switch {
	case code == protocol.CodeRefused:
		// The write-back decides between the copies, and repairs them.
		o.acquire(a)
	case code == protocol.CodeReceiving:
		o.proposer.scheduleRetry(a, receivingWait)
	case o.cluster.quorum(o.cluster.place(a.slot), o.probeQuorum(a.stamp), a.hasAcked):
		o.admission.noteRound(from, a.confirmedAt)
		a.state = reading
		a.opened = o.env.now
		o.proposer.closeOp(a)
		o.pump(a)
	}
}

// retryProbe handles the retry timer of a Probe.
func (o *owner) retryProbe(a *activation) {
	hasMajority := o.cluster.quorum(o.cluster.place(a.slot), W, a.hasAcked)
	if hasMajority && o.env.now-a.confirmedAt >= resendFirst {
		o.acquire(a) // with an epoch, it need not wait for the others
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
