package core

import (
	"slices"
	"strings"

	"chainmail/engine/protocol"
)

var (
	filledMark = protocol.Key{Type: protocol.MarkType, Name: "filled"} // Promised.Version holds StepBegan of the last filled step
	cleanMark  = protocol.Key{Type: protocol.MarkType, Name: "clean"}  // Promised.Version holds receiver.cleanStep
	floorMark  = protocol.Key{Type: protocol.MarkType, Name: "floor"}  // Promised holds copies.floor

	fillFloorMark = protocol.Key{Type: protocol.MarkType, Name: "fillfloor"} // Promised holds copies.fillFloor
	collectedMark = protocol.Key{Type: protocol.MarkType, Name: "forgotten"} // Promised holds copies.collected; also sent in pulls
)

// copies reads and changes the copies that this member stores, and its promises for keys without a
// copy. The store has them, except for the latest changes, which are pinned in the cache.
type copies struct {
	env     *env
	storage protocol.Storage
	cache   cache
	sums    sums
	spool   spool
	largest largest
	held    heldPromises

	floor     protocol.Epoch // lower bound of every key's promise
	fillFloor protocol.Epoch // the floor when copies were last pulled; see mayMissPromise
	collected protocol.Epoch // implicit promise of every key without a copy here; see tombstones.go

	origin    protocol.Time            // the Time at which Uptime was 0
	seq       uint64                   // last Put.Seq
	unwritten queue[change]            // changes that the store may lack, oldest first
	lowest    [protocol.Indexes]uint64 // no entry of an index has a lower At
}

// change identifies one write of a slot's copy that may not have reached the store yet.
type change struct {
	slot *slot
	seq  uint64
}

func newCopies(e *env, storage protocol.Storage, saved protocol.Uptime) *copies {
	c := &copies{env: e, storage: storage, cache: cache{env: e, slots: map[protocol.Key]*slot{}}, origin: e.now - protocol.Time(saved)}
	c.spool.env = e
	c.assumeFloor(c.readMark(floorMark))
	// The last process may have held promises. The floor needs its own record, because the ceiling is reused.
	c.raiseFloor(c.readMark(ceilingMark))
	c.fillFloor = c.readMark(fillFloorMark)
	c.assumeCollected(c.readMark(collectedMark))
	return c
}

func (c *copies) readMark(k protocol.Key) protocol.Epoch {
	return c.read(c.env.ownMark(k)).Meta.Promised
}

func (c *copies) writeMark(k protocol.Key, e protocol.Epoch) {
	c.seq++
	c.env.put(protocol.Put{
		Key: c.env.ownMark(k), Shard: c.env.shard, Seq: c.seq,
		Meta: protocol.CopyMeta{Promised: e}, Full: true, After: protocol.Summary{Exists: true},
	})
}

func (c *copies) uptime() protocol.Uptime { return protocol.Uptime(c.env.now - c.origin) }

// changedAt returns a time at or after the last change of a slot's copy.
func (c *copies) changedAt(s *slot) protocol.Time { return c.origin + protocol.Time(s.summary.Changed) }

// noteWritten finds out which changes have reached the store, so that their slots may be evicted
// from the cache.
func (c *copies) noteWritten() {
	if c.unwritten.len() == 0 {
		return
	}
	c.cache.written = c.storage.Written(c.env.shard)
	for c.unwritten.len() > 0 && c.unwritten.peek().seq <= c.cache.written {
		c.unwritten.pop()
	}
}

// isReserved reports whether the Core must neither read nor write a slot's copy; see spool.
func (c *copies) isReserved(s *slot) bool { return c.spool.reserves(s.token, s.id) }

func (c *copies) read(k protocol.Key) protocol.StoredCopy {
	if c.spool.reservesKey(k) {
		return protocol.StoredCopy{Key: k}
	}
	stored, err := c.storage.Get(k)
	c.env.checkRead(k, err)
	return stored
}

// slot returns the slot of k with its copy, which it reads from the store if necessary.
func (c *copies) slot(k protocol.Key) *slot {
	s := c.cache.entry(k)
	c.load(s)
	return s
}

