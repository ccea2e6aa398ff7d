package core

import (
	"cmp"
	"slices"
)

// ahead appends the answers for callers at a replica, if the round is decided as soon as that
// replica agrees to it. They travel with the round, and the replica passes them on when it agrees.
// Otherwise its agreement would have to come here first, and the answers would have to go back.
func (o *owner) ahead(out []Answer, a *activation, id string) []Answer {
	if id == o.cfg.Self || !a.round.batch.hasCallerAt(id) || !o.quorum(o.place(a.slot), o.quorumOf(a), func(x string) bool { return x == id || a.agrees(x) }) {
		return out
	}
	for i := range a.round.batch.answers {
		if x := &a.round.batch.answers[i]; x.mayGoAhead() && x.held.origin == id {
			r := x.result
			r.Version = cmp.Or(r.Version, o.placement.Version)
			out = append(out, Answer{ID: x.held.id, Result: r})
			x.wentAhead = true
		}
	}
	return out
}

// aheadBytes is the size of the largest answer sent ahead. Commits would have to wait behind a
// larger one.
const aheadBytes = 1 << 10

func (x *pendingAnswer) mayGoAhead() bool {
	return x.held.id != 0 && !x.waits && len(x.result.Body)+len(x.result.Text) <= aheadBytes
}

// answerCommitted answers a message whose round is committed, unless its answer went ahead and was
// passed on. If another replica has decided the round first, that is not known yet.
func (o *owner) answerCommitted(a *activation, x *pendingAnswer) {
	switch from := a.answer(x.held.origin); {
	case x.wentAhead && from != nil && from.ahead:
	case x.wentAhead && from == nil && o.mayWithhold(a, x.held):
		a.withheld = append(a.withheld, *x)
	default:
		o.callers.answer(x.held, x.result)
	}
}

// mayWithhold reports whether the owner may delay its own copy of an answer that went ahead. The round's
// first timer sends that copy at the latest. So this timer must still be to come, well before the deadline.
// The caller's member must also have passed on the last answers.
func (o *owner) mayWithhold(a *activation, h *held) bool {
	return !a.sent.slow && a.due+resendFirst < h.until && slices.Contains(o.passers, h.origin)
}

// notePassed takes a replica's word on whether it has passed on the answers that went ahead to it.
func (o *owner) notePassed(a *activation, from string, passed bool) {
	if passed && !slices.Contains(o.passers, from) {
		o.passers = append(o.passers, from)
	}
	if len(a.withheld) == 0 {
		return
	}
	a.withheld = slices.DeleteFunc(a.withheld, func(x pendingAnswer) bool {
		if x.held.origin == from && !passed {
			o.answerMissed(&x)
		}
		return x.held.origin == from
	})
}

// answerMissed sends a withheld answer that did not reach its caller in time. Further answers to that
// member are not withheld until it has passed one on again.
func (o *owner) answerMissed(x *pendingAnswer) {
	o.passers = slices.DeleteFunc(o.passers, func(id string) bool { return id == x.held.origin })
	o.callers.answer(x.held, x.result)
}

// closeOp stops waiting for answers to the activation's operation. So nobody will say any more
// whether the withheld answers were passed on, and they are sent.
func (o *owner) closeOp(a *activation) {
	for _, x := range a.withheld {
		o.callers.answer(x.held, x.result)
	}
	a.withheld = emptied(a.withheld)
	delete(o.byOp, a.op)
	a.op = 0
}

// giveUpWithheld sends the withheld answers, because their members have not answered in time.
func (o *owner) giveUpWithheld(a *activation) {
	for i := range a.withheld {
		o.answerMissed(&a.withheld[i])
	}
	a.withheld = emptied(a.withheld)
}
