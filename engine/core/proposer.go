package core

import (
	"cmp"
	"maps"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/internal/upgrade"
)

// proposer is the Paxos proposer role. It sends the requests of activations to other members
// (Probe, Release, Prepare, Accept and Confirm), numbers them, and schedules their resends. The owner
// decides what follows from the answers.
type proposer struct {
	env       *env
	cluster   *cluster
	copies    *copies
	admission *admission

	byOp      map[uint64]*activation // by the number of the operation that they wait for
	byInquiry map[uint64]*activation // the same, by the numbers of their inquiries
	unsent    []uint64               // operations whose rounds this step has to send, see sendRounds
}

func newProposer(e *env, view *cluster, store *copies, load *admission) *proposer {
	return &proposer{
		env: e, cluster: view, copies: store, admission: load,
		byOp: map[uint64]*activation{}, byInquiry: map[uint64]*activation{},
	}
}

const (
	// releaseAgain is the interval for resending Release. A message may be lost while connections
	// are being established.
	releaseAgain = resendFirst
	// resendFirst and maxResendDelay bound the pause before an operation is sent again to the members
	// that have not answered.
	resendFirst    = 100 * ms
	maxResendDelay = 800 * ms
	// repairDelay is the delay before the repair of a replica that has not acknowledged a commit.
	repairDelay = 500 * ms
	// A replica is overdue once it has taken minorityFactor times as long as the majority, within the two
	// bounds. A fixed time would add work to all requests once all members are slow.
	minorityFactor  = 4
	minMinorityWait = 3 * resendFirst
	maxMinorityWait = 2000 * ms
	// maxPolls is how often a request that needs a learner is repeated without a pause. The learner's pull
	// takes a round trip and a few syncs.
	maxPolls = 8
)

// newOp prepares an activation to send a new request to other members. It discards the answers to
// the previous request, and assigns a new operation number.
func (pr *proposer) newOp(a *activation) {
	clear(a.answers)
	a.answers = a.answers[:0]
	a.polls = 0
	a.began = pr.env.now
	a.giveUp = a.began + maxMinorityWait
	pr.renumber(a)
}

// noteAnswer records an answer to a request that still lacks its quorum. Once a majority of S has agreed,
// it decides how long to wait for the others.
func (pr *proposer) noteAnswer(a *activation, x replicaAnswer) {
	a.recordAnswer(x)
	if set := pr.cluster.place(a.slot).base; countWhere(set, a.hasAcked) >= W(len(set)) {
		wait := max(minorityFactor*(pr.env.now-a.began), minMinorityWait)
		a.giveUp = min(a.giveUp, a.began+wait)
	}
}

// isOverdue reports whether the replicas that have not answered are much slower than the majority.
func (pr *proposer) isOverdue(a *activation) bool { return pr.env.now >= a.giveUp }

// closeOp stops waiting for answers to the activation's outstanding request.
func (pr *proposer) closeOp(a *activation) {
	delete(pr.byOp, a.op)
	a.op = 0
	for _, x := range a.inquiries {
		delete(pr.byInquiry, x.op)
	}
	a.inquiries = nil
}

// renumber gives the activation's outstanding request a new operation number, so that late answers
// to the old one are ignored.
func (pr *proposer) renumber(a *activation) {
	pr.closeOp(a)
	a.op = pr.env.nextOp()
	pr.byOp[a.op] = a
	a.due = 0
}

// scheduleRetry sets the timer that retries the activation's outstanding request after d, unless
// it already fires sooner. So several answers that ask for a retry cause only one resend.
func (pr *proposer) scheduleRetry(a *activation, d protocol.Time) {
	if a.due != 0 && a.due <= pr.env.now+d {
		return
	}
	a.due = pr.env.now + d
	pr.env.timers.set(a.due, timer{kind: timerResend, id: a.op})
}

// scheduleResend schedules the next attempt of the activation's request, with exponential backoff
// and jitter.
func (pr *proposer) scheduleResend(a *activation) {
	d := min(pr.admission.resendFirst()<<min(a.tries, 6), maxResendDelay)
	a.tries++
	pr.scheduleRetry(a, d+protocol.Time(mix(a.op)%uint64(d/4)))
}

func (pr *proposer) askRelease(a *activation) {
	pr.cluster.send(a.former, &protocol.Release{Op: a.op, Key: a.slot.id, Revision: pr.cluster.placement.Revision})
	pr.scheduleRetry(a, releaseAgain)
}

