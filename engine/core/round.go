package core

import (
	"slices"
	"strings"
)

// batch holds the results of messages that an activation has executed but not yet sent to the
// replicas. It becomes one commit, or one confirmation if no message changed the state. answers is
// in execution order.
type batch struct {
	answers []pendingAnswer
	changed []string // names of the pages that were changed or removed
	writes  bool     // some message changed the state, even if no page remains as a result
	bytes   int
	removed int // bytes of the names of removed pages
}

type pendingAnswer struct {
	held   *held
	result Result
	writes bool // it changed the state, so its outcome is unknown if the commit fails
	waits  bool // see Executed.Waits
}

const (
	// batchMessages and batchBytes limit the size of one commit, to bound the latency of its
	// answers.
	batchMessages = 256
	batchBytes    = 1 << 20
)

func (b *batch) empty() bool { return len(b.answers) == 0 }

func (b *batch) fullUp(z *Sizes) bool {
	return len(b.answers) >= z.BatchMessages || b.bytes >= z.BatchBytes
}

func (b *batch) add(x pendingAnswer) { b.answers = append(b.answers, x) }

// change applies a handler's changes to the speculative state. The caller has already advanced
// a.stamp to the stamp of this write.
func (o *owner) change(a *activation, changes []Change, marked bool) {
	a.batch.writes = true
	var puts []Change // consecutive puts are applied together, because each merge copies the page list
	for i, ch := range changes {
		if !ch.Delete {
			puts = changes[i-len(puts) : i+1]
			continue
		}
		o.putPages(a, puts...)
		puts = nil
		if ch.Name != "" {
			o.removePages(a, ch.Name)
			continue
		}
		var names []string
		for p := range a.pages.Each() {
			if !IsAuxiliaryPage(p.Name) {
				names = append(names, p.Name)
			}
		}
		o.removePages(a, names...)
	}
	o.putPages(a, puts...)
	if marked && a.size > 0 && !isActive(a.pages) {
		o.putPages(a, Change{Name: ActivePage})
	}
}

// putPages writes pages to the speculative state. If a name occurs several times, the last put
// wins.
func (o *owner) putPages(a *activation, puts ...Change) {
	if len(puts) == 0 {
		return
	}
	pages := make([]Page, 0, len(puts))
	for _, ch := range slices.Backward(puts) {
		pages = append(pages, Page{Name: ch.Name, Stamp: a.stamp, Sum: PageSum(ch.Name, ch.Data), Data: ch.Data})
		a.batch.changed = append(a.batch.changed, ch.Name)
		a.batch.bytes += len(ch.Name) + len(ch.Data)
	}
	slices.SortStableFunc(pages, func(x, y Page) int { return strings.Compare(x.Name, y.Name) })
	pages = slices.CompactFunc(pages, func(x, y Page) bool { return x.Name == y.Name })
	a.pages = a.pages.merge(pages, nil)
}

func (o *owner) removePages(a *activation, names ...string) {
	b := &a.batch
	a.pages = a.pages.merge(nil, names)
	b.changed = append(b.changed, names...)
	for _, name := range names {
		b.removed += len(name) + 4
	}
}

// round is one commit or confirmation in flight. An activation has at most one at a time.
type round struct {
	batch  batch
	commit bool
	slow   bool // it was resent after a timeout, so the callers' deadlines now have timers
	began  Time
	stamp  Stamp // stamp of the state after the round
	// For a commit, pages and removed are the delta to the previous state. If full is set, pages
	// is the whole state. The slices are immutable, because the messages to all replicas share
	// them.
	full     bool
	pages    []Page
	removed  []string
	followed []string // see Span: metadata of the messages in the batch
}

const (
	// repairFirst and maxRepairDelay are the initial and the maximum delay before the state is
	// resent to a replica that missed a commit.
	repairFirst    = 500 * ms
	maxRepairDelay = 8000 * ms
)

// flush starts a round for the current batch, unless the batch is empty or a round is in flight.
func (o *owner) flush(a *activation) {
	if a.state != active || a.round != nil || a.batch.empty() {
		return
	}
	r := &a.sent
	*r, a.batch = round{batch: a.batch, stamp: a.stamp, began: o.env.now}, batch{}
	if r.commit = r.batch.writes || a.full; r.commit {
		r.full, a.full = a.full || r.batch.removed > maxRemovedBytes, false
		r.listChanges(a.pages)
	}
	o.follow(r)
	a.round = r
	o.rounds++
	a.tries = 0
	a.version = o.cluster.place(a.slot).fence
	o.newOp(a)
	o.sendRound(a)
	o.wake(a, o.resendAfter(a))
}

