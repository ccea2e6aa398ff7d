package core

import (
	"cmp"
	"fmt"
	"time"
)

// callers keeps the messages of callers at this member until they are answered.
type callers struct {
	*cluster
	calls map[uint64]*Call // by id
	asks  map[uint64]*Call // calls that another member has now, by the number of that attempt

	// order lists the calls in the order in which they came. They are reviewed in parts, because
	// tens of thousands may wait when a member is lost.
	order linkedList[Call]
	// lost maps each member whose connection was lost to the last attempt that may be lost with it.
	// doubted does the same for members whose answers may be lost.
	lost, doubted map[string]uint64
}

func newCallers(c *cluster) *callers {
	return &callers{cluster: c, calls: map[uint64]*Call{}, asks: map[uint64]*Call{}}
}

const (
	retryFirst    = 2 * ms
	maxRetryDelay = 50 * ms
	// answerMargin is how long before the caller's deadline a held message is refused, so that the
	// reason still arrives in time.
	answerMargin = 50 * ms
)

// progress is what becomes of a Call until it is answered. It is a part of the Call, because one
// object is cheaper than several.
type progress struct {
	token   hashed
	came    Time
	sentTo  string // the member that has it now; "" while it waits to be routed
	sentInc uint64
	ask     uint64 // number of this attempt at another member; 0: none has it
	asked   Time   // when another member was first asked
	again   uint64 // number of a second attempt at the same member, see answersLost; 0: there is none
	waiting bool
	// left reports that an earlier run, which ended without an answer, may have left an effect. See
	// Executed.Left.
	left     bool
	attempts int32
	why      string // reason of the last refusal
	listNode listNode[Call]
	gen      uint64 // generation of the placement by which it was last routed

	held  held // if this member owns the key; came is set as soon as the message waits here
	reply Reply
}

// watchEvery is the longest time for which a call's timer is set. A timer stays until then, even if
// the call is answered earlier.
const watchEvery = 10000 * ms

// watchStep is the distance between the instants at which calls are looked at long before their
// deadlines. Timers at few instants take less memory than timers at many.
const watchStep = 250 * ms

// watchCall sets a call's timer for its deadline, or for a check before that. Most calls are over
// long before their deadline.
func (c *callers) watchCall(p *Call) {
	at := min(p.Deadline, c.now+watchEvery)
	if at > c.now+2*watchStep {
		at -= at % watchStep
	}
	c.timers.set(at, timer{kind: timerCall, id: p.ID})
}

// recall makes this member ignore further answers to the last attempt. Otherwise a redirect that
// arrives twice would send the message out again while the owner has it.
func (c *callers) recall(p *Call) {
	if p.ask == 0 {
		return
	}
	delete(c.asks, p.ask)
	delete(c.asks, p.again)
	p.ask, p.again = 0, 0
}

// wait routes a message again after a short pause.
func (c *callers) wait(p *Call, why string) {
	c.recall(p)
	p.waiting, p.sentTo, p.why = true, "", why
	p.held.came = cmp.Or(p.held.came, c.now)
	d := min(retryFirst<<min(p.attempts, 10), maxRetryDelay)
	p.attempts++
	c.timers.set(c.now+d, timer{kind: timerRetry, id: p.ID})
}

// finish takes the owner's answer to a call. It follows a redirect.
func (c *callers) finish(p *Call, r Result) {
	if r.Code == CodeRedirect {
		p.left = p.left || r.Left
		// The member names another owner, so it has a newer placement. Ask for that placement, not
		// for the key again.
		if r.Owner != "" && r.Owner != p.sentTo {
			c.wantNewer(p.sentTo, r.Version)
		}
		c.wait(p, fmt.Sprintf("%s redirected to %q: %s", p.sentTo, r.Owner, r.Text))
		return
	}
	c.done(p, r)
}

// done answers a call. If an earlier run may have left an effect, a refusal now does not undo that:
// the outcome is unknown.
func (c *callers) done(p *Call, r Result) {
	if p.left {
		r.Left = true
		switch r.Code {
		case CodeUnavailable, CodeOverloaded, CodeRejected, CodeClosing:
			r.Code, r.Text = CodeUnknownOutcome, "the handler was run before, and its answer was lost: "+r.Text
		}
	}
	c.recall(p)
	delete(c.calls, p.ID)
	c.order.remove(&p.listNode)
	p.reply = Reply{ID: p.ID, Result: r}
	c.emit(&p.reply)
}

// answer sends a message's result back to where the message came from.
func (c *callers) answer(h *held, r Result) {
	r.Version = cmp.Or(r.Version, c.placement.Version)
	if h.id == 0 {
		return // a message of the engine itself: nobody waits for the answer
	}
	if h.origin == c.cfg.Self {
		if p := c.calls[h.id]; p != nil && p.sentTo == c.cfg.Self {
			c.finish(p, r)
		}
		return
	}
	c.send(h.origin, &Answer{ID: h.id, Result: r})
}

// expired answers a call whose time is up.
func (c *callers) expired(id uint64) {
	p := c.calls[id]
	if p == nil {
		return
	}
	if p.Deadline > c.now {
		c.watchCall(p)
		return
	}
	r := c.result(CodeUnavailable, p.why)
	if p.sentTo != "" {
		r = c.result(CodeUnknownOutcome, fmt.Sprintf("%s, the owner of %s, did not answer in time: %s", p.sentTo, p.Key, c.placement.where()))
	}
	c.done(p, r)
}

// tried returns how long ago the request was first made, or 0 if it is certainly sent for the first
// time.
func (p *Call) tried(now Time) time.Duration {
	if p.First == 0 {
		if waited := time.Duration(now - p.came); p.Afar && waited > freshWaiting {
			return waited
		}
		return 0
	}
	return min(time.Duration(max(now-p.First, 1)), MaxWait)
}

// margin returns when the owner should answer: a little before the caller's deadline.
func margin(now, deadline Time) Time { return deadline - min((deadline-now)/8, answerMargin) }
