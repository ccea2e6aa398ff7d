package core

import (
	"iter"
	"slices"
)

// want is a newer state of a key that sources have named and that is not here yet. The newest state
// named is fetched. If its source is lost, the newest state that another source has named is
// enough. That source still counts as having answered, and it named nothing newer.
type want struct {
	named []naming
	tries int
	fetch uint64   // number of the last Fetch that asked for it
	lists []uint64 // serials of the sessions that cannot be done before the state is here
}

// naming is the newest state that a source has named.
type naming struct {
	from  string
	stamp Stamp
}

func (w *want) name(from string, stamp Stamp) {
	i := slices.IndexFunc(w.named, func(n naming) bool { return n.from == from })
	if i < 0 {
		w.named = append(w.named, naming{from, stamp})
	} else if w.named[i].stamp.Less(stamp) {
		w.named[i].stamp = stamp
	}
}

// newest returns the sources that named the newest state. Each try begins with another source.
func (w *want) newest() iter.Seq[string] {
	return func(yield func(string) bool) {
		var top Stamp
		for _, n := range w.named {
			if top.Less(n.stamp) {
				top = n.stamp
			}
		}
		for i := range w.named {
			if n := w.named[(w.tries+i)%len(w.named)]; n.stamp == top && !yield(n.from) {
				return
			}
		}
	}
}

func first(ids iter.Seq[string]) string {
	for id := range ids {
		return id
	}
	return ""
}

// hasPendingFetch reports whether a source has named a newer state than the one here.
func (s *slot) hasPendingFetch() bool {
	return s.want != nil && slices.ContainsFunc(s.want.named, func(n naming) bool { return s.stamp.Less(n.stamp) })
}

// absorbAll takes over the entries of an answer. If a page does not match its checksum, the whole
// answer is ignored and it reports false.
func (r *receiver) absorbAll(f *session, from string, entries []SentCopy) bool {
	for i := range entries {
		if e := &entries[i]; !SoundPages(e.Pages) {
			r.note("corrupt page in a pull", e.Key, from, e.Meta.Stamp.String())
			return false
		}
	}
	newer := 0
	for i := range entries {
		if r.absorb(f, from, &entries[i]) {
			newer++
		}
	}
	if src := f.sources[from]; src != nil {
		src.newer += newer
	}
	return true
}

// absorb takes over an entry. It reports whether the entry is newer than the copy here.
func (r *receiver) absorb(f *session, from string, e *SentCopy) (newer bool) {
	if e.Key == (Key{}) {
		r.raiseFloor(e.Meta.Promised)
		return false
	}
	if e.Key == collectedMark {
		r.raiseCollected(e.Meta.Promised)
		return false
	}
	f.any = f.any || !e.Meta.Stamp.IsZero() // a source with promises alone has no state that could be lost
	s := r.slot(e.Key)
	newer = s.stamp.Less(e.Meta.Stamp)
	if !newer || !e.Has {
		r.promise(s, e.Meta.Promised)
	}
	switch {
	case !newer:
	case e.Has:
		r.taken++
		f.keys++
		f.bytes += e.Size()
		r.installPulled(s, e)
	default:
		r.noteWant(f, s, from, e.Meta.Stamp)
	}
	return newer
}

// noteWant notes that a source has a newer state, which the session needs.
func (r *receiver) noteWant(f *session, s *slot, from string, stamp Stamp) {
	if s.want == nil {
		r.use(s).want = &want{}
	}
	if !slices.Contains(s.want.lists, f.serial) {
		s.want.lists = append(s.want.lists, f.serial)
		f.hasPendingFetch.push(s)
	}
	s.want.name(from, stamp)
}