// listChanges sets r.pages and r.removed for a commit. state is the state after the commit.
func (r *round) listChanges(state Pages) {
	b := &r.batch
	slices.Sort(b.changed)
	b.changed = slices.Compact(b.changed)
	if r.full || b.removed == 0 && len(b.changed) == state.Len() {
		r.pages = state.All()
		return
	}
	r.pages = make([]Page, 0, len(b.changed))
	for _, name := range b.changed {
		if p, ok := state.Get(name); ok {
			r.pages = append(r.pages, p)
		} else {
			r.removed = append(r.removed, name)
		}
	}
}

// sendRound sends the round to the members of both replica sets that have not acknowledged it. It
// sends to this member at once, and to the others at the end of the Step (see sendRounds).
func (o *owner) sendRound(a *activation) {
	if o.cluster.place(a.slot).counts && !a.agrees(o.env.cfg.Self) {
		o.sendRoundTo(a, o.env.cfg.Self)
	}
	o.unsent = append(o.unsent, a.op)
}

// sendRounds sends the rounds queued during this Step to the other members. By then this member
// has handled its messages to itself, so its own acknowledgement is already counted, unless it has
// to wait for the store.
func (o *owner) sendRounds() {
	for _, op := range o.unsent {
		a := o.byOp[op]
		if a == nil || a.round == nil {
			continue
		}
		p := o.cluster.place(a.slot)
		for _, id := range union(p.s, p.sn) {
			if id != o.env.cfg.Self && !a.agrees(id) {
				o.sendRoundTo(a, id)
			}
		}
	}
	o.unsent = o.unsent[:0]
}

func (o *owner) sendRoundTo(a *activation, id string) {
	if !a.round.commit {
		o.cluster.send(id, &Confirm{Op: a.op, Key: a.slot.id, Epoch: a.epoch})
		return
	}
	r := a.round
	o.cluster.send(id, &Accept{
		Op: a.op, Key: a.slot.id, Stamp: r.stamp, Prev: a.committed,
		Full: r.full, Pages: r.pages, Removed: r.removed, token: hashed(a.slot.token),
	})
}

// sendWhole sends the full state to a replica that cannot apply a delta because it lacks the
// previous state. The state comes from this member's own copy. op is the operation that the
// replica failed to apply.
//
// A replica that was paused rejects thousands of deltas at once. Only the first rejection triggers
// a send, because that full state supersedes all deltas sent before it.
func (o *owner) sendWhole(to string, k Key, op uint64) {
	s := o.copies.slots.find(k)
	if s == nil || s.act == nil || s.act.state != active || op < s.act.wholes[to] {
		return
	}
	a := s.act
	o.begin(a)
	if a.round != nil && a.round.commit && s.stamp == a.round.stamp || a.round == nil && s.stamp == a.committed {
		o.cluster.send(to, &Accept{Op: a.op, Key: s.id, Stamp: s.stamp, Full: true, Pages: o.copies.give(s)})
		if a.wholes == nil {
			a.wholes = map[string]uint64{}
		}
		a.wholes[to] = a.op
	}
	o.rest(a)
}

// roundAnswer handles a replica's answer to the round in flight, or a late answer to the last
// round.
func (o *owner) roundAnswer(from string, b *Accepted) {
	if b.Code == CodeNeedFull {
		o.sendWhole(from, b.Key, b.Op)
	}
	a := o.waitsFor(b.Op)
	if a == nil || a.state != active {
		return
	}
	if b.Code == CodeRefused { // even after the commit: the replica rejects this epoch from now on
		o.env.observe(b.Promised)
		o.end(a, "fenced")
		return
	}
	if b.Code == CodeCollected {
		o.outlived(a, from)
		return
	}
	known := a.agrees(from)
	if b.Code == CodeOK && !known {
		o.agreedSpan(a, from)
	}
	if a.round == nil {
		o.agreed(a, from, b.Code)
		return
	}
	if known {
		return
	}
	a.answered(replicaAnswer{from: from, code: b.Code})
	switch b.Code {
	case CodeReceiving:
		o.wake(a, receivingWait)
	case CodeOK:
		if p := o.cluster.place(a.slot); o.cluster.quorum(p, o.quorumOf(a), a.agrees) {
			o.committed(a)
		}
	}
}

