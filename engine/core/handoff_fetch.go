package core

import (
	"cmp"
	"iter"
	"slices"

	"chainmail/engine/protocol"
)

// want records that sources have advertised a newer state of a key than the local copy. The
// receiver fetches the newest advertised state. If the source of that state is lost, the newest
// state advertised by another source is sufficient: that source still counts as having answered,
// and it had nothing newer.
type want struct {
	advertised []advertisement
	fetch      uint64   // Seq of the last Fetch that asked for the key
	sessions   []uint64 // serials of the sessions that cannot finish until the state arrives
	// promised is the highest promise that the sources have listed. It is stored only together with a
	// state; see slot.promiseToStore.
	promised protocol.Epoch
}

// advertisement is the newest stamp that one source has advertised for a key.
type advertisement struct {
	from  string
	stamp protocol.Stamp
}

// advertise records that a source has a state with the given stamp.
func (w *want) advertise(from string, stamp protocol.Stamp) {
	i := slices.IndexFunc(w.advertised, func(n advertisement) bool { return n.from == from })
	if i < 0 {
		w.advertised = append(w.advertised, advertisement{from, stamp})
	} else if w.advertised[i].stamp.Less(stamp) {
		w.advertised[i].stamp = stamp
	}
}

// newest returns the sources that advertised the newest state.
func (w *want) newest() iter.Seq[string] {
	return func(yield func(string) bool) {
		var top protocol.Stamp
		for _, n := range w.advertised {
			if top.Less(n.stamp) {
				top = n.stamp
			}
		}
		for _, n := range w.advertised {
			if n.stamp == top && !yield(n.from) {
				return
			}
		}
	}
}

// hasPendingFetch reports whether a source has advertised a newer state than the local copy.
func (s *slot) hasPendingFetch() bool {
	isNewer := func(n advertisement) bool { return s.stamp.Less(n.stamp) }
	return s.want != nil && slices.ContainsFunc(s.want.advertised, isNewer)
}

// promiseToStore returns the promise that a slot's copy gets with a new state of the epoch e.
func (s *slot) promiseToStore(e protocol.Epoch) protocol.Epoch {
	if s.want != nil {
		// The state may come from an owner, or from a source that has promised less than another one.
		e = higher(e, s.want.promised)
	}
	return higher(s.promised, e) // a promise never goes back
}

// mergeCopies merges the copies in a source's answer into the local ones. If any page fails its
// checksum, it merges none of them and returns false.
func (r *receiver) mergeCopies(f *session, from string, entries []protocol.SentCopy) bool {
	if !r.areSound(from, entries) {
		return false
	}
	r.copies.prefetch(entries)
	r.copies.noteFill()
	for i := range entries {
		r.mergeCopy(f, from, &entries[i])
	}
	return true
}

// areSound reports whether all pages from a source match their checksums.
func (r *receiver) areSound(from string, entries []protocol.SentCopy) bool {
	for i := range entries {
		if e := &entries[i]; !protocol.SoundPages(e.Pages) {
			r.env.note("corrupt page in a pull", e.Key, from, e.Meta.Stamp.String())
			return false
		}
	}
	return true
}

// mergeCopy merges one copy from a source into the local one. It keeps the higher promise and the
// newer state, and schedules a fetch if that state came without its pages.
func (r *receiver) mergeCopy(f *session, from string, e *protocol.SentCopy) {
	// Two pseudo-entries carry promises for many keys: for all, and for those without a copy. This
	// member must refuse the epochs that its source refuses.
	if e.Key == (protocol.Key{}) {
		r.copies.raiseFloor(e.Meta.Promised)
		r.copies.noteFill()
		return
	}
	if e.Key == collectedMark {
		r.copies.raiseCollected(e.Meta.Promised)
		return
	}
	f.hasFilled = f.hasFilled || !e.Meta.Stamp.IsZero() // a promise alone is not state that could be lost
	s := r.copies.cache.entry(e.Key)
	if !r.cluster.place(s).staysHere {
		// The source has a newer placement, with which this session will start over.
		return
	}
	r.copies.load(s)
	defer r.copies.unloadLarge(s)
	switch {
	case !s.stamp.Less(e.Meta.Stamp):
		// Take the promise even without a state. Otherwise this member could help an owner to
		// commit whom the old replicas have already replaced.
		r.copies.promise(s, e.Meta.Promised)
	case e.Has: // the entry has the pages
		r.countTaken(f, e)
		r.copies.install(s, e.Meta.Promised, e.Meta.Stamp, protocol.ClonePages(e.Pages))
	default:
		// The key does not count as filled until the pages have been fetched. The promise must wait for
		// them. This may be a tombstone that the other replicas have collected, and its source may be lost.
		// Its promise alone would then override copies.collected, and admit the state from before the delete.
		r.noteWant(f, s, from, e.Meta)
	}
}

