package core

import "chainmail/engine/protocol"

// A queued call whose caller is gone frees its place. That is best effort: the call may be running
// already, or the Cancel may be lost. So the outcome stays unknown.

// callerGone is the answer to a withdrawn call. A caller that still waits sends it again.
var callerGone = protocol.Result{Code: protocol.CodeRedirect, Text: "the caller seemed to be gone"}

// abandon ends a local call for which nobody waits any more, and cancels its attempt.
func (r *router) abandon(id uint64) {
	p := r.callers.calls[id]
	if p == nil {
		return
	}
	if p.ask != 0 {
		r.cluster.send(p.sentTo, &protocol.Cancel{ID: p.ask, Key: p.Key})
	}
	r.callers.done(p, r.cluster.result(protocol.CodeUnknownOutcome, "the caller gave up"))
	r.owner.withdraw(p.Key, r.env.cfg.Self, id)
}

// cancel withdraws another member's call, here or at the owner to which it was forwarded.
func (r *router) cancel(from string, b *protocol.Cancel) {
	if x := r.relays.byAttempt[attempt{from, b.ID}]; x != nil {
		r.relays.remove(x.op)
		r.cluster.send(x.to, &protocol.Cancel{ID: x.op, Key: b.Key})
		return
	}
	r.owner.withdraw(b.Key, from, b.ID)
}

// withdraw removes a message from the mailbox of k. A long poll that already waits is left to
// maxChangeWait, because a key may have too many of them to search.
func (o *owner) withdraw(k protocol.Key, origin string, id uint64) {
	a := o.activationOf(k)
	if a == nil {
		return
	}
	isCanceled := func(h *queuedMessage) bool { return h.origin == origin && h.id == id }
	o.mailboxes.remove(a, callerGone, isCanceled)
}

// withdrawFromLostMembers removes the queued calls of members that have stopped or cannot be
// answered. A write without a request ID stays, because it may be a one-way message.
func (o *owner) withdrawFromLostMembers(a *activation) {
	o.mailboxes.remove(a, callerGone, func(h *queuedMessage) bool {
		m, _ := o.cluster.placement.Member(h.origin)
		isLost := h.origin != o.env.cfg.Self && o.cluster.unreachable(h.origin, m.Incarnation)
		return isLost && (h.RequestID != "" || o.isQuery(h))
	})
}
