package core

import (
	"slices"

	"chainmail/engine/protocol"
)

// A replica need not read its copy of a cold key, if the owner's is the same. The request has the sum of the
// key's bucket at the owner, and an equal sum proves that both have the same stamp and promise. Copies
// with the same stamp have the same pages, so a Prepare brings small ones along.
//
// Only the owner then reads its disk. The pages in the Prepare alone gain 70% in the row million/write.

// sumForRequest returns the sum for a request that names the given stamp, or zero if the local copy has
// another stamp or a higher promise.
func (c *copies) sumForRequest(s *slot, stamp protocol.Stamp) protocol.Sum {
	if s.meta() != (protocol.CopyMeta{Promised: stamp.Epoch, Stamp: stamp}) {
		return protocol.Sum{}
	}
	sum, _ := c.sums.ofBucket(s.token, s.id.Type)
	return sum
}

// attachCopy adds the local copy to a Prepare, if that can spare the replicas a read.
func (c *copies) attachCopy(s *slot, b *protocol.Prepare) {
	// The store indexes a tombstone by the time of its last change, which only the replica's own record has.
	isTombstone := s.hasCopy() && !s.summary.HasState
	if !c.env.cfg.Durable || isTombstone || s.summary.Large {
		return
	}
	b.BucketSum = c.sumForRequest(s, b.Have)
	if !b.BucketSum.IsZero() {
		b.Pages = s.pages.All()
	}
}

// isKnownBySum reports whether a key is not cached, and the sum from its owner proves that the stored copy
// has the given stamp and no higher promise.
func (c *copies) isKnownBySum(k protocol.Key, stamp protocol.Stamp, sum protocol.Sum) bool {
	// The sums show neither a held promise, nor an activation, nor that a change is unwritten. Each pins its slot.
	if c.cached(k) != nil {
		return false
	}
	own, isBuilt := c.sums.ofBucket(k.Token(), k.Type)
	// An owner without a sum sends zero, which is also that of an empty bucket.
	return isBuilt && own == sum && (!sum.IsZero() || stamp.IsZero())
}

// awaitProbed is like await, but the result may lack the pages, and must not be modified.
func (c *copies) awaitProbed(m *protocol.Message, b *protocol.Probe) *slot {
	if c.isKnownBySum(b.Key, b.Stamp, b.BucketSum) {
		return &slot{id: b.Key, token: b.Key.Token(), promised: b.Stamp.Epoch, stamp: b.Stamp}
	}
	return c.await(m, b.Key)
}

// awaitPrepared is like await, but takes the copy from the Prepare if that has the same one.
func (c *copies) awaitPrepared(m *protocol.Message, b *protocol.Prepare) *slot {
	if !c.isKnownBySum(b.Key, b.Have, b.BucketSum) || !protocol.SoundPages(b.Pages) {
		return c.await(m, b.Key)
	}
	s := c.cache.use(b.Key)
	meta := protocol.CopyMeta{Promised: b.Have.Epoch, Stamp: b.Have}
	// A later time of the last change only makes the dedup table last longer.
	c.fill(s, protocol.StoredCopy{Key: b.Key, Meta: meta, Changed: c.uptime(), Pages: slices.Clone(b.Pages)}, nil)
	return s
}
