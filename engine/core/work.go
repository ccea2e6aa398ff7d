package core

// work is what an activation needs only while it does something: messages, a batch, a round or a
// request to other members. Most activations do nothing most of the time, so an activation drops
// its work when it has finished.
type work struct {
	operation

	mailbox   []*held
	first     [1]*held // room for the mailbox of a key that is not busy
	watched   Time     // when expireHeld looks at the deadlines; 0: never
	waiting   []*held  // until the state changes, see owner.wait
	executing *held
	execute   *Execute // what the runner has got for that message
	batch     batch    // executed, not sent
	round     *round   // sent, not committed; points to sent, or nil
	sent      round

	committed Stamp  // of the last commit
	opened    Time   // when the activation became active, or was prepared again
	wave      uint64 // of the sweep that started it, until its first commit; 0: none
	ending    string // not "": the reason why it ends once nothing is under way
	releasers []releaser
	wholes    map[string]uint64 // by replica, the last operation in which it was sent the whole state
}

// begin must be called before an activation does anything. It sets activation.work.
func (o *owner) begin(a *activation) {
	if a.work != &o.nothing {
		return
	}
	a.work = new(work)
	a.mailbox = a.first[:0]
	a.committed = a.stamp
}

// rest drops the work of an activation that has nothing to do. Only its state remains, and all
// replicas have it.
func (o *owner) rest(a *activation) {
	w := a.work
	if w == &o.nothing || a.state != active || a.full || len(w.mailbox)+len(w.waiting) > 0 || w.executing != nil || !w.batch.empty() ||
		w.round != nil || w.op != 0 || w.ending != "" || len(w.releasers) > 0 {
		return
	}
	a.work = &o.nothing
}
