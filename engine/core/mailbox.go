package core

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"
)

// Method names that are reserved for the engine.
const (
	// TouchMethod makes the owner rewrite the whole state under a new epoch. The runner sees the
	// message only if the key has an ActivePage, and then resumes the actor's background work.
	TouchMethod = "@touch"
	// IdleMethod asks the runner whether an idle activation whose key has an ActivePage may end.
	// The runner agrees by setting Executed.Stop.
	IdleMethod = "@idle"
	// WatchMethod asks the runner what has changed since a stamp. Callers send it.
	WatchMethod = "@watch"
	// StampMethod is a read that is answered without the runner. The answer carries the stamp of
	// the current state, confirmed by a quorum of the replicas.
	StampMethod = "@stamp"
	// OutboxMethod asks the runner for the key's changes that a feed has not received yet. With an
	// empty body, it asks the runner to notify the feeds that such changes exist. The runner does
	// not load the actor's state for it.
	OutboxMethod = "@news"
	// WorkMethod asks a feed which keys have pending changes for it. It waits until there are
	// some.
	WorkMethod = "@work"
	// DoneMethod delivers changes to a feed.
	DoneMethod = "@done"
)

// held is a message that has arrived at the owner of its key and has not been answered yet.
type held struct {
	*Request
	origin string        // the member that sent it
	id     uint64        // its ID at origin; 0: nobody waits for an answer
	tried  time.Duration // as in Execute, on arrival
	came   Time
	until  Time // deadline for answering, executed or not; just before the caller's deadline
}

// age returns the value for Execute.Tried: how long ago the request was first made, or 0 for a
// first attempt. A first attempt also gets an age if it waited longer than freshWaiting before the
// activation became active at time opened, because the caller may have retried it elsewhere
// meanwhile. Waiting after opened is harmless, because a later commit elsewhere fences this
// activation.
func (h *held) age(opened, now Time) time.Duration {
	waited := time.Duration(now - h.came)
	if h.tried <= 0 && (h.IdempotencyKey == "" || min(waited, time.Duration(opened-h.came)) <= freshWaiting) {
		return 0
	}
	return longer(h.tried, waited)
}

// enqueue puts a message into the mailbox of its key, which this member owns. It starts an
// activation if none runs.
func (o *owner) enqueue(s *slot, h *held) {
	o.renew(s.act)
	maxMessages, maxBytes := o.limitsFor(s.act)
	switch {
	case o.env.now >= h.until:
		o.callers.answer(h, Result{Code: CodeUnavailable, Text: "the deadline passed before the message was run"})
		return
	case s.act != nil && s.act.ending != "":
		o.callers.answer(h, Result{Code: CodeRedirect, Owner: o.cluster.place(s).owner, Text: "the activation is ending"})
		return
	case s.act != nil && s.act.crowded(h, cmp.Or(o.env.configOf(s.id.Type).Mailbox, o.env.cfg.Limits.Mailbox)):
		o.callers.answer(h, Result{Code: CodeOverloaded, Text: fmt.Sprintf("%s has %d messages waiting", s.id, len(s.act.mailbox))})
		return
	case s.act == nil && h.origin != o.env.cfg.Self && !o.remoteStartLimiter.mayStart(h.origin, o.env.now, o.env.each(o.env.cfg.Limits.Starts)): // the sender retries
		o.callers.answer(h, Result{Code: CodeRedirect, Text: fmt.Sprintf("messages of member %s started %d activations in this shard of the keys in this second", h.origin, o.env.each(o.env.cfg.Limits.Starts))})
		return
	case s.act != nil && o.exceedsKeyBytes(s.act, h):
		o.callers.answer(h, Result{Code: CodeOverloaded, Text: fmt.Sprintf("the messages that wait for %s have more than %d bytes", s.id, o.env.cfg.Limits.HeldBytes/reserveFraction)})
		return
	case !o.env.total.take(h.size(), maxMessages, maxBytes):
		o.callers.answer(h, Result{Code: CodeOverloaded, Text: fmt.Sprintf("member %s holds %d messages", o.env.cfg.Self, o.env.total.messages.Load())})
		return
	}
	if s.act == nil {
		o.activate(s)
	}
	a := s.act
	o.begin(a)
	a.mailbox = append(a.mailbox, h)
	a.used = o.env.now
	o.hot.add(&s.id, o.env.now)
	o.held++
	o.heldBytes += h.size()
	if h.Method == WatchMethod {
		o.noteWatcher(s.id)
	}
	until := h.until // read now: pump may answer the message, after which h may be reused
	if a.state == active {
		o.pump(a)
	}
	if len(a.mailbox) > 0 || a.round != nil && a.round.slow {
		o.watchDeadline(a, until)
	}
}

// reserveFraction is the divisor for two limits on queued messages. One key may use at most
// 1/reserveFraction of the byte budget. The same fraction of the total capacity is reserved for
// keys that are not busy, so that slow keys cannot starve the others.
const reserveFraction = 4

