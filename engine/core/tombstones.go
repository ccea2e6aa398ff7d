package core

import (
	"maps"
	"slices"
	"time"
)

// A key that was deleted, or was only ever read, leaves a tombstone: a copy without state. A
// tombstone may still have dedup pages, so that a request from before the delete does not run
// again. It is garbage-collected once all members of the replica set hold the same tombstone and
// no step is active. To find that out, a member sends the tombstones' stamps and promises to the
// other replicas (Empty). If all agree (Emptied), it tells them to drop the tombstones (Purge).
//
// A single epoch, copies.collected, replaces the promises of all collected keys and is higher than
// each of them. Every key without a local copy is treated as having promised that epoch.

const (
	// maxGCKeys is the maximum number of tombstones in one GC poll, and gcTimeout is how long the
	// poll waits for answers.
	maxGCKeys = 256
	gcTimeout = 1000 * ms
	// gcNonOwnerFactor is how many times longer than the owner a non-owner waits before it polls
	// for a tombstone. Non-owners must poll too, because they may have missed the Purge.
	gcNonOwnerFactor = 3
	// maxTouchesPerTick is the maximum number of tombstones per tick whose owners are asked to
	// rewrite them (see slim).
	maxTouchesPerTick = 64
)

// tombstoneGC garbage-collects tombstones, in agreement with the other replicas.
type tombstoneGC struct {
	env      *env
	cluster  *cluster
	copies   *copies
	replica  *replica
	handover *handover

	empty queue[slotAt] // tombstones that await garbage collection
	late  queue[slotAt] // tombstones of keys that other members own
	asked *forgetting   // the poll in progress, or nil
}

// forgetting is one GC poll. It asks the other replicas whether they hold the same tombstones and
// have no activation for those keys.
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

// consider queues a slot for garbage collection if it is a tombstone and is not queued yet.
func (f *tombstoneGC) consider(s *slot) {
	if s.hasCopy() && !s.hasState() && !s.empty {
		s.empty = true
		f.empty.push(slotAt{s, s.changed})
	}
}

// tick abandons a poll that has timed out or whose placement version is outdated. It then starts a
// new poll for the tombstones that are old enough.
func (f *tombstoneGC) tick() {
	if f.asked != nil && (f.env.now-f.asked.began > gcTimeout || f.asked.version != f.cluster.placement.Version) {
		for _, x := range f.asked.sorted() {
			f.slim(x.slot)
		}
		f.asked = nil // its tombstones are still queued
	}
	// Do not collect during a repair: a copy being repaired may have an epoch below
	// copies.collected.
	if f.asked != nil || !f.cluster.registered() || f.handover.repairing() {
		return
	}
	if due := f.takeEmpty(&f.late, gcNonOwnerFactor, f.takeEmpty(&f.empty, 1, nil)); len(due) > 0 {
		f.ask(due)
	}
}

// takeEmpty appends to due the collectable tombstones in q that have not changed for times *
// PurgeAfter. Each tombstone is queued again. It leaves the queues only once it has been collected
// or the key has state again.
func (f *tombstoneGC) takeEmpty(q *queue[slotAt], times int, due []*slot) []*slot {
	wait := time.Duration(times) * f.env.cfg.PurgeAfter
	touched, maxTouches := 0, f.env.each(maxTouchesPerTick)
	for n := min(q.len(), maxGCKeys); n > 0 && len(due) < maxGCKeys && touched < maxTouches; n-- {
		if q.peek().at.Add(wait) > f.env.now {
			break
		}
		s := q.pop().slot
		switch {
		case !s.indexed || s.hasState():
			s.empty = false
		case f.env.now < s.changed.Add(wait):
			q.push(slotAt{s, s.changed})
		case times == 1 && f.cluster.place(s).owner != f.env.cfg.Self:
			f.late.push(slotAt{s, s.changed})
		default:
			if f.mayCollect(s) {
				due = append(due, s)
			} else if f.slim(s) {
				touched++
			}
			f.empty.push(slotAt{s, f.env.now})
		}
	}
	return due
}

// slim shrinks a tombstone that is old enough but cannot be collected, for example because a
// replica is down. It asks the owner to rewrite the key without its dedup pages, which take much
// more memory than the rest of the tombstone. It reports whether it did so.
func (f *tombstoneGC) slim(s *slot) bool {
	if !s.indexed || s.act != nil || s.hasState() || f.copies.look(s).Len() == 0 {
		return false
	}
	f.handover.touchOwner(s)
	return true
}

// mayCollect reports whether, by this member's local knowledge, s is a tombstone that may be
// garbage-collected now.
func (f *tombstoneGC) mayCollect(s *slot) bool {
	if !s.indexed || s.hasState() || s.act != nil || s.want != nil || f.cluster.placement.Stage != Stable || isDue(f.copies.look(s)) {
		return false
	}
	p := f.cluster.place(s)
	return p.inBase && !slices.ContainsFunc(p.s, func(id string) bool { return !f.cluster.mayAnswer(id) })
}

