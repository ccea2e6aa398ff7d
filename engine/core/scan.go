package core

import (
	"cmp"
	"math"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

// scan visits the entries of this shard's index x in order, between two bounds. Unlike
// Storage.Scan, it also reflects the changes that the store does not have yet. It reports whether
// it reached the end. visit may change only the copy that it is given.
func (c *copies) scan(x protocol.Index, from protocol.Position, to uint64, visit func(*protocol.Entry) bool) (done bool) {
	// Begin at c.lowest[x]. Below it there are only deleted entries, which Pebble would have to
	// step over.
	fromStart := from.Compare(protocol.Position{At: c.lowest[x]}) <= 0
	if fromStart {
		from = protocol.Position{At: c.lowest[x]}
	}
	if from.At > to {
		return true
	}
	if fromStart {
		c.lowest[x] = to // assume that the range is empty; the first entry corrects this
	}
	// Merge the store's entries with the changes that it lacks. Without these, a source could
	// leave a promise or a write out of an answer that counts as complete.
	dirty := c.dirtyEntries(x, from, to)
	more := true
	c.env.cost += seekCost
	emit := func(e *protocol.Entry) bool {
		c.env.cost++
		c.lowest[x] = min(c.lowest[x], e.At)
		more = visit(e)
		return more
	}
	err := c.storage.Scan(c.env.shard, x, from, to, func(e *protocol.Entry) bool {
		for ; len(dirty) > 0 && dirty[0].Compare(e.Position) < 0; dirty = dirty[1:] {
			if !emit(&dirty[0]) {
				return false
			}
		}
		if c.isOutdatedInStore(x.KeyOf(e.Key)) {
			return true // dirty has its current entry, if there is one
		}
		return emit(e)
	})
	// An error stops the Core, so that a scan that has failed never counts as complete.
	c.env.checkRead(protocol.Key{}, err)
	for ; more && len(dirty) > 0; dirty = dirty[1:] {
		emit(&dirty[0])
	}
	return more
}

// scanKeys is like scan, for the copies in a range of protocol.ByToken.
func (c *copies) scanKeys(r protocol.KeyRange, visit func(*protocol.Entry) bool) (done bool) {
	isBeyond := false
	done = c.scan(protocol.ByToken, r.Start(), uint64(r.Last), func(e *protocol.Entry) bool {
		isBeyond = r.EndsBefore(e.Position)
		return !isBeyond && visit(e)
	})
	return done || isBeyond
}

// isOutdatedInStore reports whether the store may lack the last change of a key's copy, or may have a
// copy that the Core must not see yet.
func (c *copies) isOutdatedInStore(k protocol.Key) bool {
	s := c.cached(k)
	return s != nil && c.cache.isDirty(s) || c.spool.reservesKey(k)
}

// scanBackward is like scan, but visits the positions in [from, before), in descending order.
func (c *copies) scanBackward(x protocol.Index, from, before protocol.Position, visit func(protocol.Position) bool) {
	if from.Compare(before) >= 0 {
		return
	}
	dirty := c.dirtyEntries(x, from, before.At)
	dirty = slices.DeleteFunc(dirty, func(e protocol.Entry) bool { return e.Compare(before) >= 0 })
	slices.Reverse(dirty)
	more := true
	visitDirtyDownTo := func(p protocol.Position) {
		for ; more && len(dirty) > 0 && dirty[0].Compare(p) >= 0; dirty = dirty[1:] {
			more = visit(dirty[0].Position)
		}
	}
	failure := c.storage.ScanBackward(c.env.shard, x, from, before, func(p protocol.Position) bool {
		visitDirtyDownTo(p)
		if more && !c.isOutdatedInStore(x.KeyOf(p.Key)) {
			more = visit(p)
		}
		return more
	})
	c.env.checkRead(protocol.Key{}, failure)
	visitDirtyDownTo(from)
}

// dirtyEntries returns the sorted entries, in a range of an index, of the copies whose latest
// change may not have reached the store.
func (c *copies) dirtyEntries(x protocol.Index, from protocol.Position, to uint64) (out []protocol.Entry) {
	for change := range c.unwritten.all() {
		s := change.slot
		if change.seq != s.seq {
			continue // a later change of the same copy follows, and a copy must be listed only once
		}
		add := func(p protocol.Position) {
			if from.Compare(p) <= 0 && p.At <= to {
				out = append(out, protocol.Entry{Position: p, Meta: s.meta(), Changed: s.summary.Changed, Large: s.summary.Large, Copy: s})
			}
		}
		if at, ok := s.summary.At(x, uint64(s.token)); ok {
			add(protocol.Position{At: at, Key: s.id})
		}
		if x == protocol.ByTerm { // the only index with several entries for a copy
			for _, term := range s.terms {
				add(protocol.TermPosition(s.id, term))
			}
		}
	}
	slices.SortFunc(out, func(a, b protocol.Entry) int { return a.Compare(b.Position) })
	return out
}

// prefetch loads the local copies of the keys that another member has sent into the cache, with
// a scan for each run of neighbours in token order. That takes a third of the time of a seek for
// each. It leaves out large copies.
func (c *copies) prefetch(entries []protocol.SentCopy) {
	var wanted []protocol.Position
	for i := range entries {
		k := entries[i].Key
		isFloor := k == (protocol.Key{}) || k == collectedMark // a promise for many keys, not a copy; see floors
		cached := c.cached(k)
		switch token := k.Token(); {
		case isFloor, cached != nil && cached.loaded:
		case c.sums.isKnownEmptyAt(token, c.sums.placement.countsOf(k.Type)):
			// In newly gained ranges, a scan would read only the copies between them.
			c.cacheMissing(k)
		default:
			wanted = append(wanted, protocol.Position{At: uint64(token), Key: k})
		}
	}
	slices.SortFunc(wanted, protocol.Position.Compare)
	wanted = slices.Compact(wanted)
	for len(wanted) > 1 { // a scan for one key would save no seek
		wanted = c.prefetchRun(wanted)
	}
}

// prefetchRun loads the first of the wanted copies, up to a gap that costs more than a seek, and
// returns the others.
func (c *copies) prefetchRun(wanted []protocol.Position) (rest []protocol.Position) {
	gap := 0 // copies since the last wanted one
	done := c.scan(protocol.ByToken, wanted[0], wanted[len(wanted)-1].At, func(e *protocol.Entry) bool {
		for ; len(wanted) > 0 && wanted[0].Compare(e.Position) < 0; wanted = wanted[1:] {
			c.cacheMissing(wanted[0].Key) // the scan has passed it
		}
		if len(wanted) > 0 && wanted[0] == e.Position {
			wanted = wanted[1:]
			gap = 0
			if !e.Large { // hundreds of large copies would take too much memory
				c.slotOf(e)
			}
		}
		gap++
		return gap < seekCost
	})
	// Only a complete scan shows that the remaining keys have no copy.
	for ; done && len(wanted) > 0; wanted = wanted[1:] {
		c.cacheMissing(wanted[0].Key)
	}
	return wanted
}

// cacheMissing notes that the store has no copy of k, which saves a seek.
func (c *copies) cacheMissing(k protocol.Key) {
	if s := c.cache.entry(k); !s.loaded {
		c.fill(s, protocol.StoredCopy{}, nil)
	}
}

// pass is a scan of an index that is spread over many ticks, and is repeated periodically. The zero
// value begins at once.
type pass struct {
	next  protocol.Position
	to    uint64 // the highest At that it visits
	done  bool
	again protocol.Time // when the next pass may begin

	isRepeated bool // the next pass follows at once
}

// repeat makes a new pass begin as soon as none is under way.
func (p *pass) repeat() {
	p.isRepeated = true
	if p.done {
		*p = pass{}
	}
}

// isDue reports whether the pass is under way, or the next one may begin.
func (p *pass) isDue(now protocol.Time) bool { return !p.done || now >= p.again }

// advance does the next part of a periodic scan of index x, for at most Sizes.Walk entries, and
// reports whether the pass has ended. If visit returns false, the pass pauses and later visits the
// same entry again. The argument interval is the pause before the next pass.
//
// A pass keeps the upper bound to with which it began. If the bound followed a clock, a pass with a
// backlog would never end, and the entries that it has passed would not be visited again.
func (p *pass) advance(c *copies, x protocol.Index, to uint64, interval protocol.Time, visit func(*protocol.Entry) bool) (ended bool) {
	if p.done {
		*p = pass{}
	}
	p.to = cmp.Or(p.to, to)
	left := c.env.cfg.Sizes.Walk
	p.done = c.scan(x, p.next, p.to, func(e *protocol.Entry) bool {
		p.next = e.Position
		left--
		return left >= 0 && visit(e)
	})
	p.again = c.env.now + interval
	ended = p.done
	if p.isRepeated {
		p.repeat()
	}
	return ended
}

// rangeWalk is a scan of the copies in a token range that stops when its budget is used up, so
// that a long scan can be done in parts. A part ends at a position, not at a token: callers can
// compute any number of keys with the same token.
type rangeWalk struct {
	from    protocol.Position      // inclusive
	to      ring.Token             // inclusive
	endKey  protocol.Key           // see protocol.KeyRange
	budget  int                    // number of copies after which the part ends; at least 1
	selects func(p *location) bool // chooses the keys to visit by their location
	// visit is called for each selected copy. The part ends once it has returned false.
	visit func(e *protocol.Entry, p *location) bool
}

// These are the costs of reads and writes of the store. The unit is one entry of a scan.
const (
	seekCost  = 8
	writeCost = 4
)

// costOfBytes returns the further cost of reading or writing pages.
func costOfBytes(bytes int) int { return bytes / bytesPerCopy }

// run visits the selected copies in order, and seeks past the arcs that have no selected keys. It
// returns the first position that it has not covered, and whether that is beyond its range.
func (w rangeWalk) run(view *cluster, store *copies) (next protocol.Position, done bool) {
	keys := protocol.KeyRange{Last: w.to, EndKey: w.endKey}
	for next = w.from; w.budget > 0; w.budget -= seekCost {
		skipsRest := false
		reachedEnd := store.scanKeys(keys.From(next), func(e *protocol.Entry) bool {
			if w.budget <= 0 {
				next = e.Position
				return false
			}
			w.budget--
			t := ring.Token(e.At)
			if p := view.placeKey(t, e.Key); w.selects(p) {
				if !w.visit(e, p) {
					w.budget = 0
				}
				return true
			}
			last, seeks := w.skip(view, t)
			if seeks {
				next = startOf(last + 1)
				skipsRest = last >= w.to
			}
			return !seeks
		})
		if reachedEnd || skipsRest {
			return keys.End(), true
		}
	}
	return next, false
}

// startOf returns the position in protocol.ByToken before all copies with token t.
func startOf(t ring.Token) protocol.Position { return protocol.Position{At: uint64(t)} }

// position returns the position of the slot's copy in protocol.ByToken.
func (s *slot) position() protocol.Position { return protocol.Position{At: uint64(s.token), Key: s.id} }

// skip reports whether the scan can seek past the ring range that contains t, because it selects
// no key of any type there. If so, it returns the last token of that range.
func (w *rangeWalk) skip(view *cluster, t ring.Token) (last ring.Token, ok bool) {
	last = lastToken
	for _, counts := range view.placement.counts {
		p, arc := view.placeArc(t, counts)
		if w.selects(p) {
			return t, false
		}
		last = min(last, arc.Last)
	}
	return last, true
}

// lastAt is the upper bound that makes a scan run to the end of an index: the highest Position.At.
const lastAt = math.MaxUint64
