package core

import (
	"slices"
	"time"
)

// When a key is deleted, or was only read, a copy without a state remains. It may have pages in
// which the key remembers requests, so that a request from before the delete is not run again. The
// copy is forgotten once all members of a stable set hold the same one. To find that out, a member
// sends the stamps of such copies to the others. When all agree, it tells them to forget these
// copies.
//
// One epoch remains for all forgotten keys together. It is above the promise of each of them. Every
// key without a copy here counts as having promised it.

const (
	// maxGCKeys bounds the copies that one member asks about at a time, and gcTimeout the wait
	// for the answers.
	maxGCKeys = 256
	gcTimeout = 1000 * ms
	// gcNonOwnerFactor is how many times longer than the owner another member waits before it asks. It
	// has to ask too, because it may have missed the Purge.
	gcNonOwnerFactor = 3
	// maxTouchesPerTick bounds the deleted keys whose owners are asked to write in one tick.
	maxTouchesPerTick = 64
)

// tombstoneGC forgets copies without a state, with the other members that hold them.
type tombstoneGC struct {
	*copies
	replica  *replica
	handover *handover
	late     queue[slotAt] // copies without a state whose keys other members own
	asked    *forgetting   // the open question; nil: none
}

// forgetting is one question to the other members: whether they hold the same copies without a
// state, and have no activation of their keys.
type forgetting struct {
	seq     uint64
	version uint64
	began   Time
	copies  map[Key]*tombstone
	wait    map[string]bool // members that have not answered
}

type tombstone struct {
	slot *slot
	meta CopyMeta
	kept bool // some member does not agree
}

// tick asks the others about copies that have had no state for long enough.
func (f *tombstoneGC) tick() {
	if f.asked != nil && (f.now-f.asked.began > gcTimeout || f.asked.version != f.placement.Version) {
		for _, x := range f.asked.sorted() {
			f.slim(x.slot)
		}
		f.asked = nil // its copies are still queued
	}
	// While copies are being repaired, one may be older than the epoch that remains of forgotten
	// keys.
	if f.asked != nil || !f.registered() || f.handover.repairing() {
		return
	}
	if due := f.takeEmpty(&f.late, gcNonOwnerFactor, f.takeEmpty(&f.empty, 1, nil)); len(due) > 0 {
		f.ask(due)
	}
}

// takeEmpty appends to due the copies of a queue that have had no state for times * PurgeAfter.
// Each copy is queued again. It leaves the queue only when it is forgotten or has a state again.
func (f *tombstoneGC) takeEmpty(q *queue[slotAt], times int, due []*slot) []*slot {
	wait := time.Duration(times) * f.cfg.PurgeAfter
	touched := 0
	for n := min(q.len(), maxGCKeys); n > 0 && len(due) < maxGCKeys && touched < f.each(maxTouchesPerTick) && q.peek().at.Add(wait) <= f.now; n-- {
		s := q.pop().slot
		switch {
		case !s.indexed || s.hasState():
			s.empty = false
		case f.now < s.changed.Add(wait):
			q.push(slotAt{s, s.changed})
		case times == 1 && f.place(s).owner != f.cfg.Self:
			f.late.push(slotAt{s, s.changed})
		default:
			if f.mayCollect(s) {
				due = append(due, s)
			} else if f.slim(s) {
				touched++
			}
			f.empty.push(slotAt{s, f.now})
		}
	}
	return due
}

// slim is called for a copy that is due and cannot be forgotten, for example because a member is
// down. It has the owner write the key without the requests that it remembers. They take much more
// memory than the rest. slim reports whether there are any.
func (f *tombstoneGC) slim(s *slot) bool {
	if !s.indexed || s.act != nil || s.hasState() || f.look(s).Len() == 0 {
		return false
	}
	f.handover.touchOwner(s)
	return true
}

// mayCollect reports whether a copy may be forgotten now, as far as this member knows.
func (f *tombstoneGC) mayCollect(s *slot) bool {
	if !s.indexed || s.hasState() || s.act != nil || s.want != nil || f.placement.Stage != Stable || isDue(f.look(s)) {
		return false
	}
	p := f.place(s)
	return p.inBase && !slices.ContainsFunc(p.s, func(id string) bool { return !f.mayAnswer(id) })
}

