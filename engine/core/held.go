package core

import "chainmail/engine/protocol"

// A promise is nearly always followed by a commit of its epoch, which stores it. So a replica holds it in
// memory until then, and answers without a sync. That halves the records and the syncs of a cold write.
//
// The disk has only a ceiling above all held promises of the shard. After a crash, the ceiling becomes the
// floor. So the next process refuses whatever a lost promise would have refused.
//
//	            Prepare         commit, maxHoldTime, new placement, Stop
//	stored ───────────► held ───────────────────────────────────────────► stored
//	                      └──── crash ──► the floor rises to the ceiling
//
// A floor applies to all keys: it ends their activations, and turns their repairs into writes. So the
// ceiling stays close to the epochs in use, and is removed when no promise is held.
//
// The store, the sums and the answers to pulls have only stored promises. That is enough for a receiver:
// it must learn the promises from before its fence, and each new placement stores those.

var ceilingMark = protocol.Key{Type: protocol.MarkType, Name: "ceiling"} // Promised holds heldPromises.ceiling

const (
	// maxHoldTime bounds how long a promise without a commit pins its slot.
	maxHoldTime = 500 * ms
	// ceilingHeadroom is how many epochs a new ceiling is above the highest promise. It is raised when half
	// of them are used, so that no answer has to wait for it.
	ceilingHeadroom = 512
	// ceilingTTL is how long a ceiling outlasts the last held promise. The next promise waits for a sync.
	ceilingTTL = 10 * second
)

// heldPromises has the promises of a shard that are only in memory, and their ceiling.
type heldPromises struct {
	byAge     queue[*heldPromise]
	lastAt    protocol.Time // when the last one was given
	isStopped bool          // no further promise may be held; see Stop

	ceiling        protocol.Epoch // above all of them; zero: there are none
	ceilingSeq     uint64         // Put.Seq of its record
	durableCeiling protocol.Epoch // the disk has this ceiling, or a higher one
}

// heldPromise records that slot.promised is not stored yet.
type heldPromise struct {
	slot   *slot          // nil once the promise is stored, so that an evicted slot is freed
	stored protocol.Epoch // the lower promise that the copy has
	until  protocol.Time
}

// holdPromise is like promise, but stores at most a higher ceiling. It reports whether the disk already
// has all that an answer relies on: a ceiling above e, and the latest copy.
func (c *copies) holdPromise(s *slot, e protocol.Epoch) (isDurable bool) {
	h := &c.held
	if h.ceilingSeq <= c.storage.Written(c.env.shard) {
		h.durableCeiling = h.ceiling
	}
	if !epochAfter(e, ceilingHeadroom/2).Less(h.ceiling) {
		c.writeCeiling(epochAfter(e, ceilingHeadroom))
	}
	h.lastAt = c.env.now
	if s.held == nil && s.promised.Less(e) {
		s.held = &heldPromise{slot: s, stored: s.promised, until: c.env.now + maxHoldTime}
		h.byAge.push(s.held)
	}
	s.promised = e
	return e.Less(h.durableCeiling) && !c.cache.isDirty(s)
}

// epochAfter returns an epoch above the next n that follow e at its version.
func epochAfter(e protocol.Epoch, n uint64) protocol.Epoch {
	return protocol.Epoch{Version: e.Version, Number: protocol.EpochNumber(protocol.CountOf(e.Number)+n+1, 0)}
}

// moveCeilingTo raises a ceiling to a new placement version, in the same sync as that placement. The keys
// that it moves would otherwise wait for another sync.
func (c *copies) moveCeilingTo(version uint64) {
	if e := c.held.ceiling; !e.IsZero() && e.Version < version {
		c.writeCeiling(protocol.Epoch{Version: version, Number: e.Number})
	}
}

func (c *copies) writeCeiling(e protocol.Epoch) {
	c.writeMark(ceilingMark, e)
	c.held.ceiling = e
	c.held.ceilingSeq = c.seq
}

// expireHeldPromises stores the promises that no commit has followed in time, and removes an unused ceiling.
func (c *copies) expireHeldPromises() {
	c.storeHeldPromises(c.env.now)
	if c.env.now-c.held.lastAt > ceilingTTL {
		c.removeCeiling()
	}
}

// storeHeldPromises stores the promises whose maxHoldTime ends by the given time.
func (c *copies) storeHeldPromises(by protocol.Time) {
	for q := &c.held.byAge; q.len() > 0 && q.peek().until <= by; {
		if s := q.pop().slot; s != nil {
			c.setMeta(s, s.promised, s.stamp)
			c.save(s, nil, nil)
		}
	}
}

func (c *copies) storeAllHeldPromises() { c.storeHeldPromises(c.env.now + maxHoldTime) }

// removeCeiling stores all held promises, so that a restart need not raise the floor.
func (c *copies) removeCeiling() {
	if c.held.ceiling.IsZero() {
		return
	}
	c.storeAllHeldPromises()
	c.writeCeiling(protocol.Epoch{})
	c.held.durableCeiling = protocol.Epoch{}
}

// HasCeiling reports whether a restart may raise the floor. It becomes false soon after a Stop.
func (c *Core) HasCeiling() bool {
	h := &c.copies.held
	return !h.ceiling.IsZero() || c.copies.storage.Written(c.env.shard) < h.ceilingSeq
}
