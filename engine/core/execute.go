package core

import (
	"cmp"
	"slices"

	"chainmail/engine/protocol"
)

// expiredText is the error text for a message whose deadline has passed before it could run.
const expiredText = "the deadline passed before the message was run"

// enqueue puts a message into the mailbox of its key, which this member owns. It starts an
// activation if none runs.
func (o *owner) enqueue(h *queuedMessage) {
	if h.Method == protocol.ContinueMethod {
		// The runner tells the core that postponed messages can run now.
		// That message takes no place in the mailbox, so neither a limit nor a slow handler can keep it out.
		o.continuePostponed(h)
		return
	}
	s := o.copies.cache.use(h.Key)
	o.renew(s.act)
	if r := o.admit(s, h); r.Code != protocol.CodeOK {
		o.callers.answer(h, r)
		return
	}
	if s.act == nil {
		o.activate(s)
	}
	a := s.act
	a.begin(o.env)
	a.mailbox = append(a.mailbox, h)
	a.used = o.env.now
	until := h.until // read now: pump may answer the message, after which h may be reused
	o.pump(a)
	// Most messages run and commit at once. Only one that has to wait needs a timer.
	if len(a.mailbox) > 0 || a.hasSlowRound() {
		o.mailboxes.watchDeadline(a, until)
	}
}

// admit decides whether a message may enter the mailbox of the slot's key, and reserves capacity
// for it. If the message cannot be queued, it returns the answer to it instead, whose code is not
// CodeOK.
func (o *owner) admit(s *slot, h *queuedMessage) protocol.Result {
	a := s.act
	limits := &o.env.cfg.Limits
	mailbox := cmp.Or(o.env.configOf(s.id.Type).Mailbox, limits.Mailbox)
	h.isLongPoll = o.env.cfg.IsLongPoll(h.Request)
	switch {
	case o.env.now >= h.until:
		return protocol.Result{Code: protocol.CodeUnavailable, Text: expiredText}
	case o.admission.sheds(h.Request, o.countBusy()):
		return Shed(o.env.cfg.Self)
	case a == nil && !s.loaded && o.env.total.loads.Load() >= int64(limits.Queued+maxParked):
		// A Load outlives a message that expires, so the limits on messages do not bound the Loads.
		return overloaded("%s is not in memory, and the store of member %s is far behind with its reads", s.id, o.env.cfg.Self)
	case a == nil && !s.loaded && !o.copies.cache.mayLoad():
		return protocol.Result{Code: protocol.CodeRedirect, Text: "too many large keys are being loaded"} // the sender retries
	case o.mustWaitForMemory(s, h):
		return protocol.Result{Code: protocol.CodeRedirect, Text: "too many large keys are in use"} // the sender retries
	case a == nil:
		// The message starts an activation, whose mailbox is empty.
	case a.ending != "":
		// This activation runs no more messages. The sender retries, and reaches the next one.
		return protocol.Result{Code: protocol.CodeRedirect, Owner: o.cluster.place(s).owner, Text: "the activation is ending"}
	case o.mailboxes.exceedsKeyBytes(a, h):
		// One busy key must not take the queue capacity of all others.
		return overloaded("the messages that wait for %s exceed %d bytes", s.id, limits.QueuedBytes/reserveFraction)
	case a.isMailboxFull(h, mailbox):
		refusal := overloaded("%s has %d messages waiting", s.id, len(a.mailbox))
		if h.IdempotencyKey == "" || len(a.mailbox) >= 2*mailbox {
			return refusal
		}
		h.refusal = refusal.Text // it may be a repeat, which only the runner can tell
	}
	maxMessages, maxBytes := o.mailboxes.limitsFor(a, h)
	if !o.mailboxes.reserve(h, maxMessages, maxBytes) {
		return o.mailboxes.full()
	}
	return protocol.Result{}
}

// countBusy estimates the activations that have work. It does not count messages, because one long
// mailbox must not make the shard refuse the calls of other keys.
func (o *owner) countBusy() int {
	starting := min(o.mailboxes.queued(), len(o.proposer.byOp)) // each has a message and a request
	return starting + len(o.running) + o.rounds
}

