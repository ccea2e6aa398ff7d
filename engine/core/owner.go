package core

import (
	"slices"
	"time"

	"chainmail/engine/protocol"
)

// owner runs the activations of the keys that this member owns. It has a method for each step in
// the life cycle of an activation. Related methods are grouped in execute.go, round.go and
// review.go.
type owner struct {
	env        *env
	cluster    *cluster
	copies     *copies
	handover   *handover
	callers    *callers
	mailboxes  *mailboxes
	proposer   *proposer
	readLeases *readLeases
	admission  *admission

	acts      map[uint64]*activation // by id
	order     linkedList[activation] // the same activations, in the order in which they started
	running   map[uint64]*activation // by id, those whose handler is running
	inFlight  map[uint64]inFlight    // by id, see setInFlight
	rounds    int                    // activations with a round in flight
	ending    int                    // activations that are winding down
	creations int                    // see takeCreations

	// lastUnstored is the highest epoch that has ended with a write that the local copy lacked, as
	// on a full disk.
	lastUnstored protocol.Epoch

	starts startLimiter
	meter  meter
}

func newOwner(e *env, view *cluster, store *copies, callers *callers, h *handover) *owner {
	minStarts := e.perShard(minSweepStarts)
	maxStarts := e.perShard(sweepStarts)
	load := &admission{env: e, fastest: map[string]protocol.Time{}}
	return &owner{
		env: e, cluster: view, copies: store, handover: h, callers: callers,
		mailboxes:  &mailboxes{env: e, cluster: view, callers: callers},
		proposer:   newProposer(e, view, store, load),
		readLeases: &readLeases{env: e},
		admission:  load,

		acts: map[uint64]*activation{}, running: map[uint64]*activation{}, inFlight: map[uint64]inFlight{},
		starts: startLimiter{wave: 1, fewest: minStarts, maximum: maxStarts, allowed: maxStarts},
	}
}

const (
	// releaseWait is how long a new owner waits for the former owner to finish. After that it takes
	// over the key without an answer.
	releaseWait = 500 * ms
	// lastRoundWait is the timeout for the final round of an ending activation, whose replicas may
	// be gone permanently. It is measured from the start of the round, and does not apply while a
	// caller still waits for the round.
	lastRoundWait = 5000 * ms
	// refusedPause is the initial backoff when replicas keep refusing Prepares. receivingWait is the
	// pause before a request is resent to a replica that has not filled the key yet.
	refusedPause  = 8 * ms
	receivingWait = 12 * ms
)

// takeCreations returns how many keys without a state were activated since its last call, plus the
// number of new outcomes of idempotency keys.
func (o *owner) takeCreations() int {
	n := o.creations
	o.creations = 0
	return n
}

// tick does the periodic work, and continues to adapt the activations to a new placement.
func (o *owner) tick() {
	o.admission.tick(o.countBusy(), len(o.running))
	o.ageInFlight()
	o.meter.rotate(o.env.now)
	o.reviewSome()
}

// activate starts an activation of a key that this member owns. The caller must queue a message,
// and call pump.
func (o *owner) activate(s *slot) {
	a := &activation{id: o.env.nextOp(), slot: s, used: o.env.now, gen: o.cluster.gen, work: &o.env.noWork}
	a.begin(o.env)
	s.act = a
	o.acts[a.id] = a
	o.order.add(&a.listNode, a)
	o.copies.cache.reweigh(s)
	o.copies.startLoad(s)
}

// activationOf returns the activation of a key, or nil.
func (o *owner) activationOf(k protocol.Key) *activation {
	if s := o.copies.cached(k); s != nil {
		return s.act
	}
	return nil
}

// acquire begins to take over a key for an activation whose copy is loaded. It asks the
// former owner to release the key, or asks the replicas for promises at once.
func (o *owner) acquire(a *activation) {
	a.tries = 0
	a.wasRefused = false
	former := o.cluster.formerOwner(a.slot)
	if !o.cluster.canRelease(former) {
		// Safety needs no Release: the new epoch fences a former owner. A Release only lets that
		// owner finish its writes, whose outcome would otherwise be unknown.
		o.proposer.startPrepare(a)
		return
	}
	a.state = releasing
	a.former = former
	o.proposer.newOp(a)
	a.giveUp = o.env.now + releaseWait
	o.proposer.askRelease(a)
}