// startProbe asks the replicas whether they have the stamp of a read-only activation.
func (pr *proposer) startProbe(a *activation) {
	a.state = probing
	a.tries = 0
	a.version = pr.cluster.place(a.slot).fence
	a.former = pr.cluster.formerWriter(a, a.stamp)
	a.confirmedAt = pr.env.now
	pr.newOp(a)
	pr.sendProbe(a)
}

func (pr *proposer) sendProbe(a *activation) {
	b := pr.probeOf(a)
	pr.sendToUnacked(a, b)
	if a.former != "" {
		pr.cluster.send(a.former, b)
	}
	pr.scheduleResend(a)
}

func (pr *proposer) probeOf(a *activation) *protocol.Probe {
	return &protocol.Probe{
		Op: a.op, Key: a.slot.id, Stamp: a.stamp, IsRepeat: pr.needsPull(a), BucketSum: pr.copies.sumForRequest(a.slot, a.stamp),
	}
}

func (pr *proposer) newEpoch() protocol.Epoch {
	return protocol.Epoch{Version: pr.cluster.placement.Version, Number: pr.env.nextNumber(), Member: pr.env.cfg.Self}
}

// startPrepare asks the replicas for a promise under a new epoch.
func (pr *proposer) startPrepare(a *activation) {
	p := pr.cluster.place(a.slot)
	a.state = preparing
	a.version = p.fence
	// After a restart, this member's numbers begin below the promises on its own disk.
	pr.env.observe(a.slot.promised)
	a.epoch = pr.newEpoch()
	a.confirmedAt = pr.env.now
	if a.since == 0 || a.have != a.slot.stamp { // a promise alone also counts as a change
		a.since = pr.copies.changedAt(a.slot)
	}
	a.have = a.slot.stamp
	pr.newOp(a)
	pr.sendToUnacked(a, pr.prepareOf(a))
	pr.scheduleResend(a)
}

func (pr *proposer) prepareOf(a *activation) *protocol.Prepare {
	b := &protocol.Prepare{Op: a.op, Key: a.slot.id, Epoch: a.epoch, Have: a.have, IsRepeat: pr.startsWithLearner(a)}
	pr.copies.attachCopy(a.slot, b)
	return b
}

// repeatPrepare asks the replicas that have not promised yet again.
func (pr *proposer) repeatPrepare(a *activation) {
	p := pr.cluster.place(a.slot)
	for _, id := range union(p.base, p.joint) {
		if pr.mustAsk(a, id) {
			pr.inquirePromise(a, id)
		}
	}
}

// sendToUnacked sends a request to the members of both replica sets that have not agreed yet.
func (pr *proposer) sendToUnacked(a *activation, b protocol.Body) {
	p := pr.cluster.place(a.slot)
	for _, id := range union(p.base, p.joint) {
		if pr.mustAsk(a, id) {
			pr.cluster.sendAt(pr.wallOf(a), id, b)
		}
	}
}

// isRepeat reports whether the activation's request has been sent before.
func (pr *proposer) isRepeat(a *activation) bool { return pr.env.now > a.began }

// startsWithLearner reports whether even the first request needs a learner, as with a single replica.
// It is marked as a repeat, so that the learner pulls the key at once.
func (pr *proposer) startsWithLearner(a *activation) bool {
	return pr.cluster.placement.Stage == protocol.Switch && !pr.isRepeat(a) && pr.quorumNeedsLearner(a)
}

// needsPull reports whether a learner should pull the key when it gets the activation's request.
func (pr *proposer) needsPull(a *activation) bool { return pr.isRepeat(a) || pr.startsWithLearner(a) }

// mustAsk reports whether the activation's request has to be sent to a replica, for the first time or again.
// A repeat makes a learner pull the key, so it gets one only if the quorum needs it.
func (pr *proposer) mustAsk(a *activation, id string) bool {
	if a.hasAcked(id) {
		return false
	}
	return !pr.isRepeat(a) || slices.Contains(pr.cluster.place(a.slot).base, id) || pr.quorumNeedsLearner(a)
}

// quorumNeedsLearner reports whether the activation's request needs a replica that may not have filled the key.
// That is so if the others are too few, or overdue.
func (pr *proposer) quorumNeedsLearner(a *activation) bool {
	p := pr.cluster.place(a.slot)
	mayAck := func(id string) bool { return a.hasAcked(id) || slices.Contains(p.base, id) && pr.expectsAnswer(a, id) }
	return pr.isOverdue(a) || !pr.cluster.quorum(p, W, mayAck)
}

// expectsAnswer reports whether a replica has not answered the activation's request yet, and may agree to it.
func (pr *proposer) expectsAnswer(a *activation, id string) bool {
	return a.answer(id) == nil && pr.cluster.isReady(id) && !pr.cluster.isFull(id)
}