// slotOf returns the slot, with its copy loaded, for the current entry of a scan in token order.
// It reads the pages through the scan, which saves a seek.
func (c *copies) slotOf(e *protocol.Entry) *slot {
	s := c.cache.entry(e.Key)
	if !s.loaded {
		pages, err := e.Copy.ReadPages()
		c.fill(s, protocol.StoredCopy{Key: e.Key, Meta: e.Meta, Changed: e.Changed, Pages: pages}, err)
		c.env.cost += 1 + costOfBytes(s.summary.Bytes)
	}
	return s
}

// cached returns the slot of k if it is in the cache, and nil otherwise. That is enough to find
// work in progress, because such work pins its slot.
func (c *copies) cached(k protocol.Key) *slot { return c.cache.slots[k] }

// peek returns a key's copy, from the cache or the store, without changing the cache. The result
// must not be modified.
func (c *copies) peek(k protocol.Key) *slot {
	s := slot{id: k, token: k.Token()}
	if cached := c.cached(k); cached != nil {
		s = *cached
	}
	if !s.loaded {
		s.set(c.read(k))
	}
	return &s
}

func (c *copies) load(s *slot) {
	if !s.loaded {
		c.fill(s, c.read(s.id), nil)
		c.env.cost += seekCost + costOfBytes(s.summary.Bytes)
	}
}

// unloadLarge frees the pages of a large copy that was read only to compare its stamp. Slots are
// evicted only at the next tick, and a message may list hundreds of large copies.
func (c *copies) unloadLarge(s *slot) {
	usedByCalls := s.lru != nil
	if s.summary.Large && !usedByCalls && !c.cache.isPinned(s) {
		s.set(protocol.StoredCopy{})
		s.loaded = false
		c.cache.reweigh(s)
	}
}

// fill loads a copy that was read from the store into its slot. A read error stops the Core.
func (c *copies) fill(s *slot, stored protocol.StoredCopy, err error) {
	c.env.checkRead(s.id, err)
	s.set(stored)
	c.cache.reweigh(s)
	if c.isReserved(s) {
		c.spool.missed = append(c.spool.missed, s.id)
	}
}

func (s *slot) set(stored protocol.StoredCopy) {
	s.loaded = true
	s.hash = protocol.Sum{}
	s.promised = stored.Meta.Promised
	s.stamp = stored.Meta.Stamp
	s.pages = protocol.NewPages(stored.Pages)
	s.summary = protocol.Summarize(stored.Meta, stored.Changed, s.pages)
	s.terms = protocol.Terms(s.pages)
}

// save asks for a slot's changed copy to be written to the store. The arguments list the pages
// that were written and removed since the last save.
func (c *copies) save(s *slot, changed []protocol.Page, removed []string) {
	c.seq++
	p := protocol.Put{Key: s.id, Shard: c.env.shard, Seq: c.seq, Meta: s.meta(), Pages: changed, Removed: removed}
	p.Before = s.summary
	p.After = protocol.Summarize(p.Meta, c.uptime(), s.pages)
	// A large copy has a record for each page, and a small one is a single record. So the changed
	// pages are enough only if the copy was large and still is.
	p.Full = !p.Before.Large || !p.After.Large
	if p.Full {
		p.Pages = s.pages.All()
		p.Removed = nil
		if p.Before.Large { // it has become small, so the records of its pages must go
			p.Removed = slices.Concat(removed, pageNames(p.Pages))
		}
	}
	// Scans begin at c.lowest, and would miss a new entry below it.
	for x := range protocol.Indexes {
		if at, ok := p.After.At(x, uint64(s.token)); ok {
			c.lowest[x] = min(c.lowest[x], at)
		}
	}
	// The store indexes the terms. A plain copy has none, so most writes skip the search for them.
	if len(s.terms) > 0 || !s.pages.IsPlain() {
		terms := protocol.Terms(s.pages)
		p.AddedTerms = subtractSorted(terms, s.terms)
		p.RemovedTerms = subtractSorted(s.terms, terms)
		s.terms = terms
	}
	if p.Before.Large || p.After.Large {
		c.largest.note(s.id, p.After.Bytes)
	}
	s.summary = p.After
	s.seq = p.Seq // pins the slot until the store has this change
	c.unwritten.push(change{s, p.Seq})
	c.cache.reweigh(s)
	c.env.cost += writeCost + costOfBytes(s.summary.Bytes)
	c.env.put(p)
}