// release handles a new owner's request to end a key's activation. If this member agrees that the
// key has moved, the activation ends once its work in progress is committed.
func (o *owner) release(m *protocol.Message, b *protocol.Release) {
	s := o.copies.cached(b.Key)
	o.renewAt(s)
	if s == nil || s.act == nil {
		// Nothing runs here, so the new owner need not wait.
		o.cluster.send(m.From, &protocol.Released{Op: b.Op, Key: b.Key})
		return
	}
	moved := o.cluster.place(s).owner != o.env.cfg.Self
	revision := o.cluster.placement.Revision
	if !moved && b.Revision < revision {
		// The sender's placement is outdated, so the activation stays. If the sender activates the
		// key anyway, epochs decide which activation commits.
		o.cluster.send(m.From, &protocol.Released{Op: b.Op, Key: b.Key})
		return
	}
	// The sender is answered when the activation ends. Meanwhile it repeats its request.
	s.act.begin(o.env)
	if r := (releaser{m.From, b.Op}); !slices.Contains(s.act.releasers, r) {
		s.act.releasers = append(s.act.releasers, r)
	}
	switch {
	case b.Revision > revision:
		// The activation ends when this member has the placement that moves the key.
		o.cluster.wantNewer(m.Version)
	case moved:
		o.windDown(s.act, "moved")
	default:
		// The two have the same placement, but differ on reachability. Either this member's
		// failure detector catches up, or the sender stops waiting after releaseWait.
	}
}

func (o *owner) released(_ *protocol.Message, b *protocol.Released) {
	if a := o.activationByOp(b.Op); a != nil && a.state == releasing {
		o.proposer.startPrepare(a)
	}
}

// promised handles one replica's answer to a Prepare.
func (o *owner) promised(m *protocol.Message, b *protocol.Promise) {
	a := o.activationByOp(b.Op)
	if a == nil || a.state != preparing {
		// The Prepare has its quorum or was abandoned. A promise counts only for its own epoch.
		return
	}
	if a.hasAcked(m.From) {
		// A duplicate must not replace the promise that is already counted.
		return
	}
	if isInquiry := b.Op != a.op; isInquiry && a.have.Less(b.Stamp) {
		// The promise with the newer state is lost. This one lacks the pages, so it must not count.
		o.proposer.closeInquiry(a, b.Op)
		o.cluster.send(m.From, o.proposer.prepareOf(a))
		return
	}
	if !protocol.SoundPages(b.Pages) {
		// The write-back would spread the page. Nor may the promise count without its state, which
		// may be the only one in the quorum with the last commit.
		o.env.note("corrupt page in a promise", b.Key, m.From, b.Stamp.String())
		return // the replica is asked again later
	}
	o.proposer.noteAnswer(a, replicaAnswer{from: m.From, code: b.Code, promise: b})
	switch b.Code {
	case protocol.CodeRefused:
		o.retryAbove(a, b.Promised)
	case protocol.CodeReceiving:
		o.proposer.retryUnfilled(a)
	case protocol.CodeOK:
		// A majority overlaps the quorum of every commit, and leaves no quorum to an older epoch.
		if p := o.cluster.place(a.slot); o.cluster.quorum(p, W, a.hasAcked) {
			o.becomeActive(a)
		}
	}
}

// retryAbove prepares again after a replica has refused, because it has promised a higher epoch.
func (o *owner) retryAbove(a *activation, promised protocol.Epoch) {
	o.env.observe(promised)
	switch {
	case promised.Version > o.cluster.placement.Version:
		// Epochs are ordered by version first, so no number is high enough at this version.
		o.cluster.wantNewer(promised.Version)
	case !a.wasRefused:
		// One refusal is no sign of a contest. This member may only have missed a promise while it was away.
		a.wasRefused = true
		o.proposer.startPrepare(a)
		return
	}
	// Without a backoff, two owners would keep overtaking each other.
	o.proposer.backOff(a, refusedPause<<min(a.tries, 5))
	a.tries++
}

