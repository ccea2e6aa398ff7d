package core

import (
	"slices"
	"time"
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

	acts    map[uint64]*activation // by id
	order   linkedList[activation] // the same activations, in the order in which they started
	running map[uint64]*activation // by id, those whose handler is running
	rounds  int                    // activations with a round in flight

	starts             startLimiter
	remoteStartLimiter remoteStartLimiter
	hot                hot
}

func newOwner(e *env, view *cluster, store *copies, callers *callers, h *handover) *owner {
	maxStarts := e.each(sweepStarts)
	return &owner{
		env: e, cluster: view, copies: store, handover: h, callers: callers,
		mailboxes:  &mailboxes{env: e, cluster: view, callers: callers},
		proposer:   newProposer(e, view, store),
		readLeases: &readLeases{env: e},

		acts: map[uint64]*activation{}, running: map[uint64]*activation{},
		starts:             startLimiter{wave: 1, fewest: e.each(minSweepStarts), maximum: maxStarts, allowed: maxStarts},
		remoteStartLimiter: remoteStartLimiter{started: map[string]int{}},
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
	// refusedPause is the initial backoff after a replica has refused a Prepare. receivingWait is the
	// pause before a request is resent to a replica that has not filled the key yet.
	refusedPause  = 8 * ms
	receivingWait = 12 * ms
)

// tick expires old counts of hot keys, and continues to adapt the activations to a new placement.
func (o *owner) tick() {
	o.hot.turn(o.env.now)
	o.reviewSome()
}

// activate starts an activation of a key that this member owns.
func (o *owner) activate(s *slot) {
	a := &activation{id: o.env.nextOp(), slot: s, used: o.env.now, gen: o.cluster.gen, work: &o.env.noWork}
	a.begin(o.env)
	s.act = a
	o.acts[a.id] = a
	o.order.add(&a.listNode, a)
	o.copies.cache.reweigh(s)
	if o.copies.startLoad(s) {
		o.acquire(a)
	}
}

// activationOf returns the activation of a key, or nil.
func (o *owner) activationOf(k Key) *activation {
	if s := o.copies.cached(k); s != nil {
		return s.act
	}
	return nil
}

// acquire begins to take over a key for a new activation, once its copy is loaded. It asks the
// former owner to release the key, or asks the replicas for promises at once.
func (o *owner) acquire(a *activation) {
	former := o.cluster.formerOwner(a.slot)
	if !o.cluster.canRelease(former) {
		o.proposer.startPrepare(a)
		return
	}
	a.state = releasing
	a.former, a.giveUp = former, o.env.now+releaseWait
	o.proposer.newOp(a)
	o.proposer.askRelease(a)
}

// release handles a new owner's request to end a key's activation. If this member agrees that the
// key has moved, the activation ends once its work in progress is committed.
func (o *owner) release(m *Message, b *Release) {
	s := o.copies.cached(b.Key)
	o.renewAt(s)
	if s != nil && s.act != nil {
		moved, revision := o.cluster.place(s).owner != o.env.cfg.Self, o.cluster.placement.Revision
		if moved || b.Revision >= revision {
			s.act.begin(o.env)
			if r := (releaser{m.From, b.Op}); !slices.Contains(s.act.releasers, r) {
				s.act.releasers = append(s.act.releasers, r)
			}
			if moved && b.Revision <= revision {
				o.windDown(s.act, "moved")
				return
			}
			// The sender has a newer placement or newer reachability information. Once this member
			// catches up, the activation ends and the sender is answered.
			if b.Revision > revision {
				o.cluster.send(m.From, &WantNewPlacement{Revision: revision})
			}
			return
		}
		o.cluster.pushPlacement(m.From)
	}
	o.cluster.send(m.From, &Released{Op: b.Op, Key: b.Key})
}

func (o *owner) released(_ *Message, b *Released) {
	if a := o.activationByOp(b.Op); a != nil && a.state == releasing {
		o.proposer.startPrepare(a)
	}
}

// promised handles one replica's answer to a Prepare.
func (o *owner) promised(m *Message, b *Promise) {
	a := o.activationByOp(b.Op)
	if a == nil || a.state != preparing {
		return
	}
	if a.agrees(m.From) {
		return
	}
	if !SoundPages(b.Pages) {
		o.env.note("corrupt page in a promise", b.Key, m.From, b.Stamp.String())
		return // the replica is asked again later
	}
	a.answered(replicaAnswer{from: m.From, code: b.Code, promise: b})
	switch b.Code {
	case CodeRefused:
		o.env.observe(b.Promised)
		if b.Promised.Version > o.cluster.placement.Version {
			o.cluster.wantNewer(m.From, b.Promised.Version)
		}
		o.proposer.pause(a, refusedPause<<min(a.tries, 5))
		a.tries++
	case CodeReceiving:
		o.proposer.wake(a, receivingWait)
	case CodeOK:
		if p := o.cluster.place(a.slot); o.cluster.quorum(p, W, a.agrees) {
			o.opened(a)
		}
	}
}

// opened is called once a quorum has promised. It makes the activation active, with the newest
// state among the promises. The first commit writes that state back under the new epoch before any
// message is answered. The write-back is skipped if the key was never written.
func (o *owner) opened(a *activation) {
	best, pages := a.slot.stamp, []Page(nil)
	for _, x := range a.answers {
		if x.code == CodeOK && best.Less(x.promise.Stamp) {
			best, pages = x.promise.Stamp, x.promise.Pages
		}
	}
	if best == a.slot.stamp {
		pages = o.copies.give(a.slot)
	}
	if best != a.have || best.IsZero() { // this member did not have the state when it prepared
		a.since = o.env.now
	}
	a.state, a.tries, a.opened = active, 0, o.env.now
	a.stamp, a.committed, a.full = best, best, !best.IsZero()
	a.pages, a.size = NewPages(pages), copySize{}
	for _, p := range pages {
		a.size.add(p.Name, PageSize(p.Name, p.Data))
	}
	if a.full {
		a.advance()
	}
	o.proposer.closeOp(a)
	if d := o.idleTimeout(a); d > 0 {
		o.watchIdle(a, d)
	}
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
	watched := a.executing != nil && MethodOf(a.executing.Method).OnlyObserves
	if isActive(a.pages) && (!a.loaded || watched) {
		o.tell(a, TouchMethod)
	}
}

// again handles the retry timer of an activation's operation. Depending on the state, it resends
// the request, moves on without an answer, or repairs lagging replicas.
func (o *owner) again(op uint64) {
	a := o.activationByOp(op)
	if a == nil || a.due == 0 || a.due > o.env.now {
		return // the timer is stale
	}
	a.due = 0
	switch a.state {
	case releasing:
		if o.env.now < a.giveUp && o.cluster.canRelease(a.former) {
			o.proposer.askRelease(a)
			return
		}
		o.proposer.startPrepare(a)
	case preparing:
		if a.epoch.IsZero() {
			o.proposer.startPrepare(a)
			return
		}
		o.proposer.sendPrepare(a, func(x *replicaAnswer) bool { return x.code != CodeOK })
	case active:
		if a.round == nil {
			o.proposer.repair(a)
			return
		}
		if a.ending != "" && o.env.now-a.round.began > lastRoundWait && !a.awaited(o.env.now) {
			o.end(a, a.ending)
			return
		}
		o.proposer.sendRound(a)
		if !a.round.slow {
			a.round.slow = true
			o.mailboxes.watchDeadlines(a)
		}
	}
	o.proposer.wake(a, a.resendAfter())
}

// windDown ends an activation gracefully. It redirects the messages that have not been executed,
// and lets the executed ones commit first.
func (o *owner) windDown(a *activation, reason string) {
	a.begin(o.env)
	if a.ending == "" {
		a.ending = reason
	}
	owner := o.cluster.place(a.slot).owner
	o.mailboxes.resume(a)
	for _, h := range a.mailbox {
		o.mailboxes.unhold(h)
		o.callers.answer(h, Result{Code: CodeRedirect, Owner: owner, Text: "the key moved"})
	}
	a.mailbox = nil
	if a.state != active {
		o.end(a, reason)
		return
	}
	o.flush(a)
	o.settle(a)
}

// settle cleans up once an activation has no work in progress. It ends the activation if that is
// winding down, and otherwise frees the memory that only a busy one needs.
func (o *owner) settle(a *activation) {
	if a.ending != "" && a.executing == nil && a.round == nil && a.batch.empty() && o.acts[a.id] == a {
		o.end(a, a.ending)
	}
	a.rest(o.env)
}

// end removes an activation and answers all its messages. A write in flight may or may not be
// committed, so its caller gets CodeUnknownOutcome. All other messages are redirected, to be
// executed again. If such a message was already executed here, the redirect carries HasSideEffects,
// because the handler may have changed other actors. The caller needs to know that if the retry
// does not succeed in time. It is assumed true for a handler that is still running.
func (o *owner) end(a *activation, reason string) {
	if o.acts[a.id] != a {
		return
	}
	delete(o.acts, a.id)
	o.order.remove(&a.listNode)
	o.proposer.closeOp(a)
	o.starts.begun(a)
	a.slot.act = nil
	o.copies.cache.reweigh(a.slot)
	retry := Result{Code: CodeRedirect, Owner: o.cluster.place(a.slot).owner, Text: "the activation ended: " + reason}
	ran := func(left bool) Result { r := retry; r.HasSideEffects = left; return r }
	if a.round != nil {
		o.rounds--
		for _, x := range a.round.batch.answers {
			r := ran(x.result.HasSideEffects)
			if x.writes {
				r = Result{Code: CodeUnknownOutcome, Text: "the activation ended while the write was being committed: " + reason}
			}
			o.callers.answer(x.held, r)
		}
	}
	for _, x := range a.batch.answers {
		o.callers.answer(x.held, ran(x.result.HasSideEffects))
	}
	if a.executing != nil {
		delete(o.running, a.id)
		o.callers.answer(a.executing, ran(true))
	}
	o.mailboxes.resume(a)
	for _, h := range a.mailbox {
		o.mailboxes.unhold(h)
		o.callers.answer(h, retry)
	}
	for _, r := range a.releasers {
		o.cluster.send(r.member, &Released{Op: r.op, Key: a.slot.id})
	}
	o.env.emit(&Ended{Activation: a.id, Key: a.slot.id, Reason: reason})
	// Repair the replicas: the write in flight may have reached only some of them. A copy that
	// this member does not keep needs no repair, because it is handed over anyway.
	if (a.missed || a.round != nil && a.round.commit) && o.cluster.place(a.slot).stays {
		o.handover.startRepair(a.slot, nil)
	}
}

// missingKeyIdleTimeout is the idle timeout for the activation of a key without a state, if its
// type sets none. Without it, each read of a nonexistent key would use memory forever.
const missingKeyIdleTimeout = 5 * time.Minute

// idleTimeout returns the time without messages after which an activation ends, or 0 for never.
func (o *owner) idleTimeout(a *activation) time.Duration {
	d := o.env.configOf(a.slot.id.Type).Idle
	if d == 0 && a.size.state == 0 {
		return missingKeyIdleTimeout
	}
	return d
}

// idle ends an activation that has had no messages for its idle timeout. If the key has background
// work, the runner is asked first.
func (o *owner) idle(a *activation) {
	d := o.idleTimeout(a)
	if d == 0 {
		return
	}
	if left := a.used.Add(d) - o.env.now; left > 0 {
		o.watchIdle(a, time.Duration(left))
		return
	}
	if o.isIdle(a) {
		if !isActive(a.pages) {
			o.end(a, "idle")
			return
		}
		o.tell(a, IdleMethod)
	}
	o.watchIdle(a, d)
}

// isIdle reports whether an activation has nothing to do.
func (o *owner) isIdle(a *activation) bool {
	busy := len(a.mailbox)+len(a.waiting) > 0 || a.executing != nil || a.round != nil || !a.batch.empty()
	return a.state == active && !busy && (a.fetched == 0 || o.env.now-a.fetched > fetchWait)
}

// evict ends the activation of a slot to free memory, unless it has messages or background work.
func (o *owner) evict(s *slot) {
	o.renew(s.act)
	if a := s.act; a != nil && o.isIdle(a) && !a.pinned && !isActive(a.pages) {
		o.end(a, "evicted")
	}
}

// maxIdleCheckInterval is the longest time between two checks whether an activation is idle. It
// bounds how long the timer of an evicted activation takes memory.
const maxIdleCheckInterval = 30 * time.Second

// idleSteps sets the granularity of idle timers: they are rounded up to a multiple of 1/idleSteps
// of the timeout. They are long-lived, and take less memory if many share a firing time.
const idleSteps = 128

// watchIdle sets a timer to check whether an activation has reached its idle timeout, after d or
// after maxIdleCheckInterval if that is shorter.
func (o *owner) watchIdle(a *activation, d time.Duration) {
	d = min(d, maxIdleCheckInterval)
	step := max(Time(d)/idleSteps, 1)
	at := o.env.now + Time(d)
	o.env.timers.set(at+step-at%step, timer{kind: timerIdle, id: a.id})
}
