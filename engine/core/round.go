package core

import (
	"slices"
	"strings"
)

// batch is what an activation has executed and not sent yet. It becomes one commit, or one
// confirmation if nothing in it changed the state. The answers are in the order of execution.
type batch struct {
	answers []pendingAnswer
	changed []string // names of the pages that were changed or removed
	writes  bool     // a message has changed the state, even if no page is left of it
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
	// batchMessages and batchBytes bound what one commit carries, so that answers do not wait long
	// for it.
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
			if !Beside(p.Name) {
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

// putPages writes pages to the speculative state. If a name occurs several times, the last wins.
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
	slow   bool // it was not answered in time, so the callers' deadlines are watched
	began  Time
	stamp  Stamp // stamp of the state after the round
	// A commit brings these changes to the state before it, or with full the whole state. The lists
	// never change, because the messages to all replicas share them.
	full     bool
	pages    []Page
	removed  []string
	followed []string // see Span: metadata of the messages in the batch
}

const (
	// repairFirst and maxRepairDelay bound the pause before the state is sent again to a replica that
	// missed a commit.
	repairFirst    = 500 * ms
	maxRepairDelay = 8000 * ms
)

// flush sends what has been executed, unless a round is in flight.
func (o *owner) flush(a *activation) {
	if a.state != active || a.round != nil || a.batch.empty() {
		return
	}
	r := &a.sent
	*r, a.batch = round{batch: a.batch, stamp: a.stamp, began: o.now}, batch{}
	if r.commit = r.batch.writes || a.full; r.commit {
		r.full, a.full = a.full || r.batch.removed > maxRemovedBytes, false
		r.listChanges(a.pages)
	}
	o.follow(r)
	a.round = r
	o.rounds++
	a.tries = 0
	a.version = o.place(a.slot).fence
	o.newOp(a)
	o.sendRound(a)
	o.wake(a, o.resendAfter(a))
}

// listChanges sets the pages and the removed names of a commit. state is the state after it.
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

// sendRound sends the round to the members of both replica sets that have not agreed to it. This
// member comes first. The others follow at the end of the step, see sendRounds.
func (o *owner) sendRound(a *activation) {
	if o.place(a.slot).counts && !a.agrees(o.cfg.Self) {
		o.sendRoundTo(a, o.cfg.Self)
	}
	o.unsent = append(o.unsent, a.op)
}

// sendRounds sends the rounds of this step to the other members. This member has taken its own
// messages by then, so that it has agreed, unless it has a store.
func (o *owner) sendRounds() {
	for _, op := range o.unsent {
		a := o.byOp[op]
		if a == nil || a.round == nil {
			continue
		}
		p := o.place(a.slot)
		for _, id := range union(p.s, p.sn) {
			if id != o.cfg.Self && !a.agrees(id) {
				o.sendRoundTo(a, id)
			}
		}
	}
	o.unsent = o.unsent[:0]
}

func (o *owner) sendRoundTo(a *activation, id string) {
	if !a.round.commit {
		o.send(id, &Confirm{Op: a.op, Key: a.slot.id, Epoch: a.epoch})
		return
	}
	r := a.round
	o.send(id, &Accept{
		Op: a.op, Key: a.slot.id, Stamp: r.stamp, Prev: a.committed,
		Full: r.full, Pages: r.pages, Removed: r.removed, token: hashed(a.slot.token),
	})
}

// sendWhole sends the full state to a replica that lacks the state before a commit. The state comes
// from this member's own copy. op is the operation that has shown the lack.
//
// A replica that was paused refuses thousands of deltas together. The state is sent for the first
// one. That serves all deltas which left before it.
func (o *owner) sendWhole(to string, k Key, op uint64) {
	s := o.slots.find(k)
	if s == nil || s.act == nil || s.act.state != active || op < s.act.wholes[to] {
		return
	}
	a := s.act
	o.begin(a)
	if a.round != nil && a.round.commit && s.stamp == a.round.stamp || a.round == nil && s.stamp == a.committed {
		o.send(to, &Accept{Op: a.op, Key: s.id, Stamp: s.stamp, Full: true, Pages: o.give(s)})
		if a.wholes == nil {
			a.wholes = map[string]uint64{}
		}
		a.wholes[to] = a.op
	}
	o.rest(a)
}

// roundAnswer takes one replica's answer to the round in flight, or to the last one.
func (o *owner) roundAnswer(from string, b *Accepted) {
	if b.Code == CodeNeedFull {
		o.sendWhole(from, b.Key, b.Op)
	}
	a := o.waitsFor(b.Op)
	if a == nil || a.state != active {
		return
	}
	if b.Code == CodeRefused { // also after the commit, because the replica accepts nothing more under this epoch
		o.number = max(o.number, b.Promised.Number)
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
		if p := o.place(a.slot); o.quorum(p, o.quorumOf(a), a.agrees) {
			o.committed(a)
		}
	}
}

// outlived ends an activation after a replica has answered CodeCollected. That replica has
// forgotten the key, and cannot tell this epoch from one before that. The round in flight goes on
// without the replica, and succeeds if enough others agree. If the round was already resent, the
// activation ends immediately. The next activation has an epoch that the replica knows to be new.
func (o *owner) outlived(a *activation, from string) {
	if a.round != nil && a.tries > 1 {
		o.end(a, "fenced")
		return
	}
	a.answered(replicaAnswer{from: from, code: CodeCollected})
	o.windDown(a, "fenced")
}

// quorumOf returns the function that maps the size of a replica set to the number of its members
// that must agree to the round in flight, or to the Prepare.
func (o *owner) quorumOf(a *activation) func(n int) int {
	if a.round != nil && a.round.commit && o.configOf(a.slot.id.Type).All {
		return func(n int) int { return n }
	}
	return W
}

// grantLease tells the runner of a type with TypeConfig.Local that everything executed is committed.
// It does so only if the replicas have confirmed the epoch recently enough for local reads, and if
// the runner's state has no refused changes.
func (o *owner) grantLease(a *activation) {
	if o.configOf(a.slot.id.Type).Local && a.loaded && a.round == nil && a.executing == nil && a.batch.empty() && !a.full && a.sure > o.readLeases.since() {
		o.emit(&GrantLease{a.id, a.committed, a.sure})
	}
}

// committed answers the messages of a round and continues with the next ones. Replicas that have
// not agreed to a commit are sent the state again later.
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
	} else if a.missed { // answers to the last commit no longer count, because this confirmation replaced it
		o.handover.startRepair(a.slot, nil)
	}
	o.pump(a)
	if a.slot.act == a && a.round == nil && a.missed && commit {
		o.wake(a, repairFirst)
	}
}

// caughtUp records an answer to the last round, if from is not "". It reports whether all replicas
// have agreed to that round.
func (o *owner) caughtUp(a *activation, from string, code Code) bool {
	if from != "" {
		a.answered(replicaAnswer{from: from, code: code})
	}
	p := o.place(a.slot)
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

// agreed records a late answer to the last round. Once all replicas have agreed, none of them
// misses the last commit.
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
	p := o.place(a.slot)
	for _, id := range union(p.s, p.sn) {
		if a.agrees(id) {
			continue
		}
		if m, ok := o.placement.Member(id); ok && !m.Down {
			o.sendWhole(id, a.slot.id, a.op)
		}
	}
	o.wake(a, min(repairFirst<<min(a.tries, 6), maxRepairDelay))
	a.tries++
}