// becomeActive is called once a quorum has promised. It makes the activation active, with the
// newest state among the promises. The first commit writes that state back under the new epoch
// before any message is answered. The write-back is skipped if the key was never written.
func (o *owner) becomeActive(a *activation) {
	// The highest stamp in a quorum is that of the last commit, or of a later write that was never
	// acknowledged. Either is correct.
	best := a.slot.stamp
	var pages []protocol.Page
	for _, x := range a.answers {
		if best.Less(x.promise.Stamp) { // a refusal has no stamp
			best = x.promise.Stamp
			pages = x.promise.Pages
		}
	}
	if best == a.slot.stamp {
		// No replica has sent a newer state than the local copy.
		pages = o.copies.give(a.slot)
	}
	if best != a.have || best.IsZero() {
		// This member did not have the state when it prepared, so it cannot tell how old the
		// requests in the dedup table are. Assume that they are new, so that none expires early.
		a.since = o.env.now
	}
	a.state = active
	a.tries = 0
	a.opened = o.env.now
	a.stamp = best
	a.committed = best
	// Perhaps only a minority has this state. Without the write-back, a caller could read it, and
	// a later activation could then choose another one.
	a.full = !best.IsZero()
	a.setPages(pages)
	if a.size.State == 0 {
		// A new key raises the rate limit of expiry, so that deletes keep up with creations.
		o.creations++
	}
	if a.full {
		a.advance() // the write-back needs a stamp of the new epoch
	}
	o.proposer.closeOp(a)
	o.watchIdleOnce(a)
	o.mailboxes.checkDue(a)
	o.pump(a)
	o.resumeWork(a)
}

// resumeWork restarts the background work of a new activation whose key has the @active marker.
// Nothing else would: the sweep skips keys that have an activation, and the message that started
// this activation may never reach the actor.
func (o *owner) resumeWork(a *activation) {
	if a.ending != "" {
		return
	}
	watched := a.executing != nil && protocol.MethodOf(a.executing.Method).OnlyObserves
	if protocol.IsActive(a.pages) && (!a.loaded || watched) {
		o.runInternal(a, protocol.TouchMethod)
	}
}

// retryOperation handles the retry timer of an activation's operation. Depending on the state, it
// resends the request, moves on without an answer, or repairs lagging replicas.
func (o *owner) retryOperation(op uint64) {
	a := o.activationByOp(op)
	if a == nil || a.due == 0 || a.due > o.env.now {
		return // the timer is stale
	}
	a.due = 0
	switch a.state {
	case probing:
		o.retryProbe(a)
		return
	case releasing:
		if o.env.now < a.giveUp && o.cluster.canRelease(a.former) {
			o.proposer.askRelease(a)
			return
		}
		// The former owner is slow or gone. It is safe to go on, because the new epoch fences it.
		o.proposer.startPrepare(a)
	case preparing:
		if a.epoch.IsZero() {
			// The backoff after a refused epoch is over.
			o.proposer.startPrepare(a)
			return
		}
		o.proposer.repeatPrepare(a)
	case active:
		if a.round == nil {
			// The last round has its quorum, but some replica may not have acknowledged it.
			o.repair(a)
			return
		}
		if isSkewed(o.proposer.wallOf(a), o.env.wallSeconds()) {
			// The cluster time has jumped since the handlers ran, so no replica will agree. Their callers retry.
			o.end(a, "fenced")
			return
		}
		lastRoundTimedOut := a.ending != "" && o.env.now-a.round.began > lastRoundWait
		if lastRoundTimedOut && !a.awaited(o.env.now) {
			// The replicas may be gone permanently, and no caller waits for the outcome.
			o.end(a, a.ending)
			return
		}
		o.proposer.sendRound(a)
		if !a.round.slow {
			// The round may outlast its callers, who must be told in time what it waits for.
			a.round.slow = true
			o.mailboxes.watchDeadlines(a)
		}
	}
	o.proposer.scheduleResend(a)
}