// runInternal sends an activation an internal message for which no caller waits, such as a wake-up. It
// runs the message at once if it can.
func (o *owner) runInternal(a *activation, method string) {
	o.mailboxes.addInternal(a, method)
	o.pump(a)
}

// pump drives an activation forward. It executes the next message if none is running, and starts a
// round for the executed messages if none is in flight.
func (o *owner) pump(a *activation) {
	switch {
	case a.state == active:
		o.pumpActive(a)
	case a.state == reading:
		o.pumpQueries(a)
	case a.state == fetching && a.slot.isReady():
		o.open(a)
	default:
		// The latest state is not known until a quorum has answered.
	}
	if a.slot.act == a { // it has not ended
		o.setInFlight(a, a.inFlightBytes())
	}
}

func (o *owner) pumpActive(a *activation) {
	// An actor has one turn at a time. A full batch waits for its round, which bounds a commit.
	for a.executing == nil && a.ending == "" && a.nextMessage() < len(a.mailbox) && !a.batch.isFull(&o.env.cfg.Sizes) {
		h := o.mailboxes.take(a)
		if h == nil { // its deadline has passed, and take has answered it
			continue
		}
		if h.Method == protocol.StampMethod {
			// The stamp is known without the runner, but like any read it needs a quorum.
			a.batch.add(pendingAnswer{held: h, result: protocol.Result{Stamp: a.stamp}})
			continue
		}
		if h.Method == protocol.TouchMethod {
			// Commit all pages under a new stamp, which every replica can take whatever it has.
			a.full = true
			a.advance()
			if !protocol.IsActive(a.pages) {
				// The runner has no background work to resume, so rewriting the state is all.
				a.batch.add(pendingAnswer{held: h})
				continue
			}
		}
		o.execute(a, h)
	}
	if len(a.mailbox) == 0 {
		a.mailbox = a.first[:0] // the next message needs no allocation
	}
	o.flush(a)
	o.settle(a)
}

func (o *owner) execute(a *activation, h *queuedMessage) {
	o.beforeRun(a, h)
	a.executing = h
	h.isContinued = false
	o.running[a.id] = a
	a.execSeq++
	e := &protocol.Execute{
		Activation: a.id, Seq: a.execSeq, First: !a.loaded, IsReadOnly: a.isReadOnly(), Request: *h.Request,
		State: a.pages, Stamp: a.stamp, Next: a.next(),
		Tried: h.age(a.opened, o.env.now), Since: a.since, Now: o.env.now, Wall: o.env.wallTime(), Deadline: h.until,
		Version: o.cluster.placement.Version, Delivery: &o.cluster.placement.Delivery, Cluster: o.cluster.placement.Cluster,
		Size: a.size, MaxStateBytes: o.env.cfg.Limits.State, MaxNameBytes: o.env.cfg.Limits.Name,
		Refusal: h.refusal, FullReplica: o.cluster.neededFullReplica(a.slot, o.env.cfg.Self),
	}
	if o.env.configOf(a.slot.id.Type).Large {
		e.MaxStateBytes = protocol.MaxStateBytes
	}
	a.execute = e
	o.env.emit(e)
	a.loaded = a.loaded || !protocol.MethodOf(h.Method).BypassesActor
	if protocol.MethodOf(h.Method).DelaysEviction {
		a.fetched = o.env.now
	}
}