// limitsFor returns the member-wide limits on queued messages that apply to a new message for a,
// which may be nil. A busy activation may not use the reserved capacity.
func (o *owner) limitsFor(a *activation) (messages, bytes int) {
	messages, bytes = o.env.cfg.Limits.Held, o.env.cfg.Limits.HeldBytes
	if a == nil || a.executing == nil && len(a.mailbox) == 0 {
		return messages, bytes
	}
	return messages - messages/reserveFraction, bytes - bytes/reserveFraction
}

// exceedsKeyBytes reports whether adding h would take the mailbox above one key's fraction of
// Limits.HeldBytes. An empty mailbox always accepts a message.
func (o *owner) exceedsKeyBytes(a *activation, h *held) bool {
	freeBytes := o.env.cfg.Limits.HeldBytes/reserveFraction - h.size()
	if len(a.mailbox) == 0 || h.size() == 0 || o.env.total.bytes.Load() <= int64(freeBytes) {
		return false
	}
	for _, x := range a.mailbox {
		freeBytes -= x.size()
	}
	return freeBytes < 0
}

// crowded reports whether the mailbox is full for h, that is, whether it already holds maximum
// messages. Earlier attempts of the same request, watch requests and the engine's own messages are
// not counted.
//
// The one message that collects changes for a feed (WorkMethod or DoneMethod) is always admitted.
// Keys keep announcing their changes until they are collected, so the announcements could
// otherwise lock it out forever.
func (a *activation) crowded(h *held, maximum int) bool {
	n := len(a.mailbox)
	if n < maximum || h.Key.Type == FeedType && (h.Method == WorkMethod || h.Method == DoneMethod) {
		return false
	}
	for _, x := range a.mailbox {
		if x.Method == TouchMethod || x.Method == expireMethod || x.Method == IdleMethod || x.Method == WatchMethod || x.Method == OutboxMethod || h.IdempotencyKey != "" && x.IdempotencyKey == h.IdempotencyKey {
			n--
		}
	}
	return n >= maximum
}

// watchDeadline ensures that expireHeld runs for the activation no later than at. One timer serves
// all of its messages. Timers cannot be cancelled, so none is set more than watchEvery ahead.
func (o *owner) watchDeadline(a *activation, at Time) {
	if at = min(at, o.env.now+watchEvery); a.work != &o.nothing && (a.watched == 0 || at < a.watched) {
		a.watched = max(at, 1)
		o.env.timers.set(at, timer{kind: timerHeld, id: a.id})
	}
}

// watchDeadlines sets a timer for the earliest deadline of the activation's messages.
func (o *owner) watchDeadlines(a *activation) {
	first := Time(math.MaxInt64)
	for _, h := range a.mailbox {
		first = min(first, h.until)
	}
	for _, h := range a.waiting {
		first = min(first, h.waitEnd())
	}
	if a.round != nil && a.round.slow {
		for _, x := range slices.Concat(a.round.batch.answers, a.batch.answers) {
			if x.held.id != 0 {
				first = min(first, x.held.until)
			}
		}
	}
	if first != math.MaxInt64 {
		o.watchDeadline(a, first)
	}
}

// unhold removes h from the counts of queued messages and bytes.
func (o *owner) unhold(h *held) {
	o.held--
	o.heldBytes -= h.size()
	o.env.total.add(-1, -h.size())
}

