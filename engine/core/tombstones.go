package core

import (
	"slices"

	"chainmail/engine/protocol"
)

// A key that was deleted, or activated and never written, leaves a tombstone: a copy without state.
// It may still have dedup pages, so that a request from before the delete does not run
// again. It is garbage-collected once all members of the replica set hold the same tombstone and
// no step is active. To find that out, a member sends the tombstones' stamps and promises to the
// other replicas (TombstoneCheck). If all agree, it tells them to drop the tombstones (Purge).
//
// A single epoch, copies.collected, replaces the promises of all collected keys and is higher than
// each of them. Every key without a local copy is treated as having promised that epoch.

const (
	// gcNonOwnerFactor is how many times longer than the owner a non-owner waits before it polls
	// for a tombstone. Non-owners must poll too, because they may have missed the Purge.
	gcNonOwnerFactor = 3
)

// tombstoneGC garbage-collects tombstones, in agreement with the other replicas.
type tombstoneGC struct {
	env      *env
	cluster  *cluster
	copies   *copies
	replica  *replica
	handover *handover

	pass pass
	poll *gcPoll // the poll in progress, or nil
}

// gcPoll is one poll that decides whether some tombstones may be garbage-collected. It asks the
// other replicas whether they hold the same tombstones and have no activation for those keys.
type gcPoll struct {
	version uint64
	copies  []*tombstone
	wait    map[string]*request // by member that has not answered
}

type tombstone struct {
	key  protocol.Key
	meta protocol.CopyMeta
	kept bool // some member does not agree
}

// tick drives the garbage collection of tombstones: it polls the other replicas about the next
// ones that are old enough. It first abandons a poll that gets no answer, or whose placement version
// is outdated. Each pass over the index polls again for the tombstones that could not be
// collected.
func (f *tombstoneGC) tick() {
	switch {
	case f.poll == nil:
	case f.poll.version != f.cluster.placement.Version:
		f.poll = nil // the replica sets may have changed
	case !f.mayGetAnswers(f.poll):
		f.poll = nil
	}
	if f.poll != nil {
		return // one poll at a time
	}
	if f.handover.repairing() {
		return // a copy that is being repaired may have an epoch below copies.collected
	}
	if f.cluster.placement.Stage != protocol.Stable {
		return // without the tombstone, an early copy could bring the deleted state back
	}
	now := uint64(f.copies.uptime())
	wait := uint64(f.env.cfg.PurgeAfter) // for so long, a tombstone must recognize repeated requests
	if now < wait || !f.pass.isDue(f.env.now) {
		return
	}
	var due []*slot
	f.pass.advance(f.copies, protocol.Tombstones, now-wait, protocol.Time(wait/2), func(e *protocol.Entry) bool {
		p := f.cluster.placeKey(e.Key.Token(), e.Key)
		// The owner polls first. The others do so later, in case they have missed its Purge.
		isOwnTurn := p.owner == f.env.cfg.Self || e.At+gcNonOwnerFactor*wait <= now
		if isOwnTurn && f.allReplicasUp(p) {
			if s := f.slot(e.Key); f.mayCollect(s) {
				due = append(due, s)
			}
		}
		return true
	})
	if len(due) > 0 {
		f.startPoll(due)
	}
}

// mayGetAnswers reports whether all missing answers to a poll are still awaited.
func (f *tombstoneGC) mayGetAnswers(a *gcPoll) bool {
	for _, id := range sortedKeys(a.wait) {
		if !f.cluster.checkForLoss(a.wait[id]) || !f.cluster.isAwaited(a.wait[id]) {
			return false
		}
	}
	return true
}

// slot returns the slot of a tombstone, and retains it in the cache. Otherwise each message of a
// poll would read it from the disk again.
func (f *tombstoneGC) slot(k protocol.Key) *slot {
	s := f.copies.cache.use(k)
	f.copies.load(s)
	return s
}

// mayCollect reports whether, by this member's local knowledge, s is a tombstone that may be
// garbage-collected now.
func (f *tombstoneGC) mayCollect(s *slot) bool {
	isTombstone := s.hasCopy() && !s.summary.HasState
	isInUse := s.act != nil || s.want != nil || s.held != nil
	return isTombstone && !isInUse && f.cluster.placement.Stage == protocol.Stable && f.allReplicasUp(f.cluster.place(s))
}

// allReplicasUp reports whether this member is a replica of the keys at p, and all replicas are up.
func (f *tombstoneGC) allReplicasUp(p *location) bool {
	return p.inBase && !slices.ContainsFunc(p.base, func(id string) bool { return !f.cluster.mayAnswer(id) })
}

// startPoll asks the other replicas whether the given tombstones may be garbage-collected.
func (f *tombstoneGC) startPoll(due []*slot) {
	a := &gcPoll{version: f.cluster.placement.Version, wait: map[string]*request{}}
	for _, s := range due {
		a.copies = append(a.copies, &tombstone{key: s.id, meta: s.meta()})
	}
	f.poll = a
	ask := f.byMember(a, func(*tombstone) bool { return true })
	for _, id := range sortedKeys(ask) {
		if id != f.env.cfg.Self {
			a.wait[id] = &request{}
			f.cluster.send(id, &protocol.TombstoneCheck{Seq: f.cluster.beginRequest(a.wait[id], id), Copies: ask[id]})
		}
	}
	f.finishPoll() // keys with one replica need no answer
}