// executed processes a handler's outcome. The answer is added to the next batch, or sent
// immediately if it is a local read under a valid read lease.
func (o *owner) executed(in *protocol.Executed) {
	a := o.renewedIn(o.running, in.Activation)
	if a == nil || a.execSeq != in.Seq {
		// The activation has ended while the handler ran, and has answered the message then.
		return
	}
	h, e := a.executing, a.execute
	a.executing = nil
	a.execute = nil
	// An actor with timers must not be evicted. A method that bypasses the actor does not know its timers.
	if !protocol.MethodOf(h.Method).BypassesActor {
		a.pinned = in.Pinned
	}
	delete(o.running, a.id)
	if !in.IsPostponed && !in.Again { // otherwise the message runs later, and counts then
		o.meter.add(&a.slot.id, in.Took, o.env.now)
	}
	if o.env.now >= h.until && h.hasWaitedLong(e.Now) {
		// This handler had too little time left after its wait. Shorten the mailbox, or all later
		// handlers would miss their deadlines too.
		why := overloaded("%s gets more messages than it can run before their deadlines; back off", a.slot.id)
		o.mailboxes.refuseLate(a, why)
	}
	if e.IsReadOnly {
		o.queried(a, h, in)
		return
	}
	if in.IsPostponed {
		// The message has not run. It waits in the mailbox for something that the runner is fetching.
		o.postpone(a, h)
		return
	}
	if in.AppCode == protocol.AppRetry {
		// The runner prepares for the retry, for example by saving a pre-image. A new activation would
		// begin that again, and the call might never run.
		a.fetched = o.env.now
	}
	if !a.batch.writes { // a later write must not replace the time of an earlier one
		a.batch.wallOffset = protocol.Time(e.Wall) - e.Now
	}
	r := resultOf(in)
	waits := in.Waits
	isRecorded := !in.Stamp.IsZero() // the runner has found the request in the dedup table, or its outcome
	var writes, again bool
	if size, refusal := e.CheckChanges(in.Changes); refusal.Code != protocol.CodeOK {
		// The changes exceed a limit and are dropped. What the handler did to other actors
		// remains.
		r = refusal
		r.HasSideEffects = in.HasSideEffects
		waits = false    // nothing was stored, so there is nothing to wait for
		a.loaded = false // the runner's state includes the refused changes
	} else if len(in.Changes) > 0 {
		if h.IdempotencyKey != "" && slices.ContainsFunc(in.Changes, isOutcome) {
			isRecorded = true
			o.creations++ // the outcome will expire like a key, so it raises the rate limit of expiry
		}
		a.hasDeleted = size.State == 0 && (a.hasDeleted || a.size.State > 0)
		a.size = size
		o.watchIdleOnce(a) // a key without a state has an idle timeout, even if its type has none
		// A message that changed only the @active marker is safe to execute again.
		writes = slices.ContainsFunc(in.Changes, func(ch protocol.Change) bool { return ch.Name != protocol.ActivePage })
		if slices.ContainsFunc(in.Changes, func(ch protocol.Change) bool { return protocol.IsDedupPage(ch.Name) }) {
			a.since = e.Now // the dedup table has a new request
			isRecorded = true
		}
		a.advance()
		a.change(in.Changes)
		// Another write follows at once, and can share the round of this one.
		if in.Lingers && a.batch.empty() { // the answers to earlier messages must not wait
			o.linger(a, h.until)
		}
		o.mailboxes.resume(a) // long polls must see the new state
		again = in.Again
	}
	if h.IsRepeat && !isRecorded && !o.isQuery(h) {
		// Without a record, the first attempt may still take effect, so a failure is not definite.
		r = unrecordedResult(r)
	}
	// A duplicate request gets the stamp of its original write, any other that of the state.
	r.Stamp = in.Stamp
	if r.Stamp.IsZero() {
		r.Stamp = a.stamp
	}
	switch {
	case again:
		// The runner has asked to run the message once more, on top of these changes.
		o.mailboxes.putBack(a, h)
	case h.ReadLocal && len(in.Changes) == 0 && o.readLeases.covers(a):
		// The caller accepts a stale state, and the read lease bounds how stale it is.
		o.callers.answer(h, r)
	case protocol.MethodOf(h.Method).IsHint && !a.full:
		// Its answer says nothing about the state. A new activation still needs its write-back.
		o.callers.answer(h, protocol.Result{})
	case waits && h.hasWaited && a.batch.empty() && len(in.Changes) == 0:
		// A quorum has confirmed "nothing new" since the long poll arrived, so that stays a valid
		// answer. Only a different answer needs a round of its own. If a round follows anyway, the
		// poll joins it, so that it runs at most once for each commit.
		o.mailboxes.wait(a, &pendingAnswer{held: h, result: r})
	default:
		// Even a read or an error waits for a quorum. It may reflect writes that are not committed
		// yet, or miss those of a newer owner.
		a.batch.add(pendingAnswer{held: h, result: r, writes: writes, waits: waits})
		if a.hasSlowRound() { // deadlines are not watched while a handler runs
			o.mailboxes.watchDeadline(a, h.until)
		}
	}
	// An ending activation would never run the message that was put back, so it must redirect it.
	mustRedirect := again && a.ending != ""
	if in.Stop || mustRedirect {
		o.windDown(a, cmp.Or(in.Reason, "idle"))
		return
	}
	o.pump(a)
}