// pump runs the next message if none is running, and sends the executed batch if no round is in
// flight.
func (o *owner) pump(a *activation) {
	if a.state != active {
		return
	}
	for a.executing == nil && a.ending == "" && len(a.mailbox) > 0 && a.mayRun(o.env) {
		h := a.mailbox[0]
		a.mailbox[0] = nil
		a.mailbox = a.mailbox[1:]
		o.unhold(h)
		if o.env.now >= h.until {
			o.callers.answer(h, Result{Code: CodeUnavailable, Text: "the deadline passed before the message was run"})
			continue
		}
		if h.Method == StampMethod {
			a.batch.add(pendingAnswer{held: h, result: Result{Stamp: a.stamp}})
			continue
		}
		if h.Method == expireMethod {
			o.expireHistory(a, h)
			continue
		}
		if h.Method == TouchMethod {
			o.expireDedupPages(a)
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

// expireDedupPages removes the dedup table of a deleted key once its entries are too old to be
// retried. It does nothing if the runner has loaded the pages, because the runner caches a view of
// them.
func (o *owner) expireDedupPages(a *activation) {
	if a.size == 0 && a.pages.Len() > 0 && !isDue(a.pages) && !a.loaded && o.env.now >= a.since.Add(o.env.cfg.PurgeAfter) {
		a.pages = Pages{}
		a.since = o.env.now
	}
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
		Feeds: o.cluster.feeds(a.slot.id),
		size:  a.size, maxStateBytes: o.env.cfg.Limits.State, maxNameBytes: o.env.cfg.Limits.Name,
	}
	a.execute = e
	o.env.emit(e)
	a.loaded = a.loaded || h.Method != OutboxMethod
}

// executed processes a handler's outcome. The answer is added to the next batch, or sent
// immediately if it is a local read under a valid read lease.
func (o *owner) executed(in *Executed) {
	a := o.renewedIn(o.running, in.Activation)
	if a == nil || a.execSeq != in.Seq {
		return
	}
	h, e := a.executing, a.execute
	a.executing, a.execute = nil, nil
	delete(o.running, a.id)
	r, writes := Result{Body: in.Body, Left: in.Left}, false
	if in.AppCode != 0 {
		r.Code, r.AppCode, r.Text = CodeApp, in.AppCode, in.Text
	}
	if size, why := e.checkChanges(in.Changes); why != "" {
		r = Result{Code: CodeRejected, Text: why, Left: in.Left}
		a.loaded = false // the runner's state includes the refused changes
	} else if len(in.Changes) > 0 {
		a.size = size
		// A message that changed only history pages is safe to execute again.
		writes = slices.ContainsFunc(in.Changes, func(ch Change) bool { return !strings.HasPrefix(ch.Name, HistoryPrefix) })
		if slices.ContainsFunc(in.Changes, func(ch Change) bool { return RemembersRequests(ch.Name) }) {
			a.since = e.Now
		}
		a.advance()
		o.change(a, in.Changes, o.env.configOf(a.slot.id.Type).Active && !in.Stop)
		o.resume(a)
	}
	if r.Stamp = in.Stamp; r.Stamp.IsZero() {
		r.Stamp = a.stamp
	}
	if h.ReadLocal && len(in.Changes) == 0 && a.round == nil && a.batch.empty() && !a.full && a.sure > o.readLeases.since() {
		o.grantLease(a)
		o.callers.answer(h, r)
	} else {
		a.batch.add(pendingAnswer{held: h, result: r, writes: writes, waits: in.Waits})
		if a.round != nil && a.round.slow { // deadlines are not watched while a handler runs
			o.watchDeadline(a, h.until)
		}
	}
	if in.Stop {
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
	o.expireMailbox(a)
	o.expireWaiting(a)
	if a.round != nil {
		o.expireSent(a, &a.round.batch)
		o.expireSent(a, &a.batch)
	}
	if len(a.mailbox) == 0 && a.state != active && a.ending == "" {
		o.end(a, "idle")
		return
	}
	o.watchDeadlines(a)
}

// expireMailbox fails the unexecuted messages whose deadline has passed.
func (o *owner) expireMailbox(a *activation) {
	keep, why := a.mailbox[:0], ""
	for _, h := range a.mailbox {
		if h.until > o.env.now {
			keep = append(keep, h)
			continue
		}
		if why == "" {
			why = o.why(a)
		}
		o.unhold(h)
		o.callers.answer(h, Result{Code: CodeUnavailable, Text: why})
	}
	clear(a.mailbox[len(keep):])
	a.mailbox = keep
}

// expireSent fails the messages in b whose deadline has passed while they waited for the replicas.
// They stay in the batch, but are not answered again. A message without writes or side effects
// gets CodeUnavailable, as if it had not run. The others get CodeUnknownOutcome.
func (o *owner) expireSent(a *activation, b *batch) {
	for i := range b.answers {
		if x := &b.answers[i]; x.held.id != 0 && x.held.until <= o.env.now {
			code := CodeUnavailable
			if x.writes || x.result.Left {
				code = CodeUnknownOutcome
			}
			o.callers.answer(x.held, Result{Code: code, Text: o.why(a), Left: x.result.Left})
			x.held.id = 0
		}
	}
}

// why describes, for error messages, what an activation is waiting for: its handler or its
// replicas. In the second case it names the step, the quorum needed, and the members that have not
// agreed.
func (o *owner) why(a *activation) string {
	if a.executing != nil {
		return fmt.Sprintf("%s is running %s", a.slot.id, a.executing.Method)
	}
	p := o.cluster.place(a.slot)
	var miss []string
	for _, id := range union(p.s, p.sn) {
		if x := a.answer(id); x == nil {
			miss = append(miss, id+" (no answer)")
		} else if x.code != CodeOK {
			miss = append(miss, id+" ("+x.code.String()+")")
		}
	}
	need := o.quorumOf(a)
	joint := ""
	if o.cluster.placement.Stage == Switch {
		joint = fmt.Sprintf(" and %d of %v", need(len(p.sn)), p.sn)
	}
	return fmt.Sprintf("key %s is %s: %s, needs %d of %v%s, missing %s", a.slot.id, a.state, o.cluster.placement.where(),
		need(len(p.s)), p.s, joint, strings.Join(miss, ", "))
}
