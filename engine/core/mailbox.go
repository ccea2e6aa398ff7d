package core

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"
)

// Methods of the engine itself.
const (
	// TouchMethod makes the owner write its state under a new epoch. The runner sees the message
	// only if the key is marked active, and then starts the work that the mark stands for.
	TouchMethod = "@touch"
	// IdleMethod asks the runner whether a marked activation that has had no messages for a while
	// may end. Executed.Stop means yes.
	IdleMethod = "@idle"
	// WatchMethod asks the runner what has changed since a stamp. Callers send it.
	WatchMethod = "@watch"
	// StampMethod changes nothing and is answered without the runner. Its answer has the stamp of
	// the present state, which a quorum of the replicas has confirmed.
	StampMethod = "@stamp"
	// OutboxMethod asks the runner for changes that a feed lacks. Without a body, it asks the runner
	// to tell the feeds that there are some. The runner does not load the state for it.
	OutboxMethod = "@news"
	// WorkMethod asks a feed which keys it lacks changes of, and waits until there are some.
	WorkMethod = "@work"
	// DoneMethod brings changes to a feed.
	DoneMethod = "@done"
)

// held is a message at the owner of its key, from its arrival until it is answered.
type held struct {
	*Request
	origin string        // the member that sent it
	id     uint64        // its number there; 0: nobody waits for an answer
	tried  time.Duration // as in Execute, on arrival
	came   Time
	until  Time // it is answered by then, run or not, so that the caller still waits
}

// age returns how long ago a request was first made, or 0 for the first time. A request that is
// sent for the first time has an age only if it waited long before its activation was ready. Its
// caller may have repeated it elsewhere meanwhile. Waiting after that does no harm, because a later
// commit elsewhere fences this activation.
func (h *held) age(opened, now Time) time.Duration {
	waited := time.Duration(now - h.came)
	if h.tried <= 0 && (h.RequestID == "" || min(waited, time.Duration(opened-h.came)) <= freshWaiting) {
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
	case o.now >= h.until:
		o.callers.answer(h, Result{Code: CodeUnavailable, Text: "the deadline passed before the message was run"})
		return
	case s.act != nil && s.act.ending != "":
		o.callers.answer(h, Result{Code: CodeRedirect, Owner: o.place(s).owner, Text: "the activation is ending"})
		return
	case s.act != nil && s.act.crowded(h, cmp.Or(o.configOf(s.id.Type).Mailbox, o.cfg.Limits.Mailbox)):
		o.callers.answer(h, Result{Code: CodeOverloaded, Text: fmt.Sprintf("%s has %d messages waiting", s.id, len(s.act.mailbox))})
		return
	case s.act == nil && h.origin != o.cfg.Self && !o.remoteStartLimiter.mayStart(h.origin, o.now, o.each(o.cfg.Limits.Starts)): // its sender repeats it
		o.callers.answer(h, Result{Code: CodeRedirect, Text: fmt.Sprintf("messages of member %s started %d activations in this shard of the keys in this second", h.origin, o.each(o.cfg.Limits.Starts))})
		return
	case s.act != nil && o.exceedsKeyBytes(s.act, h):
		o.callers.answer(h, Result{Code: CodeOverloaded, Text: fmt.Sprintf("the messages that wait for %s have more than %d bytes", s.id, o.cfg.Limits.HeldBytes/reserveFraction)})
		return
	case !o.total.take(h.size(), maxMessages, maxBytes):
		o.callers.answer(h, Result{Code: CodeOverloaded, Text: fmt.Sprintf("member %s holds %d messages", o.cfg.Self, o.total.messages.Load())})
		return
	}
	if s.act == nil {
		o.activate(s)
	}
	a := s.act
	o.begin(a)
	a.mailbox = append(a.mailbox, h)
	a.used = o.now
	o.hot.add(&s.id, o.now)
	o.held++
	o.heldBytes += h.size()
	if h.Method == WatchMethod {
		o.noteWatcher(s.id)
	}
	until := h.until // pump may answer the message, and then its memory is used again
	if a.state == active {
		o.pump(a)
	}
	if len(a.mailbox) > 0 || a.round != nil && a.round.slow {
		o.watchDeadline(a, until)
	}
}

// reserveFraction divides the room for waiting messages. One key may take one part of the bytes. One
// part is reserved for keys that are not busy, so that slow keys cannot keep callers from the others.
const reserveFraction = 4

// limitsFor returns the limits for all waiting messages that apply to a new message for an
// activation, which may be nil.
func (o *owner) limitsFor(a *activation) (messages, bytes int) {
	messages, bytes = o.cfg.Limits.Held, o.cfg.Limits.HeldBytes
	if a == nil || a.executing == nil && len(a.mailbox) == 0 {
		return messages, bytes
	}
	return messages - messages/reserveFraction, bytes - bytes/reserveFraction
}

