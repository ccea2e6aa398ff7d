package core

import (
	"cmp"
	"fmt"
	"time"

	"chainmail/engine/protocol"
)

// relay tracks an Ask that this member has forwarded, because the sender cannot reach the key's
// owner. A message is forwarded at most once. The owner's answer goes back to the sender, even if
// it is a redirect.
type relay struct {
	attempt
	to       string        // the owner
	inc      uint64        // its incarnation
	op       uint64        // ID of the forwarded Ask, which the owner's answer repeats
	until    protocol.Time // the sender's deadline
	listNode listNode[relay]
}

// attempt identifies an Ask.
type attempt struct {
	origin string // the sender
	id     uint64 // the sender's Ask.ID
}

// relays tracks the forwarded messages that await an answer. After a member is lost they are
// scanned incrementally, because there may be as many as Limits.Queued.
type relays struct {
	open      map[uint64]*relay // by op
	byAttempt map[attempt]*relay
	permits   *semaphore // member-wide semaphore; each open relay holds one permit
	order     linkedList[relay]
	lost      map[string]uint64 // by lost member, the last op issued before its connection was lost
}

func newRelays(e *env) relays {
	return relays{open: map[uint64]*relay{}, byAttempt: map[attempt]*relay{}, permits: &e.total.relays}
}

func (r *relays) add(x *relay) {
	r.open[x.op] = x
	r.byAttempt[x.attempt] = x
	r.order.add(&x.listNode, x)
}

// remove stops tracking the forwarded call op, and returns it. It returns nil if there is none.
func (r *relays) remove(op uint64) *relay {
	x := r.open[op]
	if x != nil {
		delete(r.open, op)
		delete(r.byAttempt, x.attempt)
		r.order.remove(&x.listNode)
		r.permits.release(1)
	}
	return x
}

// forward forwards a call to the key's owner, on behalf of a member that cannot reach the owner.
func (r *router) forward(m *protocol.Message, b *protocol.Ask, owner string) {
	x := *b
	x.Pass = false // at most one hop, so that members with different views cannot form a loop
	x.Again = 0    // the owner would take it for an ID of this member
	x.Delayed(time.Duration(r.env.now - cmp.Or(m.ArrivedAt, r.env.now)))
	if b.ID != 0 { // otherwise nobody waits for an answer
		if !r.relays.permits.tryAcquire(r.env.cfg.Limits.Queued) {
			why := fmt.Sprintf("member %s is already relaying %d messages", r.env.cfg.Self, r.env.cfg.Limits.Queued)
			r.cluster.refuse(m.From, b.ID, protocol.CodeOverloaded, why)
			return
		}
		x.ID = r.env.nextOp()
		to, _ := r.cluster.placement.Member(owner)
		r.relays.add(&relay{attempt: attempt{m.From, b.ID}, to: owner, inc: to.Incarnation, op: x.ID, until: b.Deadline})
		r.env.timers.set(min(b.Deadline, r.env.now+maxTimerDelay), timer{kind: timerRelay, id: x.ID})
	}
	r.cluster.send(owner, &x)
}

// expireRelay stops waiting for the answer to a forwarded call once its deadline has passed.
// Before that, it sets the timer again.
func (r *router) expireRelay(op uint64) {
	if x := r.relays.open[op]; x != nil && x.until > r.env.now {
		r.env.timers.set(min(x.until, r.env.now+maxTimerDelay), timer{kind: timerRelay, id: op})
		return
	}
	r.relays.remove(op)
}

// relayed sends the result of the forwarded call op back to its original sender, and stops
// tracking the call.
func (r *router) relayed(op uint64, result protocol.Result) {
	x := r.relays.remove(op)
	r.cluster.send(x.origin, &protocol.Answer{ID: x.id, Result: result})
}

// relaysLost fails the messages that were forwarded to a member whose connection was lost. They
// get CodeUnknownOutcome, because the member may have run them.
func (r *router) relaysLost(member string) {
	if r.relays.lost == nil {
		r.relays.lost = map[string]uint64{}
	}
	r.relays.lost[member] = r.env.ops
	r.reviewRelays()
}

// reviewRelays starts a scan for forwarded messages that can no longer be answered. It is called
// when the placement or reachability has changed.
func (r *router) reviewRelays() {
	r.relays.order.begin()
	r.reviewSomeRelays()
}

// reviewSomeRelays fails the forwarded calls that can no longer be answered, because the
// connection to the owner is lost. It checks a bounded number at a time.
func (r *router) reviewSomeRelays() {
	for n := 0; n < r.env.memberWalkBudget(); n++ {
		x := r.relays.order.take()
		if x == nil {
			r.relays.lost = nil
			return
		}
		last, lost := r.relays.lost[x.to]
		sentBeforeLoss := lost && x.op <= last
		if sentBeforeLoss || r.cluster.unreachable(x.to, x.inc) {
			r.relayed(x.op, r.cluster.result(protocol.CodeUnknownOutcome, "the connection of "+r.env.cfg.Self+" to "+x.to+" was lost"))
		}
	}
}
