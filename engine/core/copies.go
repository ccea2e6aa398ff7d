package core

import "chainmail/ring"

// markType is the reserved actor type under which this package stores its own metadata records
// (marks). Each shard has its own records, see MarkOf.
const markType = "@core"

var (
	filledMark = Key{markType, "filled"} // Promised.Version holds StepBegan of the last filled step
	floorMark  = Key{markType, "floor"}  // Promised holds copies.floor

	collectedMark = Key{markType, "forgotten"} // Promised holds copies.collected; also sent in pulls
)

// copies holds the copies that this member stores, and its promises for keys without a copy.
type copies struct {
	env *env

	slots     table
	floor     Epoch         // lower bound of every key's promise
	collected Epoch         // implicit promise of every key without a copy here; see tombstones.go
	used      queue[slotAt] // recently used slots, to be packed later; see use
	words     words
	looked    pageBuffer // scratch buffer for look and pack

	counted, skipped [][]keyed // scratch buffers for sum
}

func newCopies(e *env) *copies {
	c := &copies{env: e}
	c.slots.init(e.shards, e.run)
	return c
}

// slotAt is a queued slot, with the time at which it was queued or its copy last changed.
type slotAt struct {
	*slot
	at Time
}

func (c *copies) slot(k Key) *slot { return c.slotOf(tokenOf(k), k) }

// slotOf returns the slot of k, and creates it if needed. tok must be the token of k.
func (c *copies) slotOf(tok ring.Token, k Key) *slot {
	if s := c.slots.at(tok, k); s != nil {
		return s
	}
	return c.slots.add(tok, k)
}

// touch must be called after a slot's copy has changed. It updates the change sequence numbers,
// the range digest and the indexes.
func (c *copies) touch(s *slot) {
	c.slots.seq++
	s.seq = c.slots.seq
	b := &c.slots.buckets[c.slots.bucketOf(s.token)]
	b.newest = s.seq
	*c.slots.latestAt(s.token) = s.seq
	s.changed = c.env.now
	b.sum -= s.sum
	if s.hasCopy() {
		s.sum = sumCopy(s, s.promised())
		c.slots.index(s)
	} else {
		s.sum = 0
		c.slots.unindex(s)
	}
	b.sum += s.sum
	c.slots.setNamed(s, s.hasState())
	if s.live != &packedLive {
		c.use(s)
	}
}

// promise raises a slot's promise to e, if that is higher. The caller checks that this is allowed.
func (c *copies) promise(s *slot, e Epoch) {
	if !s.promised().Less(e) {
		return
	}
	c.use(s).above = e
	c.touch(s)
	c.env.put(Put{Key: s.id, Meta: s.meta()})
}

// install replaces the whole copy with a newer one.
func (c *copies) install(s *slot, promised Epoch, stamp Stamp, pages []Page) {
	c.set(s, promised, stamp, pages)
	c.touch(s)
	c.env.put(Put{Key: s.id, Meta: s.meta(), Full: true, Pages: pages})
}

func (c *copies) set(s *slot, promised Epoch, stamp Stamp, pages []Page) {
	s.stamp = stamp
	c.hold(s, NewPages(pages), false)
	s.above = higher(s.above, promised)
}

// drop removes a copy, including its promise, from memory and from the store.
func (c *copies) drop(s *slot) {
	c.closeOffer(s)
	s.stamp, s.packed = Stamp{}, ""
	if s.live != &packedLive {
		s.above, s.loose = Epoch{}, Pages{}
	}
	c.touch(s)
	c.env.put(Put{Key: s.id, Drop: true})
	c.slots.release(s)
}

// openOffer makes o the offer of its slot, in place of any other.
func (c *copies) openOffer(o *offer) {
	c.closeOffer(o.slot)
	c.use(o.slot).offer = o
	c.slots.offers++
}

func (c *copies) closeOffer(s *slot) {
	if s.offer != nil {
		s.offer = nil
		c.slots.offers--
	}
}

// effective returns the promise that applies to a slot's key: the higher of its own promise and
// the floor. For a key without a copy it is at least c.collected, because the key's promise may
// have been garbage-collected.
func (c *copies) effective(s *slot) Epoch {
	if !s.hasCopy() && c.floor.Less(c.collected) {
		return c.collected
	}
	return c.ownPromise(s)
}

// ownPromise returns a slot's promise, or the member's floor if that is higher.
func (c *copies) ownPromise(s *slot) Epoch {
	return higher(s.promised(), c.floor)
}

// refusal returns the code with which to refuse e, an epoch below the key's effective promise.
// CodeRefused means that a higher epoch was definitely promised. CodeCollected means that one may
// have been: the key has no copy here, and e is only below c.collected.
func (c *copies) refusal(s *slot, e Epoch) Code {
	if s.hasCopy() || e.Less(c.floor) {
		return CodeRefused
	}
	return CodeCollected
}

// raiseFloor makes every key's promise here at least e.
func (c *copies) raiseFloor(e Epoch) {
	if !c.floor.Less(e) {
		return
	}
	c.floor = e
	c.env.put(Put{Key: c.env.ownMark(floorMark), Meta: CopyMeta{Promised: e}})
}

// assumeFloor is like raiseFloor for an epoch that is already durable, so it writes no record.
func (c *copies) assumeFloor(e Epoch) { c.floor = higher(c.floor, e) }

// assumeCollected is like raiseCollected for an epoch that is already durable.
func (c *copies) assumeCollected(e Epoch) {
	c.collected = higher(c.collected, e)
	c.env.observe(c.collected) // or the next epoch would be refused
}

// raiseCollected makes the promise of all keys without a copy here at least e.
func (c *copies) raiseCollected(e Epoch) {
	if c.collected.Less(e) {
		c.assumeCollected(e)
		c.env.put(Put{Key: c.env.ownMark(collectedMark), Meta: CopyMeta{Promised: e}})
	}
}

// floors returns the non-zero ones of c.floor and c.collected, as pseudo-entries for the answer to
// a Pull. They stand for this member's promises for keys without a copy.
func (c *copies) floors() (out []SentCopy) {
	for _, e := range [...]SentCopy{{Meta: CopyMeta{Promised: c.floor}}, {Key: collectedMark, Meta: CopyMeta{Promised: c.collected}}} {
		if !e.Meta.Promised.IsZero() {
			out = append(out, e)
		}
	}
	return out
}

// entry returns the slot's copy as a SentCopy. If pages is true, it includes the pages, and
// unpacks them into r if they are packed.
func (c *copies) entry(r *pageBuffer, s *slot, pages bool) SentCopy {
	e := SentCopy{Key: s.id, Meta: CopyMeta{c.ownPromise(s), s.stamp}, Has: pages}
	if pages {
		e.Pages = c.checked(s, c.lendIn(r, s))
	}
	return e
}

// give returns all pages of a copy, to send to another member or to start an activation. It
// verifies their checksums, and stops the Core if one is wrong.
func (c *copies) give(s *slot) []Page { return c.checked(s, c.lend(s)) }

func (c *copies) checked(s *slot, ps []Page) []Page {
	readLarge(ps)
	if !SoundPages(ps) {
		c.env.spoiled(s, "copy")
	}
	return ps
}
