package core

import (
	"cmp"
	"fmt"
	"time"

	"chainmail/engine/protocol"
)

// callers tracks the calls made at this member until they are answered.
type callers struct {
	env     *env
	cluster *cluster

	calls map[uint64]*Call // by id
	asks  map[uint64]*Call // calls sent to another member, by attempt ID

	// order lists the calls in order of arrival, so that they can be reviewed incrementally. Tens
	// of thousands may be pending when a member is lost.
	order linkedList[Call]

	redirected []*Call // see router.followRedirects
}

func newCallers(e *env, view *cluster) *callers {
	return &callers{env: e, cluster: view, calls: map[uint64]*Call{}, asks: map[uint64]*Call{}}
}

const (
	retryFirst    = 2 * ms
	maxRetryDelay = 50 * ms
	// maxPromptRetries is how often a call goes again without a pause to a member that denies owning its key.
	// A new revision reaches all members within about two round trips.
	maxPromptRetries = 2
	// answerMargin is how long before the caller's deadline the owner gives up on a queued
	// message, so that the error with the reason still reaches the caller in time.
	answerMargin = 50 * ms
)

// progress is the routing and retry state of a Call. It is embedded in the Call to save an
// allocation.
type progress struct {
	token   cachedToken
	arrived protocol.Time
	sentTo  string // the member it was sent to; "" while it waits to be routed
	sentInc uint64
	ask     uint64        // ID of the current attempt at another member; 0: none
	asked   protocol.Time // when it was first sent to another member
	waiting bool
	// hasSideEffects reports that an earlier execution, which ended without an answer, may have
	// had side effects. See Executed.HasSideEffects.
	hasSideEffects bool
	attempts       int32
	why            string // why the last attempt failed
	listNode       listNode[Call]
	gen            uint64 // value of cluster.gen when it was last routed

	held  queuedMessage // the mailbox entry if this member owns the key; held.arrived is set when the call first waits
	reply Reply
}

// maxTimerDelay is the furthest in the future that the timer for a call's deadline is set. Timers
// cannot be cancelled, so a timer uses memory until it fires, even if the call is answered
// earlier.
const maxTimerDelay = 10000 * ms

// timerGranularity is the unit to which the timers for distant call deadlines are rounded down.
// Timers take less memory if many of them share a firing time.
const timerGranularity = 250 * ms

// add registers a new call, and starts to watch its deadline.
func (c *callers) add(p *Call) {
	c.calls[p.ID] = p
	c.order.add(&p.listNode, p)
	p.Deadline = min(p.Deadline, c.env.now.Add(protocol.MaxWait))
	p.arrived = c.env.now
	c.watchCall(p)
}

// beginAttempt gives the call an ID for a new attempt at another member. Answers to earlier
// attempts are ignored from now on.
func (c *callers) beginAttempt(p *Call) {
	c.abandonAttempt(p)
	p.ask = c.env.nextOp()
	c.asks[p.ask] = p
}

// watchCall sets a timer for the call's deadline. If the deadline is distant, the timer fires
// earlier and is set again, which is rare: most calls finish long before their deadline.
func (c *callers) watchCall(p *Call) {
	at := min(p.Deadline, c.env.now+maxTimerDelay)
	if at > c.env.now+2*timerGranularity {
		at -= at % timerGranularity
	}
	c.env.timers.set(at, timer{kind: timerCall, id: p.ID})
}

// abandonAttempt abandons the call's current attempt, so that further answers to it are ignored.
// Otherwise a duplicated redirect would resend the message while the owner already has it.
func (c *callers) abandonAttempt(p *Call) {
	if p.ask == 0 {
		return
	}
	delete(c.asks, p.ask)
	p.ask = 0
}

// retryLater schedules the call to be routed again, with exponential backoff. If the call expires
// first, it fails with the given text.
func (c *callers) retryLater(p *Call, why string) {
	c.abandonAttempt(p)
	p.waiting = true
	p.sentTo = ""
	p.why = why
	p.held.arrived = cmp.Or(p.held.arrived, c.env.now)
	d := min(retryFirst<<min(p.attempts, 10), maxRetryDelay)
	p.attempts++
	c.env.timers.set(c.env.now+d, timer{kind: timerRetry, id: p.ID})
}