func (f *tombstoneGC) ask(due []*slot) {
	a := &forgetting{seq: f.nextOp(), version: f.placement.Version, began: f.now, copies: map[Key]*tombstone{}, wait: map[string]bool{}}
	for _, s := range due {
		a.copies[s.id] = &tombstone{slot: s, meta: s.meta()}
	}
	f.asked = a
	ask := f.byMember(a, func(*tombstone) bool { return true })
	for _, id := range sortedKeys(ask) {
		if id != f.cfg.Self {
			a.wait[id] = true
			f.send(id, &Empty{Seq: a.seq, Copies: ask[id]})
		}
	}
	f.end()
}

// byMember lists the selected copies for each member that holds them.
func (f *tombstoneGC) byMember(a *forgetting, which func(*tombstone) bool) map[string][]SentCopy {
	out := map[string][]SentCopy{}
	for _, x := range a.sorted() {
		if which(x) {
			for _, id := range f.place(x.slot).s {
				out[id] = append(out[id], SentCopy{Key: x.slot.id, Meta: x.meta})
			}
		}
	}
	return out
}

func (a *forgetting) sorted() []*tombstone {
	out := make([]*tombstone, 0, len(a.copies))
	for _, x := range a.copies {
		out = append(out, x)
	}
	slices.SortFunc(out, func(x, y *tombstone) int { return compareSlots(x.slot, y.slot) })
	return out
}

// isEmpty answers a member that asks whether copies may be forgotten. It first takes over promises
// that are missing here, because no member may forget what another member of the set does not hold.
func (f *tombstoneGC) isEmpty(m *Message, b *Empty) {
	ans := &Emptied{Seq: b.Seq}
	for _, e := range b.Copies {
		s := f.slot(e.Key)
		if !f.agrees(m, s, e.Meta) {
			ans.Kept = append(ans.Kept, SentCopy{Key: e.Key, Meta: s.meta()})
		}
		f.slots.release(s)
	}
	f.send(m.From, ans)
}

func (f *tombstoneGC) agrees(m *Message, s *slot, with CopyMeta) bool {
	if f.replica.admit(m, s) != CodeOK || s.act != nil || f.handover.repairing() {
		return false
	}
	if !s.hasCopy() && !f.effective(s).Less(with.beyond()) {
		return true // it was forgotten here
	}
	if s.stamp != with.Stamp {
		f.repair(s, with.Stamp, m.From)
		return false
	}
	f.promise(s, with.Promised)
	return !s.hasState() && s.promised() == with.Promised
}

// repair sends a copy to a member that holds an older one.
func (f *tombstoneGC) repair(s *slot, its Stamp, member string) {
	if its.Less(s.stamp) {
		f.handover.startRepair(s, []string{member})
	}
}

// answered takes the answer of a member. It takes over higher promises, so that the next question
// includes them.
func (f *tombstoneGC) answered(m *Message, b *Emptied) {
	a := f.asked
	if a == nil || a.seq != b.Seq || !a.wait[m.From] {
		return
	}
	for _, e := range b.Kept {
		if x := a.copies[e.Key]; x != nil {
			x.kept = true
			if x.slot.indexed && x.slot.act == nil {
				f.promise(x.slot, e.Meta.Promised)
				f.repair(x.slot, e.Meta.Stamp, m.From)
			}
		}
	}
	delete(a.wait, m.From)
	f.end()
}

// end finishes the question once all have answered. It tells all members to forget the copies on
// which they agree.
func (f *tombstoneGC) end() {
	a := f.asked
	if len(a.wait) > 0 {
		return
	}
	f.asked = nil
	if a.version != f.placement.Version {
		return
	}
	collectable := f.byMember(a, func(x *tombstone) bool {
		return !x.kept && f.mayCollect(x.slot) && x.meta == x.slot.meta()
	})
	for _, id := range sortedKeys(collectable) {
		f.send(id, &Purge{Copies: collectable[id]})
	}
}

// purge forgets copies without a state that all members of a stable set hold.
func (f *tombstoneGC) purge(m *Message, b *Purge) {
	if m.Version != f.placement.Version {
		return
	}
	for _, e := range b.Copies {
		s := f.slots.find(e.Key)
		if s != nil && f.mayCollect(s) && e.Meta == s.meta() {
			f.raiseCollected(e.Meta.beyond())
			f.drop(s)
		}
	}
}

// beyond returns the first epoch above everything that a copy without pages has promised.
func (m CopyMeta) beyond() Epoch {
	e := m.Promised
	if e.Less(m.Stamp.Epoch) {
		e = m.Stamp.Epoch
	}
	return Epoch{Version: e.Version, Number: e.Number + 1}
}
