package core

import (
	"cmp"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

// Spool asks the caller to add new copies to the shard's spool, which is not part of the store yet.
// They ascend in protocol.ByToken, and follow the earlier ones. They continue a token only if that has one actor
// and its records. It needs exactly one Spooled.
type Spool struct {
	Shard int
	Puts  []protocol.Put
}

// Spooled answers a Spool.
type Spooled struct {
	Shard int
	protocol.SpoolSize
}

// Ingest permits the caller to add the shard's spool to the store, atomically. That may take any time,
// and need not keep its place among the Persists. It needs exactly one Ingested.
type Ingest struct{ Shard int }

// Ingested answers an Ingest, once the copies are durable. The spool is empty then.
type Ingested struct{ Shard int }

func (*Spool) IsEffect()   {}
func (*Ingest) IsEffect()  {}
func (*Spooled) IsInput()  {}
func (*Ingested) IsInput() {}

// spool tracks the copies of a bulk copy that are on their way to the store, past the cache and the
// Persists. The store writes them as sorted tables in the background, and later ingests these.
//
//	empty ──add──► open ──seal──► sealed ──Ingest──► ingesting ──Ingested──► empty
//
// An ingested copy replaces whatever the store has of its key. So the token of each spooled copy is
// reserved, for the types with its replica counts. Of the first token, only the keys from the first copy on are
// reserved, so that the records of one actor may take several spools. For what is reserved, this holds:
//   - It had no copy when it was reserved, and the key had no change that the store lacked.
//   - The Core stores nothing there, and counts in no quorum for it.
//   - The Core reads nothing there, because the store may have the copies before Ingested says so.
//
// So for the rest of the Core, all copies arrive in the Step of Ingested, like one late answer to a pull.
// That is why no change of the placement has to cancel a spool. Whatever needs a reserved token seals
// the spool, and tries again later.
type spool struct {
	env *env

	copies            []spooledCopy // by token
	firstKey, lastKey protocol.Key  // of the first and the last copy
	isMixed           bool          // the last token has the copies of several actors
	placement         *placement    // when the first was added
	counts            replicaCounts // of their types, in that placement
	// missed lists the reserved keys that the cache knows as missing.
	missed []protocol.Key

	memoryBytes int  // here and in the store
	isWriting   bool // a Spool is unanswered
	isSealed    bool // it takes no more copies
}

// spooledCopy is what the sums need of a copy.
type spooledCopy struct {
	token ring.Token
	hash  protocol.Sum
}

const (
	// maxSpoolBytes bounds the memory of a shard's spool, which has about 20 copies in each KiB. Larger
	// ones would make the Step of Ingested too long.
	maxSpoolBytes = 2 << 20
	// spooledCopyBytes is the size of a spooledCopy.
	spooledCopyBytes = 24
)

func (sp *spool) isEmpty() bool { return len(sp.copies) == 0 }

// isReady reports whether the spool can take copies now.
func (sp *spool) isReady() bool { return !sp.isWriting && !sp.isSealed }

// start returns the position of the first copy. The spool must not be empty.
func (sp *spool) start() protocol.Position {
	return protocol.Position{At: uint64(sp.copies[0].token), Key: sp.firstKey}
}

func (sp *spool) endsWith(t ring.Token) bool {
	return !sp.isEmpty() && sp.copies[len(sp.copies)-1].token == t
}

// isBefore reports whether the next Spool may begin with c.
func (sp *spool) isBefore(c receivedCopy) bool {
	if sp.isEmpty() {
		return true
	}
	// The store sorts the pages of the keys with one token in another order than these keys. Only for an
	// actor and its records are both the same.
	breaksPages := sp.endsWith(c.token) && (sp.isMixed || c.Key.Actor() != sp.lastKey.Actor())
	last := receivedCopy{&protocol.SentCopy{Key: sp.lastKey}, sp.counts, sp.copies[len(sp.copies)-1].token}
	return c.counts == sp.counts && last.compare(c) < 0 && !breaksPages
}

// reserves reports whether the spool has reserved the key k, which has the token t.
func (sp *spool) reserves(t ring.Token, k protocol.Key) bool {
	_, isFound := slices.BinarySearchFunc(sp.copies, t, func(c spooledCopy, t ring.Token) int { return cmp.Compare(c.token, t) })
	return isFound && sp.placement.countsOf(k.Type) == sp.counts && sp.start().Compare(protocol.Position{At: uint64(t), Key: k}) <= 0
}

// reservesKey is like reserves, but computes the token only if it needs it.
func (sp *spool) reservesKey(k protocol.Key) bool {
	return !sp.isEmpty() && sp.reserves(k.Token(), k)
}

// write passes the Puts of the copies that were last reserved on to the store.
func (sp *spool) write(puts []protocol.Put) {
	sp.isWriting = true
	sp.env.emit(&Spool{Shard: sp.env.shard, Puts: puts})
}

// written handles the answer to write.
func (sp *spool) written(in *Spooled) {
	sp.isWriting = false
	sp.memoryBytes = in.MemoryBytes + cap(sp.copies)*spooledCopyBytes
	isFull := in.IsFull || sp.memoryBytes >= min(sp.env.perShard(sp.env.cfg.Limits.CacheBytes/2), sp.env.cfg.Sizes.SpoolBytes)
	if sp.isSealed || isFull {
		sp.isSealed = true
		sp.env.emit(&Ingest{Shard: sp.env.shard})
	}
}

// seal has the spool ingested as soon as possible, unless it is empty.
func (sp *spool) seal() {
	if sp.isEmpty() || sp.isSealed {
		return
	}
	sp.isSealed = true
	if !sp.isWriting {
		sp.env.emit(&Ingest{Shard: sp.env.shard})
	}
}

// isKnownEmptyFrom reports whether the token t is known to have no copy from the key k on, of the types with the
// replica counts of k. The sums must be built.
func (c *copies) isKnownEmptyFrom(t ring.Token, k protocol.Key) bool {
	return c.sums.isKnownEmptyAt(t, c.sums.placement.countsOf(k.Type)) || c.spool.reserves(t, k)
}

// mayReserve reports whether a copy of k may go into the spool, if its token is empty from k on.
func (c *copies) mayReserve(k protocol.Key) bool {
	// A cached key may have a drop or a Load under way, which the ingestion must not overtake.
	return c.cached(k) == nil
}

// reserve reserves the token t for a copy that was received under the placement p, and returns its Put.
func (c *copies) reserve(t ring.Token, e *protocol.SentCopy, p *placement) protocol.Put {
	sp := &c.spool
	if sp.isEmpty() {
		sp.placement = p
		sp.firstKey = e.Key
		sp.counts = p.countsOf(e.Key.Type)
	}
	sp.isMixed = sp.endsWith(t) && (sp.isMixed || e.Key.Actor() != sp.lastKey.Actor())
	sp.lastKey = e.Key
	meta := protocol.CopyMeta{Promised: higher(e.Meta.Promised, e.Meta.Stamp.Epoch), Stamp: e.Meta.Stamp}
	sp.copies = append(sp.copies, spooledCopy{t, c.sums.hasher.hash(e.Key, meta)})
	put := protocol.NewCopy(e.Key, c.env.shard, meta, c.uptime(), e.Pages)
	if put.After.Large {
		c.largest.note(e.Key, put.After.Bytes)
	}
	c.env.cost += 1 + costOfBytes(put.After.Bytes)
	return put
}

// releaseSpool ends the reservation after the ingestion, so that the Core sees the new copies.
func (c *copies) releaseSpool() {
	sp := c.spool
	c.spool = spool{env: c.env}
	if c.sums.isBuilt && c.sums.fits(sp.placement) {
		table := c.sums.table(sp.counts)
		from := sp.start()
		var ofToken rangeSum
		for _, x := range sp.copies {
			if uint64(x.token) != from.At {
				c.sums.addFrom(table, from, ofToken)
				from = startOf(x.token)
				ofToken = rangeSum{}
			}
			ofToken.add(x.hash, 1)
		}
		c.sums.addFrom(table, from, ofToken)
	} else {
		// The sums were begun again meanwhile, and their scan has skipped the reserved tokens.
		c.sums = newSums(c.sums.placement, c.env.cfg.Sizes.BucketBits)
	}
	clear(c.lowest[:]) // or scans would begin above the new entries
	for _, k := range sp.missed {
		if s := c.cached(k); s != nil {
			// A write on top of the missing copy could take the stamp or the promise back.
			s.loaded = false
			if c.cache.isPinned(s) { // work in progress relies on a loaded slot
				c.load(s)
			}
		}
	}
}

// ingested handles the end of an ingestion.
func (c *Core) ingested() {
	isSamePlacement := c.copies.spool.placement.Version == c.cluster.placement.Version
	c.copies.releaseSpool()
	if !isSamePlacement {
		// The copies may be orphans by now. The sweep has not seen them, and no equal sum covers them.
		c.sweep.restart()
	}
	c.receiver.tick()
}

// needsReservedKey reports whether a message has a copy that this member may not store now. If so, it
// seals the spool.
func (r *receiver) needsReservedKey(b protocol.Body) bool {
	var entries []protocol.SentCopy
	switch b := b.(type) {
	case *protocol.RangesDiffed:
		entries = b.Entries
	case *protocol.KeyPulled:
		entries = b.Entries
	case *protocol.Fetched:
		entries = b.Entries
	}
	sp := &r.copies.spool
	if !slices.ContainsFunc(entries, func(e protocol.SentCopy) bool { return sp.reservesKey(e.Key) }) {
		return false
	}
	sp.seal()
	return true
}
