package core

import (
	"slices"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

// rangeComparison is the first part of a sweep. It sends the sums of this member's copies to the members
// that should have them: the replicas of orphans, and those that may need a repair (anti-entropy).
// An equal sum acknowledges all stamps in its range, so the sweep offers only the other ranges.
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

	comparisonState
}

// comparisonState is the progress of one comparison. The zero value begins at the start.
type comparisonState struct {
	skipsOrphans bool
	table        int        // index in sums.tables
	from         ring.Token // the next token to compare in that table

	// The batch in flight:
	batch   []comparedRange
	waiting map[string]*comparePart // by member that has not answered

	results   []comparedRange // the ranges with work for the sweep
	skipped   []string        // members that were silent or not ready; they are not asked again
	undecided int             // number of orphans that lack the acknowledgement of a skipped member
}

// comparePart is the part of a batch that one member is asked for.
type comparePart struct {
	request request
	indexes []int // of its ranges in the batch
}

// comparedRange is a range of the copies with one pair of replica counts.
type comparedRange struct {
	protocol.Digest
	counts   replicaCounts
	orphans  int // number of orphans among them
	summedAt protocol.Uptime
	unacked  int          // members that have not answered with an equal sum
	differs  bool         // the copies have to be offered one by one
	firstKey protocol.Key // the scan of the sweep resumes at this key of the token First
}

// advance compares the next batch of ranges, and reports whether all have been compared.
func (c *rangeComparison) advance() (done bool) {
	if !c.copies.sums.isBuilt {
		return false
	}
	c.sendBatch()
	if len(c.waiting) > 0 {
		return false
	}
	c.finishBatch()
	reader := sumReader{cluster: c.cluster, copies: c.copies, budget: c.env.cfg.Sizes.PullScan}
	for c.table < len(c.copies.sums.tables) {
		c.beginBatch(&reader)
		c.sendBatch()
		if len(c.batch) > 0 || reader.budget <= c.env.cfg.Sizes.PullScan/2 {
			return false
		}
	}
	return true
}

// skip stops asking a member in this comparison. Its repair is left to the next one.
func (c *rangeComparison) skip(id string) {
	delete(c.waiting, id)
	c.skipped = append(c.skipped, id)
	if c.handover.mayLackCopies(id) {
		c.handover.postponed[id] = true
	}
}

// beginBatch makes the next ranges of one table the batch.
func (c *rangeComparison) beginBatch(reader *sumReader) {
	table := c.copies.sums.tables[c.table]
	c.waiting = map[string]*comparePart{}
	// The other half is for the last range, which would count as different if the budget ended in it.
	for reader.budget > c.env.cfg.Sizes.PullScan/2 {
		tokens, p := c.nextRange(table)
		if p != nil {
			c.addRange(reader, tokens, table.counts, p)
		}
		reader.budget--
		c.from = tokens.Last + 1
		if tokens.Last == lastToken {
			c.table++
			break
		}
	}
}

// sendBatch sends the sums of the batch to the peers that have not answered, unless they are on their way.
func (c *rangeComparison) sendBatch() {
	for _, id := range sortedKeys(c.waiting) {
		part := c.waiting[id]
		if !c.cluster.checkForLoss(&part.request) {
			w := c.batch[0].counts
			b := &protocol.Compare{Seq: c.cluster.beginRequest(&part.request, id), Replicas: w.base, NextReplicas: w.next}
			for _, i := range part.indexes {
				b.Digests = append(b.Digests, c.batch[i].Digest)
			}
			c.cluster.send(id, b)
		}
		if !c.cluster.isAwaited(&part.request) {
			c.skip(id) // a silent member must not hold up the repair of the others
		}
	}
}

// nextRange returns the next tokens of a table that have the same peers, and the location of the
// first one. The location is nil if they need no comparison.
func (c *rangeComparison) nextRange(table *bucketTable) (protocol.TokenRange, *location) {
	rest := protocol.TokenRange{First: c.from, Last: lastToken}
	for firstBucket := range table.overlapping(rest) {
		p, arc := c.cluster.placeArc(max(firstBucket.First, c.from), table.counts)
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

// addRange adds a range to the batch, unless it has no copies.
func (c *rangeComparison) addRange(reader *sumReader, tokens protocol.TokenRange, w replicaCounts, p *location) {
	own, isKnown := reader.sum(tokens, w)
	if isKnown && own.copies == 0 {
		return
	}
	peers := c.peers(p)
	r := comparedRange{Digest: protocol.Digest{TokenRange: tokens, Sum: own.sum}, counts: w}
	r.summedAt = c.copies.uptime()
	r.unacked = len(peers)
	r.differs = !isKnown || len(peers) == 0 // without any acknowledgement, these may be the last copies
	if !p.staysHere {
		r.orphans = own.copies
	}
	for _, id := range peers {
		if r.differs || slices.Contains(c.skipped, id) {
			continue
		}
		if c.waiting[id] == nil {
			c.waiting[id] = &comparePart{}
		}
		c.waiting[id].indexes = append(c.waiting[id].indexes, len(c.batch))
	}
	c.batch = append(c.batch, r)
}

// compared records a member's answer to the batch in flight.
func (c *rangeComparison) compared(m *protocol.Message, b *protocol.Compared) {
	part := c.waiting[m.From]
	if part == nil || !part.request.accept(b.Seq) {
		return // the answer is for an earlier batch, or a duplicate
	}
	asked := part.indexes
	if b.Code != protocol.CodeOK || len(b.Differs) != len(asked) {
		c.skip(m.From)
		return
	}
	delete(c.waiting, m.From)
	for i, differs := range b.Differs {
		if r := &c.batch[asked[i]]; differs {
			r.differs = true
		} else {
			r.unacked--
		}
	}
}

// finishBatch moves the ranges that differ, and the orphans that all peers have acknowledged, to
// the results.
func (c *rangeComparison) finishBatch() {
	var previous *comparedRange
	for _, r := range c.batch {
		switch {
		case !r.differs && r.unacked > 0:
			c.undecided += r.orphans
		case !r.differs && r.orphans == 0: // nothing to repair
		case previous != nil && previous.Last+1 == r.First && previous.differs == r.differs:
			// Each result costs the sweep a seek.
			previous.Last = r.Last
			previous.orphans += r.orphans
		default:
			c.results = append(c.results, r)
			previous = &c.results[len(c.results)-1]
		}
	}
	c.batch = nil
}

// compare answers in which ranges this member's sums differ from those of another member. Like an
// acknowledgement, the answer waits for the disk.
func (c *rangeComparison) compare(m *protocol.Message, b *protocol.Compare) {
	w := replicaCounts{b.Replicas, b.NextReplicas}
	ans := &protocol.Compared{Seq: b.Seq, Code: c.admit(m, w, b.Digests)}
	if ans.Code == protocol.CodeOK {
		// Twice the sender's budget, because this member may have more copies.
		reader := sumReader{cluster: c.cluster, copies: c.copies, budget: 2 * c.env.cfg.Sizes.PullScan}
		for _, d := range b.Digests {
			own, isKnown := reader.sum(d.TokenRange, w)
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
	for i, d := range digests {
		if d.Last < d.First || i > 0 && d.First <= digests[i-1].Last {
			return protocol.CodeRejected // overlapping ranges would make the work unbounded
		}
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
