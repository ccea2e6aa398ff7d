package core

import (
	"cmp"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

// reorderBuffer holds the copies that a bulk copy has received, until they are stored. Several sources
// answer at once, but the spool needs one sequence in token order.
type reorderBuffer struct {
	ready   []receivedCopy // in order; no missing range comes before them
	pending []receivedCopy
	bytes   int
}

type receivedCopy struct {
	*protocol.SentCopy
	counts replicaCounts
	token  ring.Token
}

// compare orders copies like Assignment.ranges, and those with one token like protocol.ByToken.
func (c receivedCopy) compare(o receivedCopy) int {
	if c.token != o.token || c.counts != o.counts {
		return cmp.Or(c.counts.compare(o.counts), cmp.Compare(c.token, o.token))
	}
	return protocol.Position{Key: c.Key}.Compare(protocol.Position{Key: o.Key})
}

func (b *reorderBuffer) isEmpty() bool { return len(b.ready)+len(b.pending) == 0 }

func (b *reorderBuffer) add(entries []protocol.SentCopy, w replicaCounts) {
	b.pending = slices.Grow(b.pending, len(entries))
	for i := range entries {
		if e := &entries[i]; e.Has { // nothing is fetched for a bulk copy
			b.pending = append(b.pending, receivedCopy{e, w, e.Key.Token()})
			b.bytes += e.Size()
		}
	}
}

// release makes the copies before a range ready, or all if that is nil.
func (b *reorderBuffer) release(before *assignedRange) {
	slices.SortFunc(b.pending, receivedCopy.compare)
	n := len(b.pending)
	if before != nil {
		n, _ = slices.BinarySearchFunc(b.pending, before, func(c receivedCopy, x *assignedRange) int { return -x.compare(c.counts, c.token) })
	}
	b.ready = append(b.ready, b.pending[:n]...)
	b.pending = slices.Delete(b.pending, 0, n)
}

func (b *reorderBuffer) pop() receivedCopy {
	c := b.ready[0]
	b.ready[0] = receivedCopy{} // frees its message
	b.ready = b.ready[1:]
	b.bytes -= c.Size()
	return c
}

// chargeMemory counts what the bulk copies hold against the budget of the cache.
func (r *receiver) chargeMemory() {
	bytes := r.step.bulk.received.bytes + r.refill.bulk.received.bytes + r.copies.spool.memoryBytes
	r.env.total.KeyCache.Charge(bytes - r.chargedBytes)
	r.chargedBytes = bytes
}

// spoolingFill returns the fill that may add to the spool, or nil. Two would break the token order.
func (r *receiver) spoolingFill() *session {
	switch {
	case len(r.step.bulk.leftovers) > 0 || !r.copies.sums.isBuilt:
		return nil
	case r.refill.on && r.phaseOf(&r.refill) == copying:
		return &r.refill
	case r.step.on:
		return &r.step
	}
	return nil
}

// storeCopies stores a bounded part of the ready copies of f. New ones go into the spool. The others are
// merged into the local copies, like those of any other pull.
func (r *receiver) storeCopies(f *session) {
	buffer := &f.bulk.received
	sp := &r.copies.spool
	maySpool := r.spoolingFill() == f
	if len(buffer.ready) == 0 || maySpool && !sp.isReady() {
		return // Spooled or Ingested continues
	}
	if r.cluster.isFull(r.env.cfg.Self) {
		return // the rounds that were under way must not use up the reserve
	}
	if first := buffer.ready[0]; maySpool && !sp.isBefore(first.token, first.counts) {
		sp.seal()
		return
	}
	sizes := &r.env.cfg.Sizes
	puts := make([]protocol.Put, 0, min(len(buffer.ready), sizes.PullScan))
	var merged []protocol.SentCopy
	var last receivedCopy
	for n := 0; len(buffer.ready) > 0; n++ {
		next := buffer.ready[0]
		breaksOrder := n > 0 && (next.counts != last.counts || next.compare(last) <= 0)
		isLong := n >= sizes.PullScan || len(merged) >= sizes.PullEntries
		// The next part must begin with a higher token, so this one does not end within a token.
		if breaksOrder || isLong && next.token != last.token {
			break
		}
		last = buffer.pop()
		if maySpool && r.isNew(last) {
			puts = append(puts, r.copies.reserve(last.token, last.SentCopy, r.cluster.placement))
			r.countTaken(f, last.SentCopy)
		} else {
			merged = append(merged, *last.SentCopy)
		}
	}
	// A bulk copy may be incomplete. The comparison finds what is left out here.
	merged = slices.DeleteFunc(merged, func(e protocol.SentCopy) bool { return sp.reservesKey(e.Key) })
	r.mergeCopies(f, "", merged)
	if len(puts) > 0 {
		sp.write(puts)
	} else if len(buffer.ready) > 0 {
		r.env.resume()
	}
}

// isNew reports whether a received copy is a state that this member needs, and of which it has nothing.
func (r *receiver) isNew(c receivedCopy) bool {
	p := r.cluster.placeKey(c.token, c.Key)
	hasCounts := r.cluster.placement.countsOf(c.Key.Type) == c.counts
	// A reservation would take a filled key out of its quorums.
	return hasCounts && !c.Meta.Stamp.IsZero() && p.staysHere && !r.filledArc(p) && r.copies.mayReserve(c.token, c.Key)
}

// countTaken counts a state that the fill f has stored.
func (r *receiver) countTaken(f *session, e *protocol.SentCopy) {
	r.taken++
	f.hasFilled = true
	f.bulk.progress.keys++
	f.bulk.progress.bytes += e.Size()
}
