package core

import (
	"maps"

	"chainmail/engine/protocol"
)

// askedPages records from whom this member awaits the pages of offered copies. Every other replica offers
// a state that this one has missed, and only one of them should send it.
type askedPages struct {
	env     *env
	cluster *cluster

	byKey    map[protocol.Key]advertisement
	prunedAt protocol.Time
}

// ask returns the answer to the offer of a newer state without its pages. That is CodeNeedFull, unless
// another member is about to send them. The sender then offers the copy again later.
func (a *askedPages) ask(k protocol.Key, offered advertisement) protocol.Code {
	asked, wasAsked := a.byKey[k]
	otherWillSend := wasAsked && asked.from != offered.from && !asked.stamp.Less(offered.stamp) && a.isAwaited(asked.from)
	if otherWillSend {
		return protocol.CodeReceiving
	}
	if a.byKey == nil {
		a.byKey = map[protocol.Key]advertisement{}
	}
	a.byKey[k] = offered
	return protocol.CodeNeedFull
}

// isAwaited reports whether a member is still expected to send the pages that it was asked for.
func (a *askedPages) isAwaited(id string) bool {
	return a.cluster.isReady(id) && a.env.now < a.cluster.peer(id).pagesDueAt
}

// noteProgress extends the deadline for a member's pages, after it has sent some or was asked for more. It
// first has to wait for the debt of this one.
func (a *askedPages) noteProgress(id string, debt protocol.Debt) {
	a.cluster.peer(id).pagesDueAt = a.cluster.paidAt(peerDebt{bytes: debt, at: a.env.now}) + stallTimeout
}

// prune forgets the pages that are no longer awaited.
func (a *askedPages) prune() {
	if len(a.byKey) == 0 || a.env.now-a.prunedAt < stallTimeout {
		return
	}
	a.prunedAt = a.env.now
	maps.DeleteFunc(a.byKey, func(_ protocol.Key, asked advertisement) bool { return !a.isAwaited(asked.from) })
}
