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
// A member that counts in no quorum yet copies the ranges of all steps in one pass in token order,
// and writes them in large batches (see bulkBatch). Any other member writes each answer at once, and
// makes early copies when the active step needs nothing else.

const (
	// maxBulkRanges is the maximum number of ranges in a pull. Each one costs the source a seek.
	maxBulkRanges = 64
	// slowDiscardDivisor makes discardLeftovers this much slower while the member is throttled.
	slowDiscardDivisor = 16
)

// bulkCopy tracks a bulk copy: which ranges are still missing, and how much to ask for next. All
// lists are sorted like Assignment.ranges.
type bulkCopy struct {
	change    uint64          // Placement.ChangeBegan
	planned   *Assignment     // when the session began
	missing   []assignedRange // not copied yet
	window    sendWindow      // of the next answer
	maxRanges int             // of the next pull: twice as many as the last answer has reached
	progress  bulkProgress

	// leftovers are the ranges in which this member may still have copies from before the change.
	// Nothing is pulled until discardLeftovers has dropped them. It resumes at discarded.
	leftovers []assignedRange
	discarded protocol.Position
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
		leftovers: slices.Clone(wanted),
		window:    previous.window,
		maxRanges: maxBulkRanges,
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
	}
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
	budget := r.env.cfg.Sizes.Walk
	if r.throttled { // leave the store to compactions
		budget = budget/slowDiscardDivisor + 1
	}
	next, done := rangeWalk{
		from: b.discarded, to: lastToken, budget: budget,
		selects: func(p *location) bool { return !p.inBase }, // quorums rely on the copies of a member of S
		visit: func(e *protocol.Entry, _ *location) bool {
			if hasToken(b.leftovers, r.cluster.placement.countsOf(e.Key.Type), ring.Token(e.At)) {
				r.handover.drop(r.copies.slotOf(e))
			}
			return true
		},
	}.run(r.cluster, r.copies)
	b.discarded = next
	if done {
		b.leftovers = nil
	}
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

// writesInBulk reports whether the bulk copy of f collects its writes in large batches. A member that
// counts in quorums does not: calls would wait behind each batch, and their writes between the
// copied keys would make the store rewrite it anyway.
func (r *receiver) writesInBulk(f *session) bool {
	v := r.cluster.placement
	self := r.env.cfg.Self
	counts := v.base.Has(self) || v.Stage == protocol.Switch && v.holdsNext(self)
	return r.env.cfg.Durable && (f.mode == protocol.PullRefill || !counts)
}

// isBatchGrowing reports whether the bulk copy of f is going to add to the current batch.
func (r *receiver) isBatchGrowing(f *session) bool {
	if !f.on || !r.writesInBulk(f) {
		return false
	}
	p := r.phaseOf(f)
	return (p == copying || p == copyingEarly) && !r.isPaused(f, p)
}

// copiesInOrder reports whether the bulk copy of f must leave no gaps, so that its batches do not
// overlap. That takes more round trips, so it is left out if all copies will fit into one batch.
func (r *receiver) copiesInOrder(f *session) bool {
	if !r.writesInBulk(f) {
		return false
	}
	// The copies take about twice their size in a batch. Before the first answer their size is
	// unknown: the bytes and the fraction are 0, so the bulk copy starts in order.
	return float64(2*f.bulk.progress.bytes) >= f.bulk.fraction()*float64(r.env.bulkBatchBytes())
}

// nextRanges returns the next missing ranges that a source holds, for one pull of the bulk copy.
func (r *receiver) nextRanges(f *session, source string, p phase) (ranges []assignedRange) {
	inOrder := r.copiesInOrder(f)
	for i := 0; i < len(f.bulk.missing) && len(ranges) < f.bulk.maxRanges; i++ {
		x := &f.bulk.missing[i]
		if !inOrder && x.phase() != p {
			continue
		}
		if !slices.Contains(x.from, source) {
			if inOrder && slices.ContainsFunc(x.from, r.cluster.mayAnswer) {
				break // another source must send this range first
			}
			continue
		}
		isAsked := func(id string) bool {
			src := f.sources[id]
			return src != nil && r.cluster.isAwaited(&src.bulkPull) && hasToken(src.ranges, x.counts, x.First)
		}
		if slices.ContainsFunc(x.from, isAsked) {
			continue // a pull in flight asks another replica for it
		}
		if len(ranges) > 0 && x.counts != ranges[0].counts {
			break // a pull names only one pair of replica counts
		}
		ranges = append(ranges, *x)
	}
	return ranges
}

// hasToken reports whether one of the sorted ranges has the token t and the replica counts w.
func hasToken(ranges []assignedRange, w replicaCounts, t ring.Token) bool {
	_, isFound := slices.BinarySearchFunc(ranges, t, func(x assignedRange, t ring.Token) int { return x.compare(w, t) })
	return isFound
}

// copied marks the part of the asked ranges that an answer covers as copied, and adapts the size of the
// next one to its delay in transit.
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
	b.progress.done += size - sizeOf(b.missing)
	b.maxRanges = min(2*max(len(covered), 1), maxBulkRanges)
	b.window.adapt(sizeOfCopies(answer.Entries), delay)
}

func sizeOfCopies(entries []protocol.SentCopy) (bytes int) {
	for i := range entries {
		bytes += entries[i].Size()
	}
	return bytes
}

func requestedCounts(b *protocol.CopyRanges) replicaCounts {
	return replicaCounts{b.Replicas, b.NextReplicas}
}