func isOutcome(ch protocol.Change) bool { return protocol.IsOutcomePage(ch.Name) }

// postpone returns a message that has not run to the mailbox; see Executed.IsPostponed. There its
// deadline, the limits and the end of the activation apply to it as before.
func (o *owner) postpone(a *activation, h *queuedMessage) {
	o.mailboxes.requeue(a, h)
	if a.ending != "" {
		o.windDown(a, a.ending) // redirects it
		return
	}
	h.isPostponed = !h.isContinued // the runner may have been faster than its own Executed
	o.mailboxes.watchDeadline(a, h.until)
	o.pump(a)
}

// continuePostponed handles protocol.ContinueMethod.
func (o *owner) continuePostponed(request *queuedMessage) {
	k, idempotencyKey := request.Key, request.IdempotencyKey // the answer frees the request
	o.callers.answer(request, protocol.Result{})
	a := o.activationOf(k)
	o.renew(a)
	if a == nil || o.activationOf(k) != a || !a.hasMessages() {
		return
	}
	matches := func(h *queuedMessage) bool { return idempotencyKey == "" || h.IdempotencyKey == idempotencyKey }
	if h := a.executing; h != nil && matches(h) {
		h.isContinued = true
	}
	for _, h := range a.mailbox {
		h.isPostponed = h.isPostponed && !matches(h)
	}
	o.pump(a)
}

// resultOf returns the answer to a message that a handler has run, without its stamp.
func resultOf(in *protocol.Executed) protocol.Result {
	r := protocol.Result{Body: in.Body, HasSideEffects: in.HasSideEffects}
	if in.AppCode != 0 {
		r.Code = protocol.CodeApp
		r.AppCode = in.AppCode
		r.Text = in.Text
	}
	return r
}

// unrecordedResult returns the answer to a repeated request whose result r the key has not
// recorded. Another attempt may have taken effect or may still arrive, so a failure is not definite.
func unrecordedResult(r protocol.Result) protocol.Result {
	isUnknown := r.AppCode == protocol.AppUnknown || r.AppCode == protocol.AppTooOld
	// A refusal stays as it is. The caller retries it, or turns it into an unknown outcome.
	isRefusal := r.Code == protocol.CodeOverloaded || protocol.IsRefusal(r.AppCode)
	if r.Code == protocol.CodeOK || isUnknown || isRefusal {
		return r
	}
	return protocol.Result{Code: protocol.CodeApp, AppCode: protocol.AppUnknown, HasSideEffects: true,
		Text: "an earlier attempt may take effect, and its repeat has failed: " + r.Text}
}

// expireHeld answers the activation's messages whose deadline has passed. They may be unexecuted,
// reads that await confirmation, or writes that may still be committed.
func (o *owner) expireHeld(a *activation) {
	if a.watched == 0 || a.watched > o.env.now {
		return // the timer is stale
	}
	a.watched = 0
	o.mailboxes.expireMailbox(a)
	o.mailboxes.expireWaiting(a)
	if a.round != nil {
		o.mailboxes.expireSent(a, &a.round.batch)
		o.mailboxes.expireSent(a, &a.batch)
	}
	if len(a.mailbox) == 0 && !a.mayRun() && a.ending == "" {
		// Nobody waits for the activation any more. Without a quorum it would prepare forever.
		o.end(a, "idle")
		return
	}
	o.mailboxes.watchDeadlines(a)
}
