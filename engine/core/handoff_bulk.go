package core

import (
	"slices"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

// A session begins with a bulk copy. It transfers the copies of each range that this member lacks,
// from any one replica. That is only an optimization: it fills no key. The comparison of range
// digests that follows does, and it has to fetch only what has changed since.
//
// A member also copies the ranges that it gains in later steps (early copies). So all members copy in
// parallel from the start, although the steps run one after the other.
//
// The ranges of all steps are copied in one pass in token order, in rounds. A round asks each source for
// its part of the next ranges, and is limited by bytes. The copies of one round are stored during the next:
//
//	source.readCopies ──RangesCopied──► reorderBuffer ──Spool──► tables ──Ingest──► store

// slowDiscardDivisor makes discardLeftovers this much slower while the member is throttled.
const slowDiscardDivisor = 16

// bulkCopy tracks a bulk copy: which ranges are still missing, and how much to ask for next. All
// lists are sorted like Assignment.ranges.
type bulkCopy struct {
	change   uint64                        // Placement.ChangeBegan
	planned  *Assignment                   // when the session began
	missing  []assignedRange               // not copied yet
	nextKeys map[countedToken]protocol.Key // of the missing tokens that are partly copied, the first missing key
	progress bulkProgress

	window   sendWindow // of the next round
	round    bulkRound
	received reorderBuffer
	// isStoring is true while the store may lack received copies that the phase copying needs.
	isStoring bool

	// leftovers are the ranges in which this member may still have copies from before the change.
	// Nothing is pulled until discardLeftovers has dropped them. It resumes at discarded, in the first.
	leftovers []assignedRange
	discarded protocol.Position
}

// countedToken is a token, for the actor types with one pair of replica counts.
type countedToken struct {
	counts replicaCounts
	token  ring.Token
}

// firstKey returns the key at which the bulk copy resumes in the first token of a missing range.
func (b *bulkCopy) firstKey(x *assignedRange) protocol.Key {
	return b.nextKeys[countedToken{x.counts, x.First}]
}

// bulkProgress counts the ranges, keys and bytes that a bulk copy has received, for progress
// reports. It continues across steps while ranges are missing.
type bulkProgress struct {
	began       protocol.Time
	done        float64 // size of the ranges, see sizeOf
	keys, bytes int     // of the states, including those that were fetched later
}

// planBulkCopy plans which of the wanted ranges a new bulk copy must transfer. If the previous
// bulk copy was in the same change, it leaves out the ranges that were copied then, or of which
// this member was a replica.
func (r *receiver) planBulkCopy(wanted []assignedRange, previous bulkCopy) bulkCopy {
	p := r.cluster.placement
	b := bulkCopy{
		change:    p.ChangeBegan,
		planned:   p.Assignment,
		missing:   wanted,
		nextKeys:  map[countedToken]protocol.Key{},
		leftovers: slices.Clone(wanted),
		window:    previous.window,
		progress:  bulkProgress{began: r.env.now},
	}
	if len(wanted) > 0 && b.continues(&previous) {
		copied := subtract(previous.planned.ranges, previous.missing)
		b.missing = subtract(wanted, copied)
		clean := subtract(previous.planned.ranges, previous.leftovers)
		b.leftovers = subtract(wanted, clean)
		if len(previous.missing) > 0 {
			b.progress = previous.progress
		}
		b.received = previous.received
		b.nextKeys = previous.nextKeys
	}
	isPending := !b.received.isEmpty() || !r.copies.spool.isEmpty()
	b.isStoring = isPending && slices.ContainsFunc(wanted, isActive)
	return b
}

// continues reports whether b may use what a previous bulk copy has received. No tombstone is collected
// during a change, so what was copied in it cannot bring a deleted key back. The ranges of the two plans
// are comparable only if the replica counts are the same.
func (b *bulkCopy) continues(previous *bulkCopy) bool {
	return b.change != 0 && b.change == previous.change && sameCounts(previous.planned.source, b.planned.source)
}

// fraction returns the part of the ranges that has been copied, from 0 to 1.
func (b *bulkCopy) fraction() float64 {
	if len(b.missing) == 0 {
		return 1
	}
	return b.progress.done / (b.progress.done + sizeOf(b.missing))
}

// discardLeftovers drops the copies of gained keys that this member has from before the change.
// The other members may have garbage-collected such a key since. A leftover state would then bring
// it back. A leftover promise would override copies.collected, and could be lower than what the
// others have promised. Nothing is collected during a change, so copies that this member has held
// or received since it began are safe.
//
// Each call does a bounded amount of work, and reports whether all of it is done.
func (r *receiver) discardLeftovers(b *bulkCopy) bool {
	if len(b.leftovers) == 0 {
		return true
	}
	if !r.copies.spool.isEmpty() {
		return false // the spool may have leftovers too, which the scan would not see
	}
	budget := r.env.cfg.Sizes.Walk
	if r.throttled { // leave the store to compactions
		budget = budget/slowDiscardDivisor + 1
	}
	end := r.env.cost + budget
	for n := budget * lookupsPerVisit; n > 0 && r.env.cost < end && len(b.leftovers) > 0; n-- {
		if r.discardRange(b, &b.leftovers[0], end-r.env.cost) {
			b.leftovers = b.leftovers[1:]
			b.discarded = protocol.Position{}
		}
	}
	if len(b.leftovers) > 0 && !r.throttled {
		r.env.resume()
	}
	return len(b.leftovers) == 0
}

// discardRange drops the next leftovers in x, and reports whether it has reached its end. Most ranges have
// none, which their sums show without a read.
func (r *receiver) discardRange(b *bulkCopy, x *assignedRange, budget int) (done bool) {
	if b.discarded == (protocol.Position{}) {
		buckets := sumReader{cluster: r.cluster, copies: r.copies}
		if own, isKnown := buckets.sum(x.AllKeys(), x.counts); r.copies.sums.isBuilt && isKnown && own.copies == 0 {
			return true
		}
		b.discarded = startOf(x.First)
	}
	b.discarded, done = rangeWalk{
		from: b.discarded, to: x.Last, budget: budget,
		selects: func(p *location) bool { return !p.inBase }, // quorums rely on the copies of a member of S
		visit: func(e *protocol.Entry, _ *location) bool {
			if r.cluster.placement.countsOf(e.Key.Type) == x.counts {
				r.handover.drop(r.copies.slotOf(e))
			}
			return true
		},
	}.run(r.cluster, r.copies)
	return done
}

// isCopying reports whether the bulk copy b still has ranges to transfer in phase p. It ignores
// ranges of which no replica is available.
func (c *cluster) isCopying(b *bulkCopy, p phase) bool {
	for i := range b.missing {
		if x := &b.missing[i]; x.phase() == p && slices.ContainsFunc(x.from, c.mayAnswer) {
			return true
		}
	}
	return false
}

func isActive(x assignedRange) bool { return x.phase() == copying }

// copyInBulk stores what the bulk copy of f has received, and begins its next round if it may.
func (r *receiver) copyInBulk(f *session) {
	b := &f.bulk
	isInRound := r.awaitsRound(f)
	next := r.nextRanges(f, 1)
	if len(next) == 0 {
		r.flushCopies(f)
		return
	}
	if !isInRound {
		b.received.release(&next[0], b.firstKey(&next[0]))
	}
	r.storeCopies(f)
	// Early copies leave the rate to the comparison. Without sums, no copy could go into the spool.
	if !isInRound && r.phaseOf(f) != comparing && r.copies.sums.isBuilt && r.mayPull() {
		r.beginRound(f)
	}
}

// flushCopies stores all that the bulk copy of f has received, without waiting for more.
func (r *receiver) flushCopies(f *session) {
	b := &f.bulk
	b.received.release(nil, protocol.Key{})
	r.storeCopies(f)
	if !b.received.isEmpty() {
		return
	}
	if b.isStoring || r.spoolingFill() == f {
		r.copies.spool.seal()
	}
	b.isStoring = b.isStoring && !r.copies.spool.isEmpty()
}

// nextRanges returns the next missing ranges that a source may send, up to a limit. It returns none if the
// received copies should not wait for further ones.
func (r *receiver) nextRanges(f *session, limit int) (ranges []assignedRange) {
	p := r.phaseOf(f)
	onlyAwaitsStore := p == copying && !r.cluster.isCopying(&f.bulk, copying)
	if onlyAwaitsStore || r.isPaused(f, p) {
		return nil
	}
	for _, x := range f.bulk.missing {
		// Calls may wait for the switch stage, so its ranges go ahead of the early ones.
		isWanted := isActive(x) && !f.done || !isActive(x) && (p != copying || f.mode == protocol.PullCopy)
		if !isWanted || !slices.ContainsFunc(x.from, r.cluster.mayAnswer) {
			continue
		}
		if len(ranges) > 0 && x.counts != ranges[0].counts {
			break // a pull names only one pair of replica counts
		}
		if ranges == nil {
			ranges = make([]assignedRange, 0, min(limit, len(f.bulk.missing)))
		}
		ranges = append(ranges, x)
		if len(ranges) == limit {
			break
		}
	}
	return ranges
}

// rangesCopied handles an answer of the bulk copy. That may be stale or incomplete, so the source does
// not count as having answered.
func (r *receiver) rangesCopied(m *protocol.Message, b *protocol.RangesCopied) {
	id := b.PullID
	if id.Mode == protocol.PullCopy {
		id.Session = r.step.id // it may have been asked for in an earlier step; see inheritBulkPulls
	}
	f, src := r.acceptAnswer(m.From, id, func(src *sourceState) bool { return src.bulkPull.accept(id.Seq) })
	if f == nil || !r.checkAnswer(src, b.Code, b.Entries) {
		return
	}
	f.bulk.copied(src.ranges, b, m.Delay)
	r.tick()
}

// copied buffers the copies of an answer, and marks the part of the asked ranges that it covers as copied.
func (b *bulkCopy) copied(asked []assignedRange, answer *protocol.RangesCopied, delay protocol.Time) {
	size := sizeOf(b.missing)
	last := answer.Next - 1
	var covered []assignedRange
	for _, x := range asked {
		if x.First <= last {
			x.Last = min(x.Last, last) // the answer may end within a range
			covered = append(covered, x)
		}
	}
	b.missing = subtract(b.missing, covered)
	delete(b.nextKeys, countedToken{asked[0].counts, asked[0].First})
	if answer.NextKey != (protocol.Key{}) {
		b.nextKeys[countedToken{asked[0].counts, answer.Next}] = answer.NextKey
	}
	b.progress.done += size - sizeOf(b.missing)
	b.isStoring = b.isStoring || slices.ContainsFunc(covered, isActive)
	b.received.add(answer.Entries, asked[0].counts)
	b.round.bytes += sizeOfCopies(answer.Entries)
	b.round.size += sizeOf(covered)
	b.round.delay = max(b.round.delay, delay)
}

func sizeOfCopies(entries []protocol.SentCopy) (bytes int) {
	for i := range entries {
		bytes += entries[i].Size()
	}
	return bytes
}