// retryUnfilled repeats the request if it needs a replica that has not filled the key. That replica
// does not tell when it has, and a timer takes many round trips. So the first repeats go at once.
func (pr *proposer) retryUnfilled(a *activation) {
	if !pr.quorumNeedsLearner(a) {
		return
	}
	if a.polls == maxPolls || !pr.isRepeat(a) { // an answer in the same instant is this member's own
		pr.scheduleRetry(a, receivingWait)
		return
	}
	a.polls++
	switch a.state {
	case probing:
		pr.sendToUnacked(a, pr.probeOf(a))
	case preparing:
		pr.repeatPrepare(a)
	default:
		pr.sendRound(a)
	}
}

// backOff backs off after a replica has refused to promise an epoch. It abandons the current
// Prepare, and schedules one with a new epoch after about d.
func (pr *proposer) backOff(a *activation, d protocol.Time) {
	pr.renumber(a)
	a.state = preparing
	a.epoch = protocol.Epoch{}
	pr.scheduleRetry(a, d/2+protocol.Time(mix(a.op)%uint64(d)))
}

// sendRound sends the round to the members of both replica sets that have not acknowledged it. It
// sends to this member first, unless it defers that, and to the others at the end of the Step (see sendRounds).
func (pr *proposer) sendRound(a *activation) {
	if pr.cluster.place(a.slot).counts && !a.hasAcked(pr.env.cfg.Self) && !pr.defersOwnCopy(a) {
		pr.sendRoundTo(a, pr.env.cfg.Self)
	}
	pr.unsent = append(pr.unsent, a.op)
}

// sendRounds sends the rounds queued during this Step to the other members. By then this member
// has handled its messages to itself, so its own acknowledgement is already counted, unless it has
// to wait for the store.
func (pr *proposer) sendRounds() {
	for _, op := range pr.unsent {
		a := pr.byOp[op]
		if a == nil || a.round == nil {
			continue // the round was completed or abandoned within this Step
		}
		p := pr.cluster.place(a.slot)
		for _, id := range union(p.base, p.joint) {
			if id != pr.env.cfg.Self && pr.mustAsk(a, id) {
				pr.sendRoundTo(a, id)
			}
		}
	}
	pr.unsent = pr.unsent[:0]
}

func (pr *proposer) sendRoundTo(a *activation, id string) {
	switch {
	case !a.round.commit:
		pr.cluster.sendAt(pr.wallOf(a), id, &protocol.Confirm{Op: a.op, Key: a.slot.id, Epoch: a.epoch, IsRepeat: pr.needsPull(a)})
	case pr.env.now > a.round.began:
		// The pages may be on their way, even if new replica sets have given the round another number.
		pr.inquireCommit(a, id)
	default:
		pr.cluster.sendAt(pr.wallOf(a), id, pr.commitOf(a))
	}
}

// wallOf returns the present time on the clock that the handlers of an activation's round have seen. So a
// slow handler or a resend is not skewed, but a write from before a correction of the time is.
func (pr *proposer) wallOf(a *activation) uint64 {
	offset := cmp.Or(a.sent.batch.wallOffset, pr.env.wallOffset)
	return uint64(max(pr.env.now+offset, 0) / second)
}

// defersOwnCopy reports whether this member must not store the commit in flight yet, because no other
// replica has agreed to its time. The next activation would adopt a write that only this copy has.
func (pr *proposer) defersOwnCopy(a *activation) bool {
	if a.round == nil || !a.round.commit || a.round.agreed || pr.cluster.placement.Cluster < upgrade.CommitTimes {
		return false
	}
	p := pr.cluster.place(a.slot)
	return p.counts && !pr.cluster.quorum(p, W, func(id string) bool { return id == pr.env.cfg.Self })
}

// commitOf returns the request with the pages of the round in flight. A resend does not count as a repeat,
// which would make a learner pull the key although the quorum may not need it.
func (pr *proposer) commitOf(a *activation) *protocol.Accept {
	r := a.round
	if r.accept == nil || r.accept.Op != a.op {
		r.accept = &protocol.Accept{
			Op: a.op, Key: a.slot.id, Stamp: r.stamp, Prev: a.committed,
			Full: r.full, Pages: r.pages, Removed: r.removed, IsRepeat: pr.startsWithLearner(a),
		}
	}
	return r.accept
}