// exceedsKeyBytes reports whether a key would have more than its part of Limits.HeldBytes with
// another message. One message may always wait.
func (o *owner) exceedsKeyBytes(a *activation, h *held) bool {
	freeBytes := o.cfg.Limits.HeldBytes/reserveFraction - h.size()
	if len(a.mailbox) == 0 || h.size() == 0 || o.total.bytes.Load() <= int64(freeBytes) {
		return false
	}
	for _, x := range a.mailbox {
		freeBytes -= x.size()
	}
	return freeBytes < 0
}

// crowded reports whether a message finds most others in the mailbox. An earlier attempt of the same
// request does not count, nor do watchers and the engine's own messages.
//
// There is always room for the one message that collects the changes of a feed. Keys announce their
// changes again until that is done, so their messages could keep it out permanently.
func (a *activation) crowded(h *held, maximum int) bool {
	n := len(a.mailbox)
	if n < maximum || h.Key.Type == FeedType && (h.Method == WorkMethod || h.Method == DoneMethod) {
		return false
	}
	for _, x := range a.mailbox {
		if x.Method == TouchMethod || x.Method == expireMethod || x.Method == IdleMethod || x.Method == WatchMethod || x.Method == OutboxMethod || h.RequestID != "" && x.RequestID == h.RequestID {
			n--
		}
	}
	return n >= maximum
}

// watchDeadline makes expireHeld run for an activation at the given time or earlier. One timer serves
// all of its messages. A timer cannot be removed, so none is set far ahead.
func (o *owner) watchDeadline(a *activation, at Time) {
	if at = min(at, o.now+watchEvery); a.work != &o.nothing && (a.watched == 0 || at < a.watched) {
		a.watched = max(at, 1)
		o.timers.set(at, timer{kind: timerHeld, id: a.id})
	}
}

// watchDeadlines calls watchDeadline for the first deadline of the messages that an activation holds.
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

// unhold counts a message that no longer waits.
func (o *owner) unhold(h *held) {
	o.held--
	o.heldBytes -= h.size()
	o.total.add(-1, -h.size())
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
		if o.now >= h.until {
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

// expireDedupPages removes what a deleted key remembers of requests that are too old to be repeated.
// It does nothing once the runner has seen these pages, because the runner keeps a view of them.
func (o *owner) expireDedupPages(a *activation) {
	if a.size == 0 && a.pages.Len() > 0 && !isDue(a.pages) && !a.loaded && o.now >= a.since.Add(o.cfg.PurgeAfter) {
		a.pages = Pages{}
		a.since = o.now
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
		Tried: h.age(a.opened, o.now), Since: a.since, Now: o.now, Deadline: h.until,
		Feeds: o.feeds(a.slot.id),
		size:  a.size, maxStateBytes: o.cfg.Limits.State, maxNameBytes: o.cfg.Limits.Name,
	}
	a.execute = e
	o.emit(e)
	a.loaded = a.loaded || h.Method != OutboxMethod
}

// executed takes a handler's outcome. The answer joins the next batch, or leaves immediately if it
// is a local read that needs no confirmation.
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
		// A message that has changed only the pages for watchers may run again.
		writes = slices.ContainsFunc(in.Changes, func(ch Change) bool { return !strings.HasPrefix(ch.Name, HistoryPrefix) })
		if slices.ContainsFunc(in.Changes, func(ch Change) bool { return RemembersRequests(ch.Name) }) {
			a.since = e.Now
		}
		a.advance()
		o.change(a, in.Changes, o.configOf(a.slot.id.Type).Active && !in.Stop)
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

// expireHeld answers the messages of a slow activation whose time is up. Some have not run. Some
// have read a state that is not confirmed. Some have made a write that may still be committed.
func (o *owner) expireHeld(a *activation) {
	if a.watched == 0 || a.watched > o.now {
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

// expireMailbox answers the messages that have not run and whose time is up.
func (o *owner) expireMailbox(a *activation) {
	keep, why := a.mailbox[:0], ""
	for _, h := range a.mailbox {
		if h.until > o.now {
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

// expireSent answers the executed messages that wait for replicas and whose time is up. The batch
// stays, but has nobody to answer for them. If a message changed nothing here and left nothing
// elsewhere, it counts as not run.
func (o *owner) expireSent(a *activation, b *batch) {
	for i := range b.answers {
		if x := &b.answers[i]; x.held.id != 0 && x.held.until <= o.now {
			code := CodeUnavailable
			if x.writes || x.result.Left {
				code = CodeUnknownOutcome
			}
			o.callers.answer(x.held, Result{Code: code, Text: o.why(a), Left: x.result.Left})
			x.held.id = 0
		}
	}
}

// why returns what an activation waits for: its handler, or its replicas. For replicas it names the
// step, and the members that have not answered or do not count.
func (o *owner) why(a *activation) string {
	if a.executing != nil {
		return fmt.Sprintf("%s is running %s", a.slot.id, a.executing.Method)
	}
	p := o.place(a.slot)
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
	if o.placement.Stage == Switch {
		joint = fmt.Sprintf(" and %d of %v", need(len(p.sn)), p.sn)
	}
	return fmt.Sprintf("key %s is %s: %s, needs %d of %v%s, missing %s", a.slot.id, a.state, o.placement.where(),
		need(len(p.s)), p.s, joint, strings.Join(miss, ", "))
}
