package core

import "fmt"

// relay is a caller's message that this member has passed on, because the sender cannot reach the
// owner of the key. A message is passed on only once. The owner's answer goes back to the sender,
// even if it is a redirect.
type relay struct {
	origin   string // the sender
	id       uint64 // number of the message at the sender
	to       string // the owner
	inc      uint64 // its incarnation
	op       uint64 // the number under which the owner answers
	until    Time   // the sender's deadline
	listNode listNode[relay]
}

// relays holds the messages that this member has passed on. After a member is lost they are looked
// at in parts, because there may be as many as Limits.Held.
type relays struct {
	open        map[uint64]*relay // by op
	hasCapacity *places           // each open relay has one place
	order       linkedList[relay]
	lost        map[string]uint64 // lost members, each with the last op that may have been lost with its connection
}

func (r *relays) add(x *relay) {
	r.open[x.op] = x
	r.order.add(&x.listNode, x)
}

// remove removes the relay with a number and returns it, or nil if there is none.
func (r *relays) remove(op uint64) *relay {
	x := r.open[op]
	if x != nil {
		delete(r.open, op)
		r.order.remove(&x.listNode)
		r.hasCapacity.leave(1)
	}
	return x
}

func (r *router) passOn(m *Message, b *Ask, owner string) {
	x := *b
	x.Pass = false
	if b.ID != 0 { // otherwise nobody waits for an answer
		if !r.relays.hasCapacity.take(r.cfg.Limits.Held) {
			r.send(m.From, &Answer{ID: b.ID, Result: r.result(CodeOverloaded, fmt.Sprintf("member %s passes %d messages on already", r.cfg.Self, r.cfg.Limits.Held))})
			return
		}
		x.ID = r.nextOp()
		to, _ := r.placement.Member(owner)
		r.relays.add(&relay{origin: m.From, id: b.ID, to: owner, inc: to.Incarnation, op: x.ID, until: b.Deadline})
		r.timers.set(min(b.Deadline, r.now+watchEvery), timer{kind: timerRelay, id: x.ID})
	}
	r.send(owner, &x)
}

// expireRelay forgets a relay whose sender has given up, or looks at it again later.
func (r *router) expireRelay(op uint64) {
	if x := r.relays.open[op]; x != nil && x.until > r.now {
		r.timers.set(min(x.until, r.now+watchEvery), timer{kind: timerRelay, id: op})
		return
	}
	r.relays.remove(op)
}

// relayed sends an answer back to the member whose message was passed on.
func (r *router) relayed(op uint64, result Result) {
	x := r.relays.remove(op)
	r.send(x.origin, &Answer{ID: x.id, Result: result})
}

// relaysLost answers the messages that were passed on to a lost member. Their outcome is unknown,
// because the member may have run them.
func (r *router) relaysLost(member string) {
	if r.relays.lost == nil {
		r.relays.lost = map[string]uint64{}
	}
	r.relays.lost[member] = r.ops
	r.reviewRelays()
}

// reviewRelays begins a walk over the messages that were passed on. It is called when the placement
// or the connections have changed.
func (r *router) reviewRelays() {
	r.relays.order.begin()
	r.reviewSomeRelays()
}

// reviewSomeRelays looks at the next relays of the walk.
func (r *router) reviewSomeRelays() {
	for n := 0; n < r.walkAlone(); n++ {
		x := r.relays.order.take()
		if x == nil {
			r.relays.lost = nil
			return
		}
		if last, lost := r.relays.lost[x.to]; lost && x.op <= last || r.unreachable(x.to, x.inc) {
			r.relayed(x.op, r.result(CodeUnknownOutcome, "the connection of "+r.cfg.Self+" to "+x.to+" was lost"))
		}
	}
}