// noteWant records that a source has a newer state of the slot's key, so that the fill f fetches
// it.
func (r *receiver) noteWant(f *session, s *slot, from string, listed protocol.CopyMeta) {
	if s.want == nil {
		s.want = &want{}
	}
	if !slices.Contains(s.want.sessions, f.serial) {
		s.want.sessions = append(s.want.sessions, f.serial)
		f.pendingFetches.push(s)
	}
	s.want.advertise(from, listed.Stamp)
	s.want.promised = higher(s.want.promised, listed.Promised)
}

// maxFetchBacklog limits how many keys may wait to be fetched before a fill stops pulling. It
// counts full answers to a pull, of Sizes.PullEntries keys each.
const maxFetchBacklog = maxPipelined

// backlogged reports whether a fill must stop pulling, because too many keys wait to have their
// states fetched. Each of them keeps a slot in the cache.
func (r *receiver) backlogged(f *session) bool {
	return f.pendingFetches.len() >= maxFetchBacklog*r.env.cfg.Sizes.PullEntries
}

// fetchPending asks sources for the newer states that they have listed but not sent yet. Each call
// checks a bounded number of keys, in round-robin order.
func (r *receiver) fetchPending(f *session) {
	if f.pendingFetches.len() == 0 {
		return
	}
	for _, id := range sortedKeys(f.sources) {
		if src := f.sources[id]; len(src.fetches.takeLost(r.cluster)) > 0 {
			src.notBefore = r.env.now + pullRetryDelay // it is lost, so another source goes first
		}
	}
	ask := map[string][]protocol.Key{}  // by source, the keys for its next Fetch
	lost := map[string][]protocol.Key{} // by lost source, the keys that were to be fetched from it
	lostSources := r.lostSources()
	hasCredit := r.mayPull()
	for n := min(f.pendingFetches.len(), r.env.cfg.Sizes.Walk*lookupsPerVisit); n > 0; n-- {
		s := f.pendingFetches.pop()
		if !s.hasPendingFetch() { // the state has arrived, or its source was given up
			s.want = nil
			continue
		}
		f.pendingFetches.push(s) // it stays queued until then
		for from := range s.want.newest() {
			if slices.Contains(lostSources, from) {
				lost[from] = append(lost[from], s.id)
			}
		}
		if !hasCredit || r.fetching(f, s) || r.cluster.isFull(r.env.cfg.Self) { // a full disk has no room for the state
			continue
		}
		for from := range s.want.newest() {
			src := f.sources[from]
			if src == nil || lost[from] != nil || !r.mayFetchFrom(src) {
				continue
			}
			ask[from] = append(ask[from], s.id)
			if len(ask[from]) == r.env.cfg.Sizes.FetchKeys {
				r.sendFetch(f, src, ask[from])
				delete(ask, from)
			}
			break
		}
	}
	for _, id := range sortedKeys(ask) {
		r.sendFetch(f, f.sources[id], ask[id])
	}
	// Do not wait for a lost source. It stops counting, so others must answer in its place. If one of its
	// states was committed, a read quorum of them has it.
	for _, id := range sortedKeys(lost) {
		r.discardIfVanished(id, lost[id], nil)
	}
}

// mayFetchFrom reports whether a source may get another Fetch now.
func (r *receiver) mayFetchFrom(src *sourceState) bool {
	readyAt := max(src.notBefore, r.cluster.paidAt(r.cluster.peer(src.id).fetchDebt))
	return r.env.now >= readyAt && src.fetches.hasCapacity(r.cluster)
}

