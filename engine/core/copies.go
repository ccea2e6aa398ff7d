package core

import (
	"cmp"

	"chainmail/ring"
)

// markType is the actor type of this package's own records in a store. Each shard has its own, see
// MarkOf.
const markType = "@core"

var (
	filledMark = Key{markType, "filled"} // Promised.Version: StepBegan of the step that was filled
	floorMark  = Key{markType, "floor"}  // Promised: the floor

	collectedMark = Key{markType, "forgotten"} // Promised: see copies.collected; also sent in pulls
)

// copies holds the copies that this member stores, and its promises for keys without a copy.
type copies struct {
	*cluster
	slots     table
	floor     Epoch         // every key's promise is at least this
	collected Epoch         // the promise of every key without a copy here; see tombstones.go
	empty     queue[slotAt] // copies without a state
	used      queue[slotAt] // slots that have to rest after a while, see use
	words     words
	looked    pageBuffer // for look and pack

	counted, skipped [][]keyed // for sum
}

func newCopies(c *cluster) *copies {
	x := &copies{cluster: c}
	x.slots.init(c.shards, c.run)
	return x
}

// slotAt is a slot in a queue, and the instant at which it came there or its copy last changed.
type slotAt struct {
	*slot
	at Time
}

func (c *copies) slot(k Key) *slot { return c.slotOf(tokenOf(k), k) }

// slotOf returns the slot of a key with this token. It makes one if there is none.
func (c *copies) slotOf(tok ring.Token, k Key) *slot {
	if s := c.slots.at(tok, k); s != nil {
		return s
	}
	return c.slots.add(tok, k)
}

// touch notes that a slot's copy has changed.
func (c *copies) touch(s *slot) {
	c.slots.seq++
	s.seq = c.slots.seq
	b := &c.slots.buckets[c.slots.bucketOf(s.token)]
	b.newest = s.seq
	*c.slots.latestAt(s.token) = s.seq
	s.changed = c.now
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
	c.put(Put{Key: s.id, Meta: s.meta()})
}

// install replaces the whole copy with a newer one.
func (c *copies) install(s *slot, promised Epoch, stamp Stamp, pages []Page) {
	c.set(s, promised, stamp, pages)
	c.touch(s)
	c.put(Put{Key: s.id, Meta: s.meta(), Full: true, Pages: pages})
}

func (c *copies) set(s *slot, promised Epoch, stamp Stamp, pages []Page) {
	s.stamp = stamp
	c.hold(s, NewPages(pages), false)
	s.above = higher(s.above, promised)
}

// drop forgets a copy altogether.
func (c *copies) drop(s *slot) {
	c.closeOffer(s)
	s.stamp, s.packed = Stamp{}, ""
	if s.live != &packedLive {
		s.above, s.loose = Epoch{}, Pages{}
	}
	c.touch(s)
	c.put(Put{Key: s.id, Drop: true})
	c.slots.release(s)
}

func (c *copies) closeOffer(s *slot) {
	if s.offer != nil {
		s.offer = nil
		c.slots.offers--
	}
}

// effective returns the promise that counts for a slot's key: its own, or the member's floor if
// that is higher. A key without a copy has also promised what remains of forgotten keys.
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

// refusal returns the answer to an epoch below a key's promise. CodeRefused means that the key
// itself has promised more. CodeCollected means that it may have, but nothing of the key is here.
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
	c.put(Put{Key: c.ownMark(floorMark), Meta: CopyMeta{Promised: e}})
}

// raiseCollected makes the promise of all keys without a copy here at least e.
func (c *copies) raiseCollected(e Epoch) {
	if c.collected.Less(e) {
		c.collected = e
		c.number = max(c.number, e.Number) // or the next epoch would be refused
		c.put(Put{Key: c.ownMark(collectedMark), Meta: CopyMeta{Promised: e}})
	}
}

// floors returns what this member has promised for keys without a copy.
func (c *copies) floors() (out []SentCopy) {
	for _, e := range [...]SentCopy{{Meta: CopyMeta{Promised: c.floor}}, {Key: collectedMark, Meta: CopyMeta{Promised: c.collected}}} {
		if !e.Meta.Promised.IsZero() {
			out = append(out, e)
		}
	}
	return out
}

// entry returns a copy for a message. Its pages are unpacked into r.
func (c *copies) entry(r *pageBuffer, s *slot, pages bool) SentCopy {
	e := SentCopy{Key: s.id, Meta: CopyMeta{c.ownPromise(s), s.stamp}, Has: pages}
	if pages {
		e.Pages = c.checked(s, c.lendIn(r, s))
	}
	return e
}

// give returns all pages of a copy, for another member or for an activation that begins. If a page
// is corrupt, this Core ends.
func (c *copies) give(s *slot) []Page { return c.checked(s, c.lend(s)) }

func (c *copies) checked(s *slot, ps []Page) []Page {
	readLarge(ps)
	if !SoundPages(ps) {
		c.spoiled(s, "copy")
	}
	return ps
}

func (c *copies) spoiled(s *slot, what string) {
	c.corrupt = cmp.Or(c.corrupt, &Corrupt{Key: s.id, Stamp: s.stamp, What: what})
}