// repair asks the replicas that have not acknowledged the last commit whether they need its state.
// If they still lag at the next call, it leaves them to the offers, which have backpressure.
// Otherwise all activations would resend their states to a member that returns, ahead of calls.
func (o *owner) repair(a *activation) {
	if o.proposer.closeIfAllAcked(a) || a.committed.IsZero() {
		return
	}
	p := o.cluster.place(a.slot)
	var lagging []string
	for _, id := range union(p.base, p.joint) {
		if a.needsRepair(id) && !o.cluster.isDown(id) { // the sweep repairs a member that was down
			lagging = append(lagging, id)
		}
	}
	if a.tries == 0 {
		for _, id := range lagging {
			o.proposer.inquireCommit(a, id)
		}
		o.proposer.scheduleRetry(a, repairDelay)
		a.tries++
		return
	}
	if len(lagging) > 0 && p.staysHere { // an orphan is handed over to all replicas anyway
		// Offer it to all replicas, because the local copy may be the one that is behind.
		o.handover.startRepairAfter(a.slot, a.op)
	}
	o.proposer.closeOp(a)
	a.freeWorkIfIdle(o.env)
}

// windDown ends an activation gracefully. It redirects the messages that have not been executed,
// and lets the executed ones commit first.
func (o *owner) windDown(a *activation, reason string) {
	a.begin(o.env)
	if a.ending == "" {
		a.ending = reason
		o.ending++
	}
	owner := o.cluster.place(a.slot).owner
	o.mailboxes.resume(a) // long polls are redirected too
	for _, h := range a.mailbox {
		o.mailboxes.unreserve(h)
		o.callers.answer(h, protocol.Result{Code: protocol.CodeRedirect, Owner: owner, Text: "the key moved"})
	}
	a.mailbox = nil
	if !a.mayRun() {
		// No handler is running, and there is nothing to commit.
		o.end(a, reason)
		return
	}
	o.flush(a)
	o.settle(a)
}

// settle cleans up once an activation has no work in progress. It ends the activation if that is
// winding down, and otherwise frees the memory that only a busy one needs.
func (o *owner) settle(a *activation) {
	if a.ending != "" && !a.hasUncommitted() && o.acts[a.id] == a {
		o.end(a, a.ending)
	}
	a.freeWorkIfIdle(o.env)
}

// end removes an activation and answers all its messages. A write in flight may or may not be
// committed, so its caller gets CodeUnknownOutcome. All other messages are redirected, to be
// executed again. If such a message was already executed here, the redirect carries HasSideEffects,
// because the handler may have changed other actors. The caller needs to know that if the retry
// does not succeed in time. It is assumed true for a handler that is still running.
func (o *owner) end(a *activation, reason string) {
	if o.acts[a.id] != a {
		return // it has ended already, and its messages must not be answered twice
	}
	delete(o.acts, a.id)
	o.order.remove(&a.listNode)
	if a.ending != "" {
		// A member reports its keys as handed over only when no activation is winding down.
		o.ending--
	}
	lastOp := a.op
	o.proposer.closeOp(a)
	o.starts.release(a)
	o.setInFlight(a, 0)
	a.slot.act = nil
	o.copies.cache.reweigh(a.slot)
	retry := protocol.Result{Code: protocol.CodeRedirect, Owner: o.cluster.place(a.slot).owner, Text: "the activation ended: " + reason}
	if a.round != nil {
		o.rounds--
		for _, x := range a.round.batch.answers {
			r := retry
			r.HasSideEffects = x.result.HasSideEffects
			if x.writes {
				// A replica may have stored the write, and the next activation may adopt it. After
				// a redirect, it could take effect twice.
				r = protocol.Result{Code: protocol.CodeUnknownOutcome,
					Text: "the activation ended while the write was being committed: " + reason}
			}
			o.callers.answer(x.held, r)
		}
	}
	// These changes were sent to no replica, so even a write can run again.
	for _, x := range a.batch.answers {
		r := retry
		r.HasSideEffects = x.result.HasSideEffects
		o.callers.answer(x.held, r)
	}
	if a.executing != nil {
		delete(o.running, a.id)
		r := retry
		r.HasSideEffects = true // the handler may have called other actors
		o.callers.answer(a.executing, r)
	}
	o.mailboxes.resume(a) // long polls are redirected too
	for _, h := range a.mailbox {
		o.mailboxes.unreserve(h)
		o.callers.answer(h, retry)
	}
	// New owners have waited for this activation to finish.
	for _, r := range a.releasers {
		o.cluster.send(r.member, &protocol.Released{Op: r.op, Key: a.slot.id})
	}
	o.env.emit(&protocol.Ended{Activation: a.id, Key: a.slot.id, Reason: reason})
	// Repair the replicas: the write in flight may have reached only some of them. A copy that
	// this member does not keep needs no repair, because it is handed over anyway.
	commitInFlight := a.round != nil && a.round.commit
	if commitInFlight && a.slot.stamp.Less(a.round.stamp) {
		// A cold read must not conclude from the local copy that this epoch has no later write.
		o.lastUnstored = higher(o.lastUnstored, a.epoch)
	}
	if (a.missed || commitInFlight) && o.cluster.place(a.slot).staysHere {
		o.handover.startRepairAfter(a.slot, lastOp)
	}
}