// fetchPending fetches states that are known to be missing. It waits until enough sources have
// answered for the key, because the source that sends the pages may still do so. Each call looks at
// a part of the missing states, beginning with those that were not looked at for the longest time.
func (r *receiver) fetchPending(f *session) {
	ask, lost, losses := map[string][]Key{}, map[string][]Key{}, r.lostSource()
	paused := r.waits(f) || f.mode == PullCopy && !r.mayPull()
	for n := min(f.hasPendingFetch.len(), r.cfg.Sizes.Walk); n > 0; n-- {
		s := f.hasPendingFetch.pop()
		if !s.hasPendingFetch() {
			if s.want != nil { // otherwise the slot may rest
				s.want = nil
			}
			r.slots.release(s)
			continue
		}
		f.hasPendingFetch.push(s)
		if losses {
			r.addLost(lost, s)
		}
		if paused || r.answers(f, s) < r.enough(f, r.place(s).s) || r.comes(f, s) || r.fetching(f, s) {
			continue
		}
		from := first(s.want.newest())
		if src := f.sources[from]; src != nil && (src.fetch == 0 || r.now-src.fetchT > src.answerTimeout()) && r.now >= src.next && len(ask[from]) < r.cfg.Sizes.FetchKeys {
			s.want.tries++
			ask[from] = append(ask[from], s.id)
		}
	}
	for _, id := range sortedKeys(ask) {
		if lost[id] != nil {
			continue
		}
		src := f.sources[id]
		if src.fetch != 0 {
			src.late++
		}
		src.fetch, src.fetchT, src.keys = r.nextOp(), r.now, ask[id]
		for _, k := range ask[id] {
			r.slots.find(k).want.fetch = src.fetch
		}
		r.send(id, &Fetch{Session: f.id, Seq: src.fetch, Keys: ask[id]})
	}
	for _, id := range sortedKeys(lost) {
		r.vanished(id, lost[id], nil)
	}
}

// bringWait is how long to wait for an answer of the source that should send the pages. After that,
// the pages are fetched from another source.
const bringWait = 300 * ms

// comes reports whether the source that sends a key's pages is still expected to reach the key.
func (r *receiver) comes(f *session, s *slot) bool {
	src := f.sources[bringer(r.place(s), r.slots.bucketOf(s.token), r.cfg.Self, f.mode)]
	return src != nil && !src.done && src.passes == 0 && src.from <= s.token && src.why == "" && (src.seq == 0 || r.now-src.sent < bringWait)
}

// fetching reports whether the bulk copy expects a key from a source that it has asked. Later stages
// ask the other sources too, because callers may wait.
func (r *receiver) fetching(f *session, s *slot) bool {
	return f.mode == PullCopy && slices.ContainsFunc(s.want.named, func(n naming) bool {
		src := f.sources[n.from]
		return src != nil && src.fetch != 0 && src.fetch == s.want.fetch && r.now-src.fetchT < bringWait
	})
}

func (r *receiver) fetched(m *Message, b *Fetched) {
	for _, f := range []*session{&r.step, &r.refill} {
		src := f.sources[m.From]
		if !f.on || src == nil || src.fetch != b.Seq || f.id != b.Session {
			continue
		}
		keys := src.keys
		src.fetch, src.keys, src.late = 0, nil, 0
		r.charge(b.Entries)
		if !r.absorbAll(f, m.From, b.Entries) {
			src.next = r.now + pullAgain
		} else {
			r.vanished(m.From, keys, b.Rest)
		}
		r.fetchPending(f)
		r.checkSession(f)
		return
	}
}

// vanished looks for copies that a source has named and no longer has, for instance because it lost
// its memory. The source's earlier answers are then void. It is asked again from the beginning, and
// counts only when it has answered again.
func (r *receiver) vanished(from string, keys, rest []Key) {
	gone := false
	for _, k := range keys {
		s := r.slots.find(k)
		if s == nil || !s.hasPendingFetch() || slices.Contains(rest, k) {
			continue
		}
		gone = true
		s.want.named = slices.DeleteFunc(s.want.named, func(n naming) bool { return n.from == from })
		if s.one != nil {
			s.one.by = slices.DeleteFunc(s.one.by, func(id string) bool { return id == from })
		}
		if !s.hasPendingFetch() {
			s.want = nil
		}
	}
	for _, f := range []*session{&r.step, &r.refill} {
		if src := f.sources[from]; gone && src != nil {
			*src = reading{id: from, next: r.now + pullAgain}
		}
	}
}

// lostSource reports whether a member that may have named copies is down or removed. Only then are
// the wants searched for lost sources, because there are many of them.
func (r *receiver) lostSource() bool {
	for _, m := range r.placement.Members {
		if m.Down {
			return true
		}
	}
	for _, f := range []*session{&r.step, &r.refill} {
		for id := range f.sources {
			if _, ok := r.placement.Member(id); !ok {
				return true
			}
		}
	}
	return false
}

// addLost records the sources that named the newest state of a copy and are down or removed, so
// that they cannot be asked for it. If that state was committed, enough other members have it.
func (r *receiver) addLost(lost map[string][]Key, s *slot) {
	for id := range s.want.newest() {
		if m, ok := r.placement.Member(id); !ok || m.Down {
			lost[id] = append(lost[id], s.id)
		}
	}
}