// byMember groups the tombstones of a poll by the members that replicate them. It includes only
// those that pass the given filter.
func (f *tombstoneGC) byMember(a *gcPoll, which func(*tombstone) bool) map[string][]protocol.SentCopy {
	out := map[string][]protocol.SentCopy{}
	for _, x := range a.copies {
		if which(x) {
			for _, id := range f.cluster.placeKey(x.key.Token(), x.key).base {
				out[id] = append(out[id], protocol.SentCopy{Key: x.key, Meta: x.meta})
			}
		}
	}
	return out
}

// answerPoll answers another member's question whether some tombstones may be garbage-collected, by
// listing those that must be kept. It first adopts the sender's promises where they are higher,
// because a tombstone may be collected only when all replicas hold the same one.
func (f *tombstoneGC) answerPoll(m *protocol.Message, b *protocol.TombstoneCheck) {
	ans := &protocol.TombstoneChecked{Seq: b.Seq}
	for _, e := range b.Copies {
		s := f.slot(e.Key)
		if !f.agrees(m, s, e.Meta) {
			ans.Kept = append(ans.Kept, protocol.SentCopy{Key: e.Key, Meta: s.meta()})
		}
	}
	f.cluster.send(m.From, ans)
}

// agrees reports whether this member agrees to collect a tombstone that the sender of m holds with
// the given promise and stamp.
func (f *tombstoneGC) agrees(m *protocol.Message, s *slot, with protocol.CopyMeta) bool {
	if m.Version != f.cluster.placement.Version {
		// A change may have begun, in which a member has copied an older state from this one.
		return false
	}
	if f.replica.admit(m, s) != protocol.CodeOK || s.act != nil || f.handover.repairing() {
		return false
	}
	if !s.hasCopy() && !f.copies.effective(s).Less(epochAbove(with)) {
		return true // already collected here
	}
	if s.stamp != with.Stamp {
		// One of the two has missed a write. Its older state must not outlive the tombstone.
		f.repair(s, with.Stamp, m.From)
		return false
	}
	f.copies.promise(s, with.Promised)
	return !s.summary.HasState && s.promised == with.Promised
}

// repair offers the local copy to member if that member's stamp is older.
func (f *tombstoneGC) repair(s *slot, theirs protocol.Stamp, member string) {
	if theirs.Less(s.stamp) {
		f.handover.startRepair(s, []string{member})
	}
}

// answered records which tombstones a replica does not agree to garbage-collect yet. It adopts
// higher promises from the answer, so that the next poll includes them.
func (f *tombstoneGC) answered(m *protocol.Message, b *protocol.TombstoneChecked) {
	a := f.poll
	if a == nil || a.wait[m.From] == nil || !a.wait[m.From].accept(b.Seq) {
		return
	}
	for _, e := range b.Kept {
		if i := slices.IndexFunc(a.copies, func(x *tombstone) bool { return x.key == e.Key }); i >= 0 {
			a.copies[i].kept = true
			if s := f.slot(e.Key); s.hasCopy() && s.act == nil {
				f.copies.promise(s, e.Meta.Promised)
				f.repair(s, e.Meta.Stamp, m.From)
			}
		}
	}
	delete(a.wait, m.From)
	f.finishPoll()
}

// finishPoll finishes a poll about tombstones once all members have answered. It tells every
// replica to drop those on which all agree.
func (f *tombstoneGC) finishPoll() {
	a := f.poll
	if len(a.wait) > 0 {
		// A majority is not enough: a replica that has missed the delete would bring the state
		// back.
		return
	}
	f.poll = nil
	if a.version != f.cluster.placement.Version {
		return // the members that have agreed may no longer be all replicas
	}
	collectable := f.byMember(a, func(x *tombstone) bool {
		s := f.slot(x.key)
		isUnchanged := x.meta == s.meta() // the key may have been used during the poll
		return !x.kept && isUnchanged && f.mayCollect(s)
	})
	for _, id := range sortedKeys(collectable) {
		f.cluster.send(id, &protocol.Purge{Copies: collectable[id]})
	}
}

// purge drops the tombstones that all replicas have agreed to garbage-collect, provided that they
// and the placement version have not changed since the poll.
func (f *tombstoneGC) purge(m *protocol.Message, b *protocol.Purge) {
	if m.Version != f.cluster.placement.Version {
		return
	}
	for _, e := range b.Copies {
		if s := f.slot(e.Key); f.mayCollect(s) && e.Meta == s.meta() {
			// The promise must outlive the tombstone, or a late write of an old epoch would be
			// accepted.
			f.copies.raiseCollected(epochAbove(e.Meta))
			f.handover.drop(s)
		}
	}
}

// epochAbove returns the epoch that replaces a tombstone's promise once it is garbage-collected: one
// just above both that promise and the epoch of its stamp.
func epochAbove(m protocol.CopyMeta) protocol.Epoch {
	e := higher(m.Promised, m.Stamp.Epoch)
	return protocol.Epoch{Version: e.Version, Number: e.Number + 1}
}