// missingKeyIdleTimeout is the idle timeout for the activation of a key without a state, if its
// type sets none. Without it, each read of a nonexistent key would use memory forever.
const missingKeyIdleTimeout = 5 * time.Minute

// deletedKeyIdleTimeout is the longest idle timeout for an activation that has deleted its state, and
// could be evicted. The activation keeps the tombstone from being collected, which frees the disk.
const deletedKeyIdleTimeout = purgeAfter

// idleTimeout returns the time without messages after which an activation ends, or 0 for never.
func (o *owner) idleTimeout(a *activation) time.Duration {
	d := o.env.configOf(a.slot.id.Type).Idle
	if d == 0 && a.size.State == 0 {
		d = missingKeyIdleTimeout
	}
	if a.hasDeleted && a.isEvictable() {
		return min(d, deletedKeyIdleTimeout)
	}
	return d
}

// endIfIdle ends an activation that has had no messages for its idle timeout. If the key has
// background work, the runner is asked first.
func (o *owner) endIfIdle(a *activation) {
	d := o.idleTimeout(a)
	if d == 0 { // the key has got a state since the timer was set
		a.isTimed = false
		return
	}
	if left := a.used.Add(d) - o.env.now; left > 0 {
		o.watchIdle(a, time.Duration(left))
		return
	}
	if o.isIdle(a) {
		if !protocol.IsActive(a.pages) {
			o.end(a, "idle")
			return
		}
		o.runInternal(a, protocol.IdleMethod)
	}
	o.watchIdle(a, d)
}

// isIdle reports whether an activation has nothing to do.
func (o *owner) isIdle(a *activation) bool {
	awaitsDelivery := a.fetched != 0 && o.env.now-a.fetched <= fetchWait
	return a.mayRun() && !a.hasMessages() && !awaitsDelivery
}

// evict ends the activation of a slot to free memory, unless it has messages or background work.
func (o *owner) evict(s *slot) {
	o.renew(s.act)
	if a := s.act; a != nil && o.isIdle(a) && a.isEvictable() {
		o.end(a, "evicted")
	}
}

// maxIdleCheckInterval is the longest time between two checks whether an activation is idle. It
// bounds how long the timer of an evicted activation takes memory.
const maxIdleCheckInterval = 30 * time.Second

// idleSteps sets the granularity of idle timers: they are rounded up to a multiple of 1/idleSteps
// of the timeout. They are long-lived, and take less memory if many share a firing time.
const idleSteps = 128

// watchIdleOnce sets the first idle timer of an activation, if it has a timeout.
func (o *owner) watchIdleOnce(a *activation) {
	if d := o.idleTimeout(a); d > 0 && !a.isTimed {
		a.isTimed = true
		o.watchIdle(a, d)
	}
}

// watchIdle sets a timer to check whether an activation has reached its idle timeout, after d or
// after maxIdleCheckInterval if that is shorter.
func (o *owner) watchIdle(a *activation, d time.Duration) {
	d = min(d, maxIdleCheckInterval)
	step := max(protocol.Time(d)/idleSteps, 1)
	at := o.env.now + protocol.Time(d)
	o.env.timers.set(at+step-at%step, timer{kind: timerIdle, id: a.id})
}
