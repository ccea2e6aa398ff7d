package core

import (
	"slices"
	"strings"

	"chainmail/engine/protocol"
)

// batch holds the results of messages that an activation has executed but not yet sent to the
// replicas. It becomes one commit, or one confirmation if no message changed the state. answers is
// in execution order.
type batch struct {
	answers []pendingAnswer
	changed []string // names of the pages that were changed or removed
	writes  bool     // some message changed the state, even if no page remains as a result
	due     bool     // DuePage was changed
	bytes   int
	removed int // bytes of the names of removed pages

	lingersUntil protocol.Time // it waits for a second write until then; see Executed.Lingers
	wallOffset   protocol.Time // like env.wallOffset, for the time that its handlers have seen; 0: none has run
}

type pendingAnswer struct {
	held   *queuedMessage
	result protocol.Result
	writes bool // it changed the state, so its outcome is unknown if the commit fails
	waits  bool // see Executed.Waits
}

const (
	// batchMessages and batchBytes limit the size of one commit, to bound the latency and the
	// memory of its answers.
	batchMessages = 256
	batchBytes    = 1 << 20
	// maxLinger is how long a commit waits for a write that was announced. The write normally comes
	// within microseconds, but takes much longer on a busy machine.
	maxLinger = 50 * ms
)

func (b *batch) empty() bool { return len(b.answers) == 0 }

func (b *batch) isFull(z *Sizes) bool {
	return len(b.answers) >= z.BatchMessages || b.bytes >= z.BatchBytes
}

func (b *batch) add(x pendingAnswer) {
	b.answers = append(b.answers, x)
	b.bytes += len(x.result.Body) // each reader of a large state has its own copy of it
}

// change applies a handler's changes to the activation's state, before they are committed. The
// caller has already advanced a.stamp to the stamp of this write.
func (a *activation) change(changes []protocol.Change) {
	a.batch.writes = true
	a.batch.lingersUntil = 0
	a.batch.due = a.batch.due || changesDueTime(changes)
	var puts []protocol.Change // consecutive puts are applied together, because each merge copies the page list
	for i, ch := range changes {
		if !ch.Delete {
			puts = changes[i-len(puts) : i+1]
			continue
		}
		a.putPages(puts...) // first, because the delete may remove one of them
		puts = nil
		if ch.Name != "" {
			a.removePages(ch.Name)
			continue
		}
		// A delete without a name removes the whole state. The dedup table, the outcomes and
		// the durable messages stay, or a retry would run twice and messages would be lost.
		var names []string
		for p := range a.pages.Each() {
			if protocol.IsStatePage(p.Name) {
				names = append(names, p.Name)
			}
		}
		a.removePages(names...)
	}
	a.putPages(puts...)
}

// putPages writes pages to the activation's uncommitted state, and records them for the next
// commit. If a name occurs several times, the last put wins.
func (a *activation) putPages(puts ...protocol.Change) {
	if len(puts) == 0 {
		return
	}
	pages := make([]protocol.Page, 0, len(puts))
	for _, ch := range slices.Backward(puts) {
		pages = append(pages, protocol.Page{Name: ch.Name, Stamp: a.stamp, Sum: protocol.PageSum(ch.Name, ch.Data), Data: ch.Data})
		a.batch.changed = append(a.batch.changed, ch.Name)
		a.batch.bytes += len(ch.Name) + len(ch.Data)
	}
	slices.SortStableFunc(pages, func(x, y protocol.Page) int { return strings.Compare(x.Name, y.Name) })
	pages = slices.CompactFunc(pages, func(x, y protocol.Page) bool { return x.Name == y.Name })
	a.pages = a.pages.Merge(pages, nil)
}

func (a *activation) removePages(names ...string) {
	b := &a.batch
	a.pages = a.pages.Merge(nil, names)
	b.changed = append(b.changed, names...)
	for _, name := range names {
		b.removed += len(name) + 4
	}
}

// round is one commit or confirmation in flight. An activation has at most one at a time.
type round struct {
	batch  batch
	commit bool
	slow   bool // it was resent after a timeout, so the callers' deadlines now have timers
	agreed bool // another replica has agreed to its time; see proposer.defersOwnCopy
	began  protocol.Time
	stamp  protocol.Stamp // stamp of the state after the round
	// For a commit, pages and removed are the delta to the previous state. If full is set, pages
	// is the whole state. The slices are immutable, because the messages to all replicas share
	// them.
	full    bool
	pages   []protocol.Page
	removed []string
	accept  *protocol.Accept // the last one that was sent; it is shared too
	traced  []string         // see Span: metadata of the messages in the batch
}