// deltaRejected handles the answer of a replica that could not apply a delta, because it lacks the
// previous state.
func (pr *proposer) deltaRejected(from string, b *protocol.Accepted) {
	s := pr.copies.cached(b.Key)
	if s == nil || s.act == nil || s.act.state != active {
		return
	}
	// A replica that was paused rejects thousands of deltas at once. Only the first rejection
	// triggers a send, because that whole state supersedes all deltas sent before it.
	isSuperseded := b.Op <= s.act.wholes[from]
	// A higher number is that of a closed inquiry. Without any operation, the offers repair the replica.
	if !isSuperseded && b.Op <= s.act.op {
		pr.sendWhole(s.act, from, b.Debt)
	}
}

// sendWhole sends the whole state to a replica, from this member's own copy. The activation must have
// an open operation. debt is what the replica has just reported.
func (pr *proposer) sendWhole(a *activation, to string, debt protocol.Debt) {
	s := a.slot
	if !a.hasSlowRound() && !pr.cluster.hasSpaceFor(to, s.summary.HasState) {
		return // it would probably ignore the state, after each write again
	}
	if !pr.cluster.mayPush(to) && !pr.roundNeeds(a, to) {
		return // it rejects the next delta too, or else an offer repairs it
	}
	// The answer counts as an acknowledgement of a.op, so the local copy must be exactly the state
	// that this operation commits. If it still lacks the round, the delta follows, and only that answer counts.
	isCommitting := a.round != nil && a.round.commit
	isBeingCommitted := isCommitting && s.stamp == a.round.stamp
	isLastCommit := (a.round == nil || isCommitting) && s.stamp == a.committed
	if isBeingCommitted || isLastCommit {
		whole := &protocol.Accept{Op: a.op, Key: s.id, Stamp: s.stamp, Full: true, Pages: pr.copies.give(s)}
		if isCommitting && isLastCommit {
			whole.Op = 0
			defer pr.cluster.sendAt(pr.wallOf(a), to, pr.commitOf(a))
		}
		pr.cluster.send(to, whole)
		if a.wholes == nil {
			a.wholes = map[string]uint64{}
		}
		// A key that is never idle would otherwise keep an entry for each member that has come and gone.
		maps.DeleteFunc(a.wholes, func(id string, _ uint64) bool {
			_, isListed := pr.cluster.placement.Member(id)
			return !isListed
		})
		a.wholes[to] = pr.env.ops
		peer := pr.cluster.peer(to)
		peer.pushed.chargeBytes(s.summary.Bytes)
		peer.pushDebt = peerDebt{bytes: debt, at: pr.env.now}
	}
}

// isCatchUp reports whether an Accept is from sendWhole. Other whole states name the previous stamp.
func isCatchUp(b *protocol.Accept) bool { return b.Full && b.Prev.IsZero() }

// roundNeeds reports whether the round in flight may not get its quorum without a replica.
func (pr *proposer) roundNeeds(a *activation, replica string) bool {
	mayAck := func(id string) bool { return a.hasAcked(id) || id != replica && pr.expectsAnswer(a, id) }
	return a.round != nil && (a.round.slow || !pr.cluster.quorum(pr.cluster.place(a.slot), W, mayAck))
}

// closeIfAllAcked closes the operation if no replica needs a repair after the last round, and
// reports whether it has.
func (pr *proposer) closeIfAllAcked(a *activation) bool {
	p := pr.cluster.place(a.slot)
	if len(a.answers) < len(p.base) {
		return false
	}
	for _, id := range union(p.base, p.joint) {
		if a.needsRepair(id) {
			return false
		}
	}
	pr.closeOp(a)
	return true
}

// recordLateAnswer records a replica's answer that arrives after its round has reached a quorum.
// Once all replicas have acknowledged the round, none needs a repair any more.
func (pr *proposer) recordLateAnswer(a *activation, from string, code protocol.Code) {
	a.recordAnswer(replicaAnswer{from: from, code: code})
	if pr.closeIfAllAcked(a) {
		a.missed = false
		a.freeWorkIfIdle(pr.env)
	}
}

// reviewRound restarts the activation's request in flight if the key's quorums have changed.
// Answers given under different quorum configurations must not be counted together.
func (pr *proposer) reviewRound(a *activation, p *location) {
	awaitsAnswers := a.op != 0
	if a.version == p.fence || !awaitsAnswers {
		return
	}
	a.version = p.fence
	if a.round == nil {
		// The round has had its quorum. Only the repair of the other replicas begins again.
		pr.newOp(a)
		pr.scheduleRetry(a, repairDelay)
		return
	}
	pr.newOp(a)
	pr.sendRound(a)
	pr.scheduleResend(a)
}