// sendFetch asks src for the whole copies of some keys.
func (r *receiver) sendFetch(f *session, src *sourceState, keys []protocol.Key) {
	// Only the answer shows the size of the copies. Until there is one, assume that it is full.
	limit := r.env.cfg.Sizes.PullBytes
	seq := src.fetches.begin(r.cluster, src.id, min(cmp.Or(len(keys)*src.copyBytes, limit), limit), keys)
	for _, k := range keys {
		r.copies.cached(k).want.fetch = seq
	}
	r.cluster.send(src.id, &protocol.Fetch{Session: f.id, Seq: seq, Keys: keys})
}

// fetching reports whether a Fetch for the key is awaited.
func (r *receiver) fetching(f *session, s *slot) bool {
	return slices.ContainsFunc(s.want.advertised, func(n advertisement) bool {
		src := f.sources[n.from]
		return src != nil && src.fetches.index(s.want.fetch) >= 0 && !src.fetches.hasStalled(r.cluster)
	})
}

// fetched handles a source's answer to a Fetch.
func (r *receiver) fetched(m *protocol.Message, b *protocol.Fetched) {
	for _, f := range []*session{&r.step, &r.refill} {
		src := f.sources[m.From]
		if f.id != b.Session || src == nil {
			continue
		}
		keys, ok := src.fetches.accept(r.cluster, b.Seq)
		if !ok {
			continue
		}
		src.copyBytes = sizeOfCopies(b.Entries) / max(len(b.Entries), 1)
		r.credit.charge(b.Entries)
		r.cluster.peer(m.From).fetchDebt = peerDebt{bytes: b.Debt, at: r.env.now}
		if r.mergeCopies(f, m.From, b.Entries) {
			// The source has lost any state that it has neither sent nor left for the next Fetch.
			r.discardIfVanished(m.From, keys, b.Rest)
		} else {
			src.notBefore = r.env.now + pullRetryDelay // a page is corrupt, so fetch again later
		}
		r.fetchPending(f)
		r.checkSession(f)
		return
	}
	r.droppedAnswers++
}

// discardIfVanished handles keys that a source advertised but can no longer supply, for instance
// because it lost its data. Keys in rest are exempt. If any key has vanished, the source's earlier
// answers are discarded: it is pulled again from the beginning, and counts only once it has
// answered again.
func (r *receiver) discardIfVanished(from string, keys, rest []protocol.Key) {
	anyVanished := false
	for _, k := range keys {
		s := r.copies.cached(k)
		// Another source may have listed a newer state meanwhile. This one owes only what it has listed.
		isOwed := func(n advertisement) bool { return n.from == from && s.stamp.Less(n.stamp) }
		if s == nil || s.want == nil || !slices.ContainsFunc(s.want.advertised, isOwed) || slices.Contains(rest, k) {
			continue // the state has arrived, or has not fit into the answer
		}
		anyVanished = true
		s.want.advertised = slices.DeleteFunc(s.want.advertised, func(n advertisement) bool { return n.from == from })
		if s.one != nil { // its answer to a pull of this single key must not count either
			s.one.by = slices.DeleteFunc(s.one.by, func(id string) bool { return id == from })
		}
		if !s.hasPendingFetch() {
			s.want = nil
		}
	}
	if !anyVanished {
		return
	}
	// The state may be committed. If the source still counted, a read quorum could fill the key
	// without it.
	for _, f := range []*session{&r.step, &r.refill} {
		if src := f.sources[from]; src != nil {
			src.restart()
			src.notBefore = r.env.now + pullRetryDelay
		}
	}
}

// lostSources returns the sources of both fills that are down, removed, or have stalled in a Fetch. It
// returns them in no particular order.
func (r *receiver) lostSources() (ids []string) {
	for _, f := range []*session{&r.step, &r.refill} {
		for id, src := range f.sources {
			if src.fetches.hasStalled(r.cluster) || r.cluster.isDown(id) {
				ids = append(ids, id)
			}
		}
	}
	return ids
}
