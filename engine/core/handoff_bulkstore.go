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

// release makes the copies ready that come before a key of the first token of a range, or all if that is nil.
func (b *reorderBuffer) release(before *assignedRange, k protocol.Key) {
	slices.SortFunc(b.pending, receivedCopy.compare)
	n := len(b.pending)
	if before != nil {
		end := receivedCopy{&protocol.SentCopy{Key: k}, before.counts, before.First}
		n, _ = slices.BinarySearchFunc(b.pending, end, receivedCopy.compare)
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

// chargeMemory counts what the bulk copies and the parts of buckets hold against the budget of the cache.
func (r *receiver) chargeMemory() {
	bytes := r.step.bulk.received.bytes + r.refill.bulk.received.bytes + r.copies.spool.memoryBytes + r.copies.sums.partBytes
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
	first := buffer.ready[0]
	resumes := maySpool && r.mayResumeToken(buffer.ready)
	// Only the first token of a spool is reserved in part.
	if maySpool && !sp.isBefore(first) || resumes && !sp.isEmpty() {
		sp.seal()
		return
	}
	sizes := &r.env.cfg.Sizes
	puts := make([]protocol.Put, 0, min(len(buffer.ready), sizes.PullScan))
	var merged []protocol.SentCopy
	var last receivedCopy
	continuesToken := maySpool && sp.endsWith(first.token)
	for n := 0; len(buffer.ready) > 0; n++ {
		next := buffer.ready[0]
		breaksOrder := n > 0 && (next.counts != last.counts || next.compare(last) <= 0)
		breaksPages := continuesToken && next.token == first.token && next.Key.Actor() != first.Key.Actor() // see spool.isBefore
		isLong := n >= sizes.PullScan || len(merged) >= sizes.PullEntries
		if breaksOrder || breaksPages || isLong {
			break
		}
		last = buffer.pop()
		isEmpty := resumes && last.token == first.token || maySpool && r.copies.isKnownEmptyFrom(last.token, last.Key)
		if isEmpty && r.isNew(last) {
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

// mayResumeToken reports whether the ready copies begin with many of one token, which has copies here, but only
// before them. That is so after an ingestion within a token. It costs a seek, which a few copies are not worth.
func (r *receiver) mayResumeToken(ready []receivedCopy) bool {
	first := ready[0]
	few := r.env.cfg.Sizes.fewCopies()
	if len(ready) <= few || ready[few].token != first.token || r.copies.isKnownEmptyFrom(first.token, first.Key) {
		return false
	}
	rest := protocol.KeyRange{First: first.token, Last: first.token, FirstKey: first.Key}
	return r.copies.scanKeys(rest, func(*protocol.Entry) bool { return false })
}

// isNew reports whether a received copy, of which the store has nothing, is a state that may go into the spool.
func (r *receiver) isNew(c receivedCopy) bool {
	p := r.cluster.placeKey(c.token, c.Key)
	hasCounts := r.cluster.placement.countsOf(c.Key.Type) == c.counts
	// A reservation would take a filled key out of its quorums.
	return hasCounts && !c.Meta.Stamp.IsZero() && p.staysHere && !r.filledArc(p) && r.copies.mayReserve(c.Key)
}

// countTaken counts a state that the fill f has stored.
func (r *receiver) countTaken(f *session, e *protocol.SentCopy) {
	r.taken++
	f.hasFilled = true
	f.bulk.progress.keys++
	f.bulk.progress.bytes += e.Size()
}