func (f *tombstoneGC) ask(due []*slot) {
	a := &forgetting{seq: f.env.nextOp(), version: f.cluster.placement.Version, began: f.env.now}
	a.copies, a.wait = map[Key]*tombstone{}, map[string]bool{}
	for _, s := range due {
		a.copies[s.id] = &tombstone{slot: s, meta: s.meta()}
	}
	f.asked = a
	ask := f.byMember(a, func(*tombstone) bool { return true })
	for _, id := range sortedKeys(ask) {
		if id != f.env.cfg.Self {
			a.wait[id] = true
			f.cluster.send(id, &Empty{Seq: a.seq, Copies: ask[id]})
		}
	}
	f.end()
}

// byMember groups the poll's tombstones that satisfy which by the members that replicate them.
func (f *tombstoneGC) byMember(a *forgetting, which func(*tombstone) bool) map[string][]SentCopy {
	out := map[string][]SentCopy{}
	for _, x := range a.sorted() {
		if which(x) {
			for _, id := range f.cluster.place(x.slot).s {
				out[id] = append(out[id], SentCopy{Key: x.slot.id, Meta: x.meta})
			}
		}
	}
	return out
}

func (a *forgetting) sorted() []*tombstone {
	return slices.SortedFunc(maps.Values(a.copies), func(x, y *tombstone) int { return compareSlots(x.slot, y.slot) })
}

// isEmpty handles a GC poll from another member, and answers with the tombstones that must be
// kept. It first adopts the sender's promises where they are higher, because a tombstone may be
// collected only when all replicas hold the same one.
func (f *tombstoneGC) isEmpty(m *Message, b *Empty) {
	ans := &Emptied{Seq: b.Seq}
	for _, e := range b.Copies {
		s := f.copies.slot(e.Key)
		if !f.agrees(m, s, e.Meta) {
			ans.Kept = append(ans.Kept, SentCopy{Key: e.Key, Meta: s.meta()})
		}
		f.copies.slots.release(s)
	}
	f.cluster.send(m.From, ans)
}

func (f *tombstoneGC) agrees(m *Message, s *slot, with CopyMeta) bool {
	if f.replica.admit(m, s) != CodeOK || s.act != nil || f.handover.repairing() {
		return false
	}
	if !s.hasCopy() && !f.copies.effective(s).Less(with.beyond()) {
		return true // already collected here
	}
	if s.stamp != with.Stamp {
		f.repair(s, with.Stamp, m.From)
		return false
	}
	f.copies.promise(s, with.Promised)
	return !s.hasState() && s.promised() == with.Promised
}

// repair offers the local copy to member if that member's stamp, its, is older.
func (f *tombstoneGC) repair(s *slot, its Stamp, member string) {
	if its.Less(s.stamp) {
		f.handover.startRepair(s, []string{member})
	}
}

// answered handles a member's answer to the current poll. It adopts higher promises from the
// answer, so that the next poll includes them.
func (f *tombstoneGC) answered(m *Message, b *Emptied) {
	a := f.asked
	if a == nil || a.seq != b.Seq || !a.wait[m.From] {
		return
	}
	for _, e := range b.Kept {
		if x := a.copies[e.Key]; x != nil {
			x.kept = true
			if x.slot.indexed && x.slot.act == nil {
				f.copies.promise(x.slot, e.Meta.Promised)
				f.repair(x.slot, e.Meta.Stamp, m.From)
			}
		}
	}
	delete(a.wait, m.From)
	f.end()
}

// end finishes the poll if all members have answered. It sends a Purge to every replica for the
// tombstones on which all agree.
func (f *tombstoneGC) end() {
	a := f.asked
	if len(a.wait) > 0 {
		return
	}
	f.asked = nil
	if a.version != f.cluster.placement.Version {
		return
	}
	collectable := f.byMember(a, func(x *tombstone) bool {
		return !x.kept && f.mayCollect(x.slot) && x.meta == x.slot.meta()
	})
	for _, id := range sortedKeys(collectable) {
		f.cluster.send(id, &Purge{Copies: collectable[id]})
	}
}

// purge handles a Purge. It drops the listed tombstones, provided that they and the placement
// version have not changed since the poll.
func (f *tombstoneGC) purge(m *Message, b *Purge) {
	if m.Version != f.cluster.placement.Version {
		return
	}
	for _, e := range b.Copies {
		s := f.copies.slots.find(e.Key)
		if s != nil && f.mayCollect(s) && e.Meta == s.meta() {
			f.copies.raiseCollected(e.Meta.beyond())
			f.copies.drop(s)
		}
	}
}

// beyond returns an epoch just above both the promise and the stamp's epoch of a tombstone.
func (m CopyMeta) beyond() Epoch {
	e := higher(m.Promised, m.Stamp.Epoch)
	return Epoch{Version: e.Version, Number: e.Number + 1}
}