// outlived ends an activation after a replica has answered CodeCollected. That replica has
// garbage-collected the key, and cannot tell whether this epoch predates the collection. The round
// in flight continues without the replica, and succeeds if the others form a quorum. If the round
// has already been resent, the activation ends immediately. The next activation gets an epoch high
// enough for the replica to accept.
func (o *owner) outlived(a *activation, from string) {
	if a.round != nil && a.tries > 1 {
		o.end(a, "fenced")
		return
	}
	a.answered(replicaAnswer{from: from, code: CodeCollected})
	o.windDown(a, "fenced")
}

// quorumOf returns the function that gives the quorum size of the activation's current operation
// for a replica set of n members: n for a commit of a type with TypeConfig.All, and otherwise a
// majority.
func (o *owner) quorumOf(a *activation) func(n int) int {
	if a.round != nil && a.round.commit && o.env.configOf(a.slot.id.Type).All {
		return func(n int) int { return n }
	}
	return W
}

// grantLease emits a GrantLease, which lets the runner serve local reads, for a type with
// TypeConfig.Local. It does so only if everything executed is committed, the replicas have
// confirmed the epoch recently enough, and the runner's state contains no rejected changes.
func (o *owner) grantLease(a *activation) {
	if o.env.configOf(a.slot.id.Type).Local && a.loaded && a.round == nil && a.executing == nil && a.batch.empty() && !a.full && a.sure > o.readLeases.since() {
		o.env.emit(&GrantLease{a.id, a.committed, a.sure})
	}
}

// committed completes a round that has reached a quorum. It answers the round's messages and
// continues with the next ones. Replicas that have not acknowledged a commit are sent the state
// again later.
func (o *owner) committed(a *activation) {
	r, commit := a.round, a.round.commit
	a.round, a.tries = nil, 0
	o.rounds--
	a.committed, a.sure = r.stamp, r.began
	o.starts.begun(a)
	o.grantLease(a)
	for i := range r.batch.answers {
		x := &r.batch.answers[i]
		if x.waits {
			o.wait(a, x)
		} else {
			o.callers.answer(x.held, x.result)
		}
	}
	r.batch = batch{}
	all := o.caughtUp(a, "", CodeOK)
	if commit {
		a.missed = !all
	} else if a.missed { // this confirmation replaced the last commit, so late answers to it are ignored
		o.handover.startRepair(a.slot, nil)
	}
	o.pump(a)
	if a.slot.act == a && a.round == nil && a.missed && commit {
		o.wake(a, repairFirst)
	}
}

// caughtUp records a replica's answer to the last round, unless from is "". It reports whether all
// replicas have acknowledged that round, and if so closes the operation.
func (o *owner) caughtUp(a *activation, from string, code Code) bool {
	if from != "" {
		a.answered(replicaAnswer{from: from, code: code})
	}
	p := o.cluster.place(a.slot)
	if len(a.answers) < len(p.s) {
		return false
	}
	for _, id := range union(p.s, p.sn) {
		if !a.agrees(id) {
			return false
		}
	}
	o.closeOp(a)
	return true
}

// agreed records a late answer to the last round. Once all replicas have acknowledged the round,
// it clears a.missed, because no repair is needed.
func (o *owner) agreed(a *activation, from string, code Code) {
	if o.caughtUp(a, from, code) {
		a.missed = false
		o.rest(a)
	}
}

// repair sends the last committed state to the replicas that have not confirmed that they hold it.
func (o *owner) repair(a *activation) {
	if o.caughtUp(a, "", CodeOK) || a.committed.IsZero() {
		return
	}
	p := o.cluster.place(a.slot)
	for _, id := range union(p.s, p.sn) {
		if a.agrees(id) {
			continue
		}
		if m, ok := o.cluster.placement.Member(id); ok && !m.Down {
			o.sendWhole(id, a.slot.id, a.op)
		}
	}
	o.wake(a, min(repairFirst<<min(a.tries, 6), maxRepairDelay))
	a.tries++
}