// setMeta changes the promise and the stamp of a slot's copy. The caller must save it.
func (c *copies) setMeta(s *slot, promised protocol.Epoch, stamp protocol.Stamp) {
	before := s.meta()
	if s.held != nil {
		s.held.slot = nil
		s.held = nil
	}
	s.promised = promised
	s.stamp = stamp
	if c.sums.covers(s.position()) { // otherwise the scan that builds them will find the change
		s.hash = c.sums.replace(s.token, s.id, before, s.meta(), s.hash)
	} else {
		s.hash = protocol.Sum{}
	}
}

// promise raises a slot's promise to e, if that is higher. The caller checks that this is allowed.
func (c *copies) promise(s *slot, e protocol.Epoch) {
	if s.promised.Less(e) {
		c.setMeta(s, e, s.stamp)
		c.save(s, nil, nil)
	}
}

// commit applies an owner's write, a delta of pages, to the local copy and saves it. The argument
// result is the copy's pages after the write.
func (c *copies) commit(s *slot, b *protocol.Accept, result protocol.Pages) {
	c.setMeta(s, s.promiseToStore(b.Stamp.Epoch), b.Stamp)
	s.pages = result
	c.save(s, b.Pages, b.Removed)
}

// install replaces the whole copy with a newer one.
func (c *copies) install(s *slot, promised protocol.Epoch, stamp protocol.Stamp, pages []protocol.Page) {
	c.setMeta(s, s.promiseToStore(higher(promised, stamp.Epoch)), stamp)
	c.replacePages(s, pages)
}

// drop removes a copy, including its promise.
func (c *copies) drop(s *slot) {
	c.setMeta(s, protocol.Epoch{}, protocol.Stamp{})
	c.replacePages(s, nil)
}

// replacePages sets all pages of a slot and saves its copy. Of a large copy, only the pages that
// differ are written, because each activation begins by writing the same pages under a new epoch.
func (c *copies) replacePages(s *slot, pages []protocol.Page) {
	var changed []protocol.Page
	var removed []string
	if s.summary.Large {
		changed, removed = diffPages(s.pages.All(), pages)
	}
	s.pages = protocol.NewPages(pages)
	c.save(s, changed, removed)
}

// diffPages compares two sorted lists of pages. It returns the pages that are new or changed in
// the second, and the names of those that only the first has.
func diffPages(old, now []protocol.Page) (changed []protocol.Page, removed []string) {
	for len(old) > 0 && len(now) > 0 {
		switch order := strings.Compare(old[0].Name, now[0].Name); {
		case order < 0:
			removed = append(removed, old[0].Name)
			old = old[1:]
		case order > 0:
			changed = append(changed, now[0])
			now = now[1:]
		default:
			if old[0].Stamp != now[0].Stamp || old[0].Sum != now[0].Sum {
				changed = append(changed, now[0])
			}
			old = old[1:]
			now = now[1:]
		}
	}
	return append(changed, now...), append(removed, pageNames(old)...)
}

func pageNames(pages []protocol.Page) (names []string) {
	for i := range pages {
		names = append(names, pages[i].Name)
	}
	return names
}

// effective returns the promise that this member must honor for a slot's key: the key's own, or
// the floor that applies to all keys if that is higher. For a key without a promise of its own it is at
// least c.collected, because that may have been garbage-collected.
func (c *copies) effective(s *slot) protocol.Epoch {
	if s.promised.IsZero() && c.floor.Less(c.collected) {
		return c.collected
	}
	return higher(s.promised, c.floor)
}

// refusal returns the code with which to refuse e, an epoch below the key's effective promise.
// CodeRefused means that a higher epoch was definitely promised. CodeBelowFloor means that one may
// have been: e is only below c.floor or c.collected.
func (s *slot) refusal(e protocol.Epoch) protocol.Code {
	if e.Less(s.promised) {
		return protocol.CodeRefused
	}
	return protocol.CodeBelowFloor
}

// noteFill must precede the merge of pulled copies, and follow each floor that a source sends.
func (c *copies) noteFill() {
	if c.fillFloor.Less(c.floor) {
		c.fillFloor = c.floor
		c.writeMark(fillFloorMark, c.floor)
	}
}

