package core

import (
	"cmp"
	"fmt"
	"slices"
)

// expiredText is the error text for a message whose deadline has passed before it could run.
const expiredText = "the deadline passed before the message was run"

// enqueue puts a message into the mailbox of its key, which this member owns. It starts an
// activation if none runs.
func (o *owner) enqueue(h *held) {
	s := o.copies.cache.use(h.Key)
	o.renew(s.act)
	if r := o.admit(s, h); r.Code != CodeOK {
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
	o.hot.add(&s.id, o.env.now)
	until := h.until // read now: pump may answer the message, after which h may be reused
	if a.state == active {
		o.pump(a)
	}
	if len(a.mailbox) > 0 || a.round != nil && a.round.slow {
		o.mailboxes.watchDeadline(a, until)
	}
}

// admit decides whether a message may enter the mailbox of the slot's key, and reserves capacity
// for it. If the message cannot be queued, it returns the answer to it instead, whose code is not
// CodeOK.
func (o *owner) admit(s *slot, h *held) Result {
	a, limits := s.act, &o.env.cfg.Limits
	switch {
	case o.env.now >= h.until:
		return Result{Code: CodeUnavailable, Text: expiredText}
	case a == nil && !s.loaded && o.env.total.loads.Load() >= int64(limits.Queued+maxParked):
		// A Load outlives a message that expires, so the limits on messages do not bound the Loads.
		return overloaded("%s is not in memory, and the store of member %s is far behind with its reads", s.id, o.env.cfg.Self)
	case a == nil:
		starts := o.env.each(limits.Starts)
		if h.origin != o.env.cfg.Self && !o.remoteStartLimiter.mayStart(h.origin, o.env.now, starts) {
			const format = "messages of member %s started %d activations in this shard of the keys in this second"
			return Result{Code: CodeRedirect, Text: fmt.Sprintf(format, h.origin, starts)} // the sender retries
		}
	case a.ending != "":
		return Result{Code: CodeRedirect, Owner: o.cluster.place(s).owner, Text: "the activation is ending"}
	case a.crowded(h, cmp.Or(o.env.configOf(s.id.Type).Mailbox, limits.Mailbox)):
		return overloaded("%s has %d messages waiting", s.id, len(a.mailbox))
	case o.mailboxes.exceedsKeyBytes(a, h):
		return overloaded("the messages that wait for %s have more than %d bytes", s.id, limits.QueuedBytes/reserveFraction)
	}
	if maxMessages, maxBytes := o.mailboxes.limitsFor(a, h); !o.mailboxes.hold(h, maxMessages, maxBytes) {
		return o.mailboxes.full()
	}
	return Result{}
}

// tell sends an activation an internal message for which no caller waits, such as a wake-up. It
// runs the message at once if it can.
func (o *owner) tell(a *activation, method string) {
	o.mailboxes.addOwn(a, method)
	o.pump(a)
}

// pump drives an activation forward. It executes the next message if none is running, and starts a
// round for the executed messages if none is in flight.
func (o *owner) pump(a *activation) {
	if a.state != active {
		return
	}
	for a.executing == nil && a.ending == "" && len(a.mailbox) > 0 && !a.batch.isFull(&o.env.cfg.Sizes) {
		h := a.mailbox[0]
		a.mailbox[0] = nil
		a.mailbox = a.mailbox[1:]
		o.mailboxes.unhold(h)
		if o.env.now >= h.until {
			o.callers.answer(h, Result{Code: CodeUnavailable, Text: expiredText})
			continue
		}
		if h.Method == StampMethod {
			a.batch.add(pendingAnswer{held: h, result: Result{Stamp: a.stamp}})
			continue
		}
		if h.Method == TouchMethod {
			a.full = true
			a.advance()
			if !isActive(a.pages) {
				a.batch.add(pendingAnswer{held: h})
				continue
			}
		}
		o.execute(a, h)
	}
	if len(a.mailbox) == 0 {
		a.mailbox = a.first[:0]
	}
	o.flush(a)
	o.settle(a)
}

func (o *owner) execute(a *activation, h *held) {
	o.beforeRun(a, h)
	a.executing = h
	o.running[a.id] = a
	a.execSeq++
	e := &Execute{
		Activation: a.id, Seq: a.execSeq, First: !a.loaded, Request: *h.Request,
		State: a.pages, Stamp: a.stamp, Next: a.next(),
		Tried: h.age(a.opened, o.env.now), Since: a.since, Now: o.env.now, Deadline: h.until,
		Version: o.cluster.placement.Version, Delivery: &o.cluster.placement.Delivery,
		size: a.size, maxStateBytes: o.env.cfg.Limits.State, maxNameBytes: o.env.cfg.Limits.Name,
		fullReplica: o.cluster.neededFullReplica(a.slot, o.env.cfg.Self),
	}
	if o.env.configOf(a.slot.id.Type).Large {
		e.maxStateBytes = MaxStateBytes
	}
	a.execute = e
	o.env.emit(e)
	a.loaded = a.loaded || !MethodOf(h.Method).BypassesActor
	if MethodOf(h.Method).DelaysEviction {
		a.fetched = o.env.now
	}
}

// executed processes a handler's outcome. The answer is added to the next batch, or sent
// immediately if it is a local read under a valid read lease.
func (o *owner) executed(in *Executed) {
	a := o.renewedIn(o.running, in.Activation)
	if a == nil || a.execSeq != in.Seq {
		return
	}
	h, e := a.executing, a.execute
	if a.executing, a.execute = nil, nil; !MethodOf(h.Method).BypassesActor {
		a.pinned = in.Pinned
	}
	delete(o.running, a.id)
	r, writes, again, waits := Result{Body: in.Body, HasSideEffects: in.HasSideEffects}, false, false, in.Waits
	if in.AppCode != 0 {
		r.Code, r.AppCode, r.Text = CodeApp, in.AppCode, in.Text
	}
	if size, refusal := e.checkChanges(in.Changes); refusal.Code != CodeOK {
		r, r.HasSideEffects = refusal, in.HasSideEffects
		waits = false    // nothing was stored, so there is nothing to wait for
		a.loaded = false // the runner's state includes the refused changes
	} else if len(in.Changes) > 0 {
		a.size = size
		// A message that changed only the @active marker is safe to execute again.
		writes = slices.ContainsFunc(in.Changes, func(ch Change) bool { return ch.Name != ActivePage })
		if slices.ContainsFunc(in.Changes, func(ch Change) bool { return IsDedupPage(ch.Name) }) {
			a.since = e.Now
		}
		a.advance()
		a.change(in.Changes)
		o.mailboxes.resume(a)
		again = in.Again
	}
	if r.Stamp = in.Stamp; r.Stamp.IsZero() {
		r.Stamp = a.stamp
	}
	if again {
		o.mailboxes.putBack(a, h)
	} else if h.ReadLocal && len(in.Changes) == 0 && o.readLeases.covers(a) {
		o.callers.answer(h, r)
	} else {
		a.batch.add(pendingAnswer{held: h, result: r, writes: writes, waits: waits})
		if a.round != nil && a.round.slow { // deadlines are not watched while a handler runs
			o.mailboxes.watchDeadline(a, h.until)
		}
	}
	if in.Stop || again && a.ending != "" {
		o.windDown(a, cmp.Or(in.Reason, "idle"))
		return
	}
	o.pump(a)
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
	if len(a.mailbox) == 0 && a.state != active && a.ending == "" {
		o.end(a, "idle")
		return
	}
	o.mailboxes.watchDeadlines(a)
}