// linger delays the commit of an activation's batch until its next write, for at most maxLinger.
func (o *owner) linger(a *activation, deadline protocol.Time) {
	a.batch.lingersUntil = o.env.now + min(maxLinger, (deadline-o.env.now)/4)
	o.env.timers.set(a.batch.lingersUntil, timer{kind: timerLinger, id: a.id})
}

// flush starts a round that commits or confirms the messages executed since the last one. It does
// nothing if there are none, if a round is in flight, or while the batch lingers.
func (o *owner) flush(a *activation) {
	if a.state != active || a.round != nil || a.batch.empty() {
		return
	}
	mayGrow := a.ending == "" && !a.batch.isFull(&o.env.cfg.Sizes)
	// The runner has announced another write. Waiting for it lets one round commit both.
	if mayGrow && o.env.now < a.batch.lingersUntil {
		return
	}
	r := &a.sent
	*r = round{batch: a.batch, stamp: a.stamp, began: o.env.now}
	a.batch = batch{}
	// Reads need only a confirmation, unless the state has yet to be written under this epoch.
	r.commit = r.batch.writes || a.full
	if r.commit {
		// A delta that names too many removed pages might not fit into a message.
		r.full = a.full || r.batch.removed > protocol.MaxRemovedBytes
		a.full = false
		r.listChanges(a.pages)
	}
	o.traceRound(r)
	a.round = r
	o.rounds++
	a.tries = 0
	a.version = o.cluster.place(a.slot).fence
	o.proposer.newOp(a)
	o.proposer.sendRound(a)
	o.proposer.scheduleResend(a)
}

// listChanges works out which pages a commit sends to the replicas, and which it removes. The
// argument is the state after the commit.
func (r *round) listChanges(state protocol.Pages) {
	b := &r.batch
	slices.Sort(b.changed)
	b.changed = slices.Compact(b.changed)
	allChanged := b.removed == 0 && len(b.changed) == state.Len()
	if r.full || allChanged {
		r.pages = state.All()
		return
	}
	r.pages = make([]protocol.Page, 0, len(b.changed))
	for _, name := range b.changed {
		if p, ok := state.Get(name); ok {
			r.pages = append(r.pages, p)
		} else {
			r.removed = append(r.removed, name)
		}
	}
}

// roundAnswer handles a replica's answer to the round in flight, or a late answer to the last
// round.
func (o *owner) roundAnswer(from string, b *protocol.Accepted) {
	a := o.activationByOp(b.Op)
	if a != nil && b.Code != protocol.CodeSkewed && o.proposer.defersOwnCopy(a) {
		a.round.agreed = true
		o.cluster.send(o.env.cfg.Self, o.proposer.commitOf(a))
	}
	switch {
	case b.Code == protocol.CodeAgreed: // it is only about the time
		return
	case b.Code != protocol.CodeNeedFull:
		o.cluster.noteAnswered(from, b.Op)
	case a != nil && b.Op != a.op: // the answer to an inquiry
		o.proposer.resendCommit(a, from, b)
		return
	default:
		// Do this even for an earlier round. A slow replica of a busy key answers only those, and
		// would never catch up.
		o.proposer.deltaRejected(from, b)
	}
	if a != nil && a.state == probing {
		o.probed(a, from, b.Code)
		return
	}
	if a == nil && (b.Code == protocol.CodeRefused || b.Code == protocol.CodeBelowFloor) {
		o.refusedEarlierRound(b)
	}
	if a == nil || a.state != active {
		// An answer counts only for the round and the replica sets that it was requested for.
		return
	}
	if b.Code == protocol.CodeRefused {
		// A higher epoch is promised. End even if the round has its quorum, because the replica
		// rejects this epoch from now on.
		o.env.observe(b.Promised)
		o.end(a, "fenced")
		return
	}
	if b.Code == protocol.CodeBelowFloor {
		// The replica has collected tombstones, or has crashed. That does not prove that there is a
		// newer owner, so the round may still finish with the others.
		o.env.observe(b.Promised)
		o.endBelowFloor(a, from)
		return
	}
	alreadyAcked := a.hasAcked(from)
	if b.Code == protocol.CodeOK && !alreadyAcked {
		o.emitAckSpans(a, from)
	}
	if a.round == nil {
		// The round has its quorum. The answer only tells whether this replica needs a repair.
		o.proposer.recordLateAnswer(a, from, b.Code)
		return
	}
	if alreadyAcked {
		// A duplicate must not replace the acknowledgement that is already counted.
		return
	}
	o.proposer.noteAnswer(a, replicaAnswer{from: from, code: b.Code})
	switch b.Code {
	case protocol.CodeReceiving, protocol.CodeStored:
		// The replica has not filled the key, and does not count. A repeat makes it pull the key.
		o.proposer.retryUnfilled(a)
	case protocol.CodeOK:
		// Reads need a majority too, which overlaps the promises to any newer owner.
		if p := o.cluster.place(a.slot); o.cluster.quorum(p, W, a.hasAcked) {
			o.admission.noteRound(from, a.round.began)
			o.committed(a)
		}
	}
}