// mayMissPromise reports whether a slot's state may have been pulled without the higher promise that
// marks it as uncommitted. That promise is lost if its replica has crashed while it was held.
func (c *copies) mayMissPromise(s *slot) bool {
	return !s.stamp.IsZero() && s.stamp.Epoch.Less(c.fillFloor)
}

// raiseFloor makes every key's promise here at least e.
func (c *copies) raiseFloor(e protocol.Epoch) {
	if !c.floor.Less(e) {
		return
	}
	c.assumeFloor(e)
	c.writeMark(floorMark, e)
}

// assumeFloor makes every key's promise here at least e. Unlike raiseFloor it writes no record,
// because e is already durable.
func (c *copies) assumeFloor(e protocol.Epoch) {
	c.floor = higher(c.floor, e)
	c.env.observe(c.floor) // or the next epoch would be refused
}

// assumeCollected makes the promise of all keys without a copy here at least e. Unlike
// raiseCollected it writes no record, because e is already durable.
func (c *copies) assumeCollected(e protocol.Epoch) {
	c.collected = higher(c.collected, e)
	c.env.observe(c.collected) // or the next epoch would be refused
}

// raiseCollected makes the promise of all keys without a copy here at least e.
func (c *copies) raiseCollected(e protocol.Epoch) {
	if c.collected.Less(e) {
		c.assumeCollected(e)
		c.writeMark(collectedMark, e)
	}
}

// floors returns the promises that this member has made for many keys at once, as pseudo-entries
// for the answer to a pull. One applies to all keys (c.floor), and one to all keys without a copy
// (c.collected). Zero epochs are left out.
func (c *copies) floors() (out []protocol.SentCopy) {
	if !c.floor.IsZero() {
		out = append(out, protocol.SentCopy{Meta: protocol.CopyMeta{Promised: c.floor}})
	}
	if !c.collected.IsZero() {
		out = append(out, protocol.SentCopy{Key: collectedMark, Meta: protocol.CopyMeta{Promised: c.collected}})
	}
	return out
}

// copyDetail is how much of a copy is sent to another member.
type copyDetail uint8

const (
	withoutPages copyDetail = iota // only its promise and stamp
	withPages
)

// sent returns a slot's copy in the form that is sent to other members.
func (c *copies) sent(s *slot, detail copyDetail) protocol.SentCopy {
	e := protocol.SentCopy{Key: s.id, Meta: s.meta(), Has: detail == withPages}
	if e.Has {
		e.Pages = c.give(s)
	}
	return e
}

// listed returns the key, promise and stamp of a scanned copy, without its pages, in the form that
// is sent to other members. e must be an entry of the index ByToken. The promise does not include
// c.floor, which is sent separately, so that the receiver gets the same sum.
func (c *copies) listed(e *protocol.Entry) protocol.SentCopy {
	return protocol.SentCopy{Key: e.Key, Meta: e.Meta}
}

// give returns all pages of a copy, to send to another member or to start an activation. It
// verifies their checksums, and stops the Core if one is wrong.
func (c *copies) give(s *slot) []protocol.Page {
	pages := s.pages.All()
	if !protocol.SoundPages(pages) {
		c.env.failCorrupt(s, "copy")
	}
	return pages
}

// pagesOf returns the pages of a scanned copy, from the cache or the store, with their checksums
// verified. e must be an entry of the index ByToken.
func (c *copies) pagesOf(e *protocol.Entry) []protocol.Page {
	if s := c.cached(e.Key); s != nil && s.loaded {
		return c.give(s)
	}
	pages, err := e.Copy.ReadPages()
	c.env.checkRead(e.Key, err)
	return pages
}

// subtractSorted returns the elements of a that are not in b.
func subtractSorted(a, b []string) (out []string) {
	for _, s := range a {
		if _, found := slices.BinarySearch(b, s); !found {
			out = append(out, s)
		}
	}
	return out
}

// hasUnindexed reports whether some copy of a type lacks the given mark of an index. It
// covers the stored copies of all shards, and the unwritten changes of this one.
func (c *copies) hasUnindexed(typ, mark string) bool {
	for change := range c.unwritten.all() {
		if s := change.slot; s.id.Type == typ && s.summary.IndexSet.IsMissing(mark) {
			return true
		}
	}
	return c.storage.Unindexed(typ, mark) > 0
}
