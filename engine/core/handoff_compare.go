package core

import (
	"cmp"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

// rangeComparison is the first part of a sweep. It sends the sums of this member's copies to the members
// that should have them: the replicas of orphans, and those that may need a repair (anti-entropy).
// An equal sum acknowledges all stamps in its range, so the sweep offers only the other ranges. A large range
// that differs is first divided, and its pieces are compared in the same way.
//
// All ranges are compared before any is offered, because an orphan falls behind with each write.
//
// An acknowledgement holds until the sweep ends, for two reasons. No write reaches an orphan. And
// Core.adopt begins a new sweep if a copy may have become an orphan, or if S, or the incarnation or
// health of a member, has changed.
type rangeComparison struct {
	env      *env
	cluster  *cluster
	copies   *copies
	receiver *receiver
	handover *handover

	lookups int // arcs that it has located, and that are not charged to env.cost yet

	comparisonState
}

// comparisonState is the progress of one comparison. The zero value begins at the start.
type comparisonState struct {
	skipsOrphans bool
	table        int        // index in sums.tables
	from         ring.Token // the next token to compare in that table

	toDivide []comparedRange // large ranges that differ; sorted by replica counts, then by position

	batches []*compareBatch                   // in flight, oldest first
	parts   map[string]*pipeline[comparePart] // by member, those that it has not answered

	results   []comparedRange // the ranges with work for the sweep
	skipped   []string        // members that were silent or not ready; they are not asked again
	undecided int             // number of orphans that lack the acknowledgement of a skipped member
}

// compareBatch is the ranges of one table that one Step has summed.
type compareBatch struct {
	ranges  []comparedRange
	indexes map[string][]int // by member, the ranges that it is asked for
	awaited int              // number of its open parts
}

// comparePart is the part of a batch that one member is asked for.
type comparePart struct {
	batch   *compareBatch
	indexes []int // of its ranges in the batch
}

const (
	// digestBytes is about the size of a protocol.Digest in a message.
	digestBytes = 32
	// maxResults is the number of results from which a comparison divides no more ranges. They take 30 MB.
	maxResults = 1 << 17
)

// comparedRange is a range of the copies with one pair of replica counts.
type comparedRange struct {
	protocol.Digest
	counts     replicaCounts
	peers      []string
	copies     int // 0 if the sum is not known
	orphans    int // number of orphans among them
	summedAt   protocol.Uptime
	unacked    int      // members that have not answered with an equal sum
	areOrphans bool     // its copies no longer belong on this member
	differing  []string // members that have answered with another sum
	differs    bool     // the copies have to be offered one by one
}

func (r comparedRange) compare(o comparedRange) int {
	return cmp.Or(r.counts.compare(o.counts), r.Start().Compare(o.Start()))
}

// advance compares the next batch of ranges, and reports whether all have been compared.
func (c *rangeComparison) advance() (done bool) {
	if !c.copies.sums.isBuilt {
		return false
	}
	c.checkParts()
	c.finishBatches()
	if c.mayBeginBatch() {
		c.beginBatch()
		c.finishBatches()
		c.env.resume() // the next batch need not wait for a tick
	}
	return c.table == len(c.copies.sums.tables) && len(c.toDivide)+len(c.batches) == 0
}

// mayBeginBatch reports whether ranges are left, and all members have room for another Compare.
func (c *rangeComparison) mayBeginBatch() bool {
	for _, parts := range c.parts { // the order does not matter
		if !parts.hasCapacity(c.cluster) {
			return false
		}
	}
	if len(c.toDivide) > 0 { // these go first, so that they do not pile up
		return !c.copies.sums.isSplitting()
	}
	return c.table < len(c.copies.sums.tables)
}

// checkParts sends the parts again that are lost.
func (c *rangeComparison) checkParts() {
	for _, id := range sortedKeys(c.parts) {
		for _, part := range c.parts[id].takeLost(c.cluster) {
			c.sendPart(id, part)
		}
		if c.parts[id].hasStalled(c.cluster) {
			c.skip(id) // a silent member must not hold up the repair of the others
		}
	}
}

// skip stops asking a member in this comparison. Its repair is left to the next one.
func (c *rangeComparison) skip(id string) {
	for _, part := range c.parts[id].takeAll() {
		part.batch.awaited--
	}
	c.skipped = append(c.skipped, id)
	if c.handover.mayLackCopies(id) {
		c.handover.postponed[id] = true
	}
}

// beginBatch sums the next ranges of one table, and sends the sums to their peers.
func (c *rangeComparison) beginBatch() {
	batch := &compareBatch{indexes: map[string][]int{}}
	if len(c.toDivide) > 0 {
		c.addPieces(batch)
	} else {
		c.addNextRanges(batch)
	}
	// Locating an arc takes about as long as a visit, also where there is nothing to compare.
	c.env.cost += c.lookups + len(batch.ranges)/lookupsPerVisit
	c.lookups = 0
	c.batches = append(c.batches, batch)
	batch.awaited = len(batch.indexes)
	for _, id := range sortedKeys(batch.indexes) {
		c.sendPart(id, comparePart{batch, batch.indexes[id]})
	}
}

// addNextRanges adds the next ranges of the current table to a batch.
func (c *rangeComparison) addNextRanges(batch *compareBatch) {
	table := c.copies.sums.tables[c.table]
	limit := c.env.cfg.Sizes.PullScan
	reader := sumReader{cluster: c.cluster, copies: c.copies, budget: limit}
	// Half of the budget is for the last range, which would count as different if the budget ended in it.
	// So it would at a peer, which may have to read each bucket that is cut.
	for n := 0; n < limit && reader.budget > limit/2 && reader.cutCost < limit; n++ {
		tokens, p := c.nextRange(table)
		if p != nil {
			r := comparedRange{KeyRange: tokens.AllKeys(), counts: table.counts, peers: c.peers(p), areOrphans: !p.staysHere}
			c.addRange(batch, &reader, r)
		}
		c.from = tokens.Last + 1
		if tokens.Last == lastToken {
			c.table++
			break
		}
	}
}

// addPieces divides the next ranges that differ, and adds their pieces to a batch. A piece of orphans inherits
// no acknowledgement. All peers of its range must give one for its own sum, or its copies are offered.
func (c *rangeComparison) addPieces(batch *compareBatch) {
	limit := c.env.cfg.Sizes.PullScan
	reader := sumReader{cluster: c.cluster, copies: c.copies, budget: 2 * limit} // like that of a peer
	for w := c.toDivide[0].counts; len(c.toDivide) > 0 && c.toDivide[0].counts == w && reader.budget > limit; {
		whole := c.toDivide[0]
		c.toDivide = c.toDivide[1:]
		piece := comparedRange{counts: w, peers: whole.peers, areOrphans: whole.areOrphans}
		if !whole.areOrphans {
			piece.peers = whole.differing // a repair drops nothing, and the others have needed none
		}
		for _, keys := range reader.divide(whole.KeyRange) {
			piece.KeyRange = keys
			c.addRange(batch, &reader, piece)
		}
	}
}

func (c *rangeComparison) sendPart(to string, part comparePart) {
	if c.parts == nil {
		c.parts = map[string]*pipeline[comparePart]{}
	}
	if c.parts[to] == nil {
		c.parts[to] = new(pipeline[comparePart])
	}
	w := part.batch.ranges[0].counts
	b := &protocol.Compare{Replicas: w.base, NextReplicas: w.next}
	for _, i := range part.indexes {
		b.Digests = append(b.Digests, part.batch.ranges[i].Digest)
	}
	b.Seq = c.parts[to].begin(c.cluster, to, len(b.Digests)*digestBytes, part)
	c.cluster.send(to, b)
}

// nextRange returns the next tokens of a table that have the same peers, and the location of the
// first one. The location is nil if they need no comparison.
func (c *rangeComparison) nextRange(table *bucketTable) (protocol.TokenRange, *location) {
	rest := protocol.TokenRange{First: c.from, Last: lastToken}
	for firstBucket := range table.overlapping(rest) {
		p, arc := c.cluster.placeArc(max(firstBucket.First, c.from), table.counts)
		c.lookups++
		peers := c.peers(p)
		needsNoRepair := p.staysHere && len(peers) == 0
		// A leaving member compares its orphans only once it is off the ring, or it would do so twice.
		if needsNoRepair || !p.staysHere && c.skipsOrphans {
			return arc, nil
		}
		rest.First = max(arc.First, c.from)
		rest = table.limit(rest, c.env.cfg.Sizes.copiesPerDigest())
		// The sums would differ in an arc that this member has never held. A bucket that an end of the arc
		// cuts says nothing about that, because its copies may be in the next arc.
		isHeld := func(arc protocol.TokenRange) bool { return p.staysHere || table.hasBucketWithin(arc) }
		// Go on beyond the arc if possible, because the sum of a part of a bucket needs a scan. For orphans,
		// going on gains a sixth in the row change/baseline/replace/time.
		for arc.Last < rest.Last && isHeld(arc) {
			q, next := c.cluster.placeArc(arc.Last+1, table.counts)
			c.lookups++
			hasSamePeers := q.staysHere == p.staysHere && slices.Equal(c.peers(q), peers)
			if !hasSamePeers || !isHeld(next) {
				break
			}
			arc.Last = next.Last
		}
		return intersect(rest, arc), p
	}
	return rest, nil
}

// peers returns the sorted members with which to compare the copies at p.
func (c *rangeComparison) peers(p *location) (ids []string) {
	switch {
	case !p.staysHere: // as for an offer, every live member of S with disk space has to acknowledge
		ids = slices.DeleteFunc(slices.Clone(p.base), func(id string) bool { return c.cluster.isDown(id) || c.cluster.isFull(id) })
	case p.counts && c.handover.repairing():
		for _, id := range union(p.base, p.joint) {
			// A member that is down, refilling or full is repaired when it has recovered.
			isReady := c.cluster.mayAnswer(id) && !c.cluster.isFull(id)
			if id != c.env.cfg.Self && isReady && c.handover.mayLackCopies(id) {
				ids = append(ids, id)
			}
		}
	}
	slices.Sort(ids)
	return ids
}

// addRange sums a range and adds it to a batch, unless it has no copies.
func (c *rangeComparison) addRange(batch *compareBatch, reader *sumReader, r comparedRange) {
	own, isKnown := reader.sum(r.KeyRange, r.counts)
	if isKnown && own.copies == 0 {
		return
	}
	r.Sum = own.sum
	r.copies = own.copies
	r.summedAt = c.copies.uptime()
	r.unacked = len(r.peers)
	r.differs = !isKnown || len(r.peers) == 0 // without any acknowledgement, these may be the last copies
	if r.areOrphans {
		r.orphans = own.copies
	}
	for _, id := range r.peers {
		if !r.differs && !slices.Contains(c.skipped, id) {
			batch.indexes[id] = append(batch.indexes[id], len(batch.ranges))
		}
	}
	batch.ranges = append(batch.ranges, r)
}

// compared records a member's answer to its part of a batch.
func (c *rangeComparison) compared(m *protocol.Message, b *protocol.Compared) {
	parts := c.parts[m.From]
	if parts == nil {
		return
	}
	part, ok := parts.accept(c.cluster, b.Seq)
	if !ok {
		return // the answer is for an earlier comparison, or a duplicate
	}
	part.batch.awaited--
	if b.Code != protocol.CodeOK || len(b.Differs) != len(part.indexes) {
		c.skip(m.From)
		return
	}
	for i, differs := range b.Differs {
		if r := &part.batch.ranges[part.indexes[i]]; differs {
			r.differs = true
			r.differing = append(r.differing, m.From)
		} else {
			r.unacked--
		}
	}
}

// finishBatches finishes the oldest batches that await no answer, so that adjacent ranges get adjacent results.
func (c *rangeComparison) finishBatches() {
	for len(c.batches) > 0 && c.batches[0].awaited == 0 {
		c.finishBatch(c.batches[0])
		c.batches = slices.Delete(c.batches, 0, 1)
	}
}

// finishBatch moves the ranges that differ, and the orphans that all peers have acknowledged, to
// the results.
func (c *rangeComparison) finishBatch(batch *compareBatch) {
	var previous *comparedRange
	for _, r := range batch.ranges {
		switch {
		case !r.differs && r.unacked > 0:
			c.undecided += r.orphans
		case !r.differs && r.orphans == 0: // nothing to repair
		case r.differs && c.mayDivide(&r):
			i, _ := slices.BinarySearchFunc(c.toDivide, r, comparedRange.compare)
			c.toDivide = slices.Insert(c.toDivide, i, r)
		case previous != nil && previous.End() == r.Start() && previous.differs == r.differs:
			// Each result costs the sweep a seek.
			previous.KeyRange = extend(previous.KeyRange, r.KeyRange)
			previous.orphans += r.orphans
		default:
			c.results = append(c.results, r)
			previous = &c.results[len(c.results)-1]
		}
	}
}

// mayDivide reports whether the pieces of a range that differs should be compared, before any is offered.
func (c *rangeComparison) mayDivide(r *comparedRange) bool {
	isLarge := r.copies > c.env.cfg.Sizes.fewCopies()
	return isLarge && len(r.peers) > 0 && len(c.results) < maxResults && c.cluster.hasTokenParts()
}

// compare answers in which ranges this member's sums differ from those of another member. Like an
// acknowledgement, the answer waits for the disk.
func (c *rangeComparison) compare(m *protocol.Message, b *protocol.Compare) {
	w := replicaCounts{b.Replicas, b.NextReplicas}
	ans := &protocol.Compared{Seq: b.Seq, Code: c.admit(m, w, b.Digests)}
	if ans.Code == protocol.CodeOK {
		// Twice the sender's budget, because this member may have more copies.
		reader := sumReader{cluster: c.cluster, copies: c.copies, budget: 2 * c.env.cfg.Sizes.PullScan, digests: b.Digests}
		for _, d := range b.Digests {
			own, isKnown := reader.sum(d.KeyRange, w)
			ans.Differs = append(ans.Differs, !isKnown || own.sum != d.Sum)
		}
	}
	c.cluster.send(m.From, ans)
}

// admit makes the checks of replica.admit for whole ranges, because the sender may drop its copies
// if the sums are equal. Placement.NoSingles does not matter, because nothing is stored.
func (c *rangeComparison) admit(m *protocol.Message, w replicaCounts, digests []protocol.Digest) protocol.Code {
	if !slices.Contains(c.cluster.placement.counts, w) {
		return protocol.CodeStale // the replica counts have changed
	}
	if !areAscending(digests) {
		return protocol.CodeRejected
	}
	for _, d := range digests {
		for _, p := range c.cluster.arcsIn(d.TokenRange, w) {
			if m.Version < p.fence {
				return protocol.CodeStale // the sender would rely on an outdated replica set
			}
			if !c.receiver.filledArc(p) {
				return protocol.CodeReceiving // this member may still discard or drop these copies
			}
		}
	}
	if !c.copies.sums.isBuilt {
		return protocol.CodeReceiving
	}
	return protocol.CodeOK
}