// refusedEarlierRound ends the activation whose epoch a replica refuses. A slow replica of a busy key answers
// only earlier rounds, and would never get the key's writes again.
func (o *owner) refusedEarlierRound(b *protocol.Accepted) {
	o.env.observe(b.Promised)
	o.renewAt(o.copies.cached(b.Key))
	if a := o.activationOf(b.Key); a != nil && a.state == active && a.epoch.Less(b.Promised) {
		o.windDown(a, "fenced")
	}
}

// endBelowFloor ends an activation because a replica may have promised a higher epoch (CodeBelowFloor).
// The round in flight continues if the other replicas may form a quorum. The next activation gets an
// epoch high enough for the replica to accept.
func (o *owner) endBelowFloor(a *activation, from string) {
	if o.proposer.roundNeeds(a, from) {
		o.end(a, "fenced")
		return
	}
	a.recordAnswer(replicaAnswer{from: from, code: protocol.CodeBelowFloor})
	o.windDown(a, "fenced")
}

// committed completes a round that has reached a quorum. It answers the round's messages and
// continues with the next ones. Replicas that have not acknowledged a commit are sent the state
// again later.
func (o *owner) committed(a *activation) {
	r := a.round
	commit := r.commit // read now: pump reuses r for the next round
	a.round = nil
	a.tries = 0
	o.rounds--
	// Without this reset, a next round of the same size would inherit the age of this one.
	o.setInFlight(a, 0)
	a.committed = r.stamp
	a.confirmedAt = r.began // not now: a replica may have promised a higher epoch since it answered
	o.starts.release(a)
	// Watchers need only changes of the state. A write-back may complete a former owner's change.
	mayChangeState := commit && (r.full || slices.ContainsFunc(r.batch.changed, protocol.IsStatePage))
	if mayChangeState {
		o.publish(a.slot, r.stamp)
	}
	for i := range r.batch.answers {
		x := &r.batch.answers[i]
		if x.waits {
			// A long poll has no answer yet, and waits for a change of the state.
			o.mailboxes.wait(a, x)
		} else {
			o.callers.answer(x.held, x.result)
		}
	}
	if r.batch.due {
		// The key has a new wake-up time, which may come before the next scan for due keys.
		a.woken = 0
		o.mailboxes.checkDue(a)
	}
	r.batch = batch{}
	allAcked := o.proposer.closeIfAllAcked(a)
	if commit {
		a.missed = !allAcked
	} else if a.missed {
		// A replica may lack the last commit. This confirmation has replaced that operation, so
		// its answers no longer tell which one. Offer the copy to all.
		o.handover.startRepairAfter(a.slot, a.op)
	}
	o.pump(a)
	// If pump has ended the activation or begun another round, that takes care of the repair.
	isLastRound := a.slot.act == a && a.round == nil
	if isLastRound && a.op != 0 {
		a.due = 0 // cancel the resend timer, which would start the repair too early
		o.proposer.scheduleRetry(a, max(repairDelay, a.giveUp-o.env.now))
	}
	// A newer owner may have prepared during the round, and long polls start no round that shows it.
	o.endIfFenced(a.slot)
}

// publish announces a committed change of a key's state, with a Committed effect. It omits the
// pages if the local copy has another stamp, such as that of a newer owner.
func (o *owner) publish(s *slot, stamp protocol.Stamp) {
	c := &protocol.Committed{Key: s.id, Stamp: stamp, HasPages: s.stamp == stamp && s.pages.IsSmall()}
	if c.HasPages {
		c.Pages = s.pages.All()
	}
	o.env.emit(c)
}