// finish handles the owner's answer to a call. It retries the call after a redirect, and completes
// it otherwise.
func (c *callers) finish(p *Call, r protocol.Result) {
	if r.Code == protocol.CodeRedirect {
		p.hasSideEffects = p.hasSideEffects || r.HasSideEffects
		// The member names another owner, so it has a newer placement. Ask for that placement, not
		// for the key again.
		if r.Owner != "" && r.Owner != p.sentTo {
			c.cluster.wantNewer(r.Version)
		}
		// The redirect often follows the placement that explains it, so no review will route the call. Or it
		// comes a moment before the other member has that placement. Neither repeats without a pause.
		mayCatchUp := p.sentTo != c.env.cfg.Self && r.Version <= c.cluster.placement.Version
		if p.gen != c.cluster.gen || mayCatchUp && p.attempts < maxPromptRetries {
			c.redirected = append(c.redirected, p)
		}
		c.retryLater(p, fmt.Sprintf("%s redirected to %q: %s", p.sentTo, r.Owner, r.Text))
		return
	}
	c.done(p, r)
}

// done completes a call and gives the result to its local caller. If an earlier execution may have
// had side effects, a result that means "not executed" becomes CodeUnknownOutcome.
func (c *callers) done(p *Call, r protocol.Result) {
	if p.hasSideEffects {
		// These codes would tell the caller that nothing has happened, which is known only of the
		// last attempt.
		r.HasSideEffects = true
		switch r.Code {
		case protocol.CodeUnavailable, protocol.CodeOverloaded, protocol.CodeRejected, protocol.CodeClosing:
			r.Code = protocol.CodeUnknownOutcome
			r.Text = "an earlier attempt may have run the handler: " + r.Text
		}
	}
	c.abandonAttempt(p)
	delete(c.calls, p.ID)
	c.order.remove(&p.listNode)
	p.reply = Reply{ID: p.ID, Result: r}
	c.env.emit(&p.reply)
}

// answer sends a message's result back to where the message came from.
func (c *callers) answer(h *queuedMessage, r protocol.Result) {
	r.Version = cmp.Or(r.Version, c.cluster.placement.Version)
	if h.id == 0 {
		return // a message of the engine itself: nobody waits for the answer
	}
	if h.origin == c.env.cfg.Self {
		// The call may have expired, or may have been routed elsewhere since.
		if p := c.calls[h.id]; p != nil && p.sentTo == c.env.cfg.Self {
			c.finish(p, r)
		}
		return
	}
	c.cluster.send(h.origin, &protocol.Answer{ID: h.id, Result: r})
}

// expired handles a call's timer. It fails the call if the deadline has passed, and otherwise sets
// the timer again.
func (c *callers) expired(id uint64) {
	p := c.calls[id]
	if p == nil {
		return // it has been answered
	}
	if p.Deadline > c.env.now {
		c.watchCall(p)
		return
	}
	r := c.cluster.result(protocol.CodeUnavailable, p.why)
	if p.sentTo != "" {
		// The owner may have run the message, so the caller must not assume that it has failed.
		why := fmt.Sprintf("%s, the owner of %s, did not answer in time: %s", p.sentTo, p.Key, c.cluster.placement.where())
		r = c.cluster.result(protocol.CodeUnknownOutcome, why)
	}
	c.done(p, r)
}

// tried returns how long ago the request was first made, or 0 if this is certainly its first
// attempt.
func (p *Call) tried(now protocol.Time) time.Duration {
	if p.First == 0 {
		// A client may have retried at another member while its first attempt waited here.
		if waited := time.Duration(now - p.ReceivedAt); p.ReceivedAt != 0 && waited > protocol.MaxFreshWait {
			return waited
		}
		return 0
	}
	return min(time.Duration(max(now-p.First, 1)), protocol.MaxWait)
}

// answerDeadline returns the deadline for the owner's answer. It is a little before the caller's
// deadline, so that the answer arrives in time.
func answerDeadline(now, deadline protocol.Time) protocol.Time {
	return deadline - min((deadline-now)/8, answerMargin)
}
