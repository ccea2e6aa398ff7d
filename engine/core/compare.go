package core

import (
	"slices"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

// comparison is the first part of a sweep. It sends the sums of this member's copies to the members
// that should have them: the replicas of orphans, and those that may need a repair (anti-entropy).
// An equal sum acknowledges all stamps in its range, so the sweep offers only the other ranges.
//
// All ranges are compared before any is offered, because an orphan falls behind with each write.
// The results hold only while the replica sets, and the incarnations and health of their members,
// stay the same. Core.adopt begins a new sweep when they change.
type comparison struct {
	env      *env
	cluster  *cluster
	copies   *copies
	receiver *receiver
	handover *handover

	timeouts int // see transferTimeout
	comparisonState
}

// comparisonState is the progress of one comparison. The zero value begins at the start.
type comparisonState struct {
	table int        // index in sums.tables
	from  ring.Token // the next token to compare in that table

	// The batch in flight:
	seq     uint64
	sent    protocol.Time
	batch   []comparedRange
	waiting map[string][]int // by member that has not answered, the indexes of its ranges in batch

	results   []comparedRange // the ranges with work for the sweep
	skipped   []string        // members that were silent or not ready; they are not asked again
	undecided int             // orphans that only those members have not acknowledged
}

// comparedRange is a range of the copies with one pair of replica counts. Either all of them are
// orphans, or none is.
type comparedRange struct {
	protocol.TokenRange
	width    width
	orphans  int
	summedAt protocol.Uptime
	unacked  int  // members that have not answered with an equal sum
	differs  bool // the copies have to be offered one by one
}

// advance compares the next batch of ranges, and reports whether all have been compared.
func (c *comparison) advance() (done bool) {
	if !c.copies.sums.isBuilt {
		return false
	}
	if len(c.waiting) > 0 {
		if c.env.now-c.sent < transferTimeout(c.timeouts) {
			return false
		}
		// A silent member must not hold up the repair of the others.
		c.timeouts++
		for _, id := range sortedKeys(c.waiting) {
			c.skip(id)
		}
	}
	c.finishBatch()
	reader := sumReader{cluster: c.cluster, copies: c.copies, budget: c.env.cfg.Sizes.PullScan}
	for c.table < len(c.copies.sums.tables) {
		c.sendBatch(&reader)
		if len(c.batch) > 0 || reader.budget <= 0 {
			return false
		}
	}
	return true
}

// skip leaves a member to the next sweep, because it may lack any copy.
func (c *comparison) skip(id string) {
	delete(c.waiting, id)
	c.skipped = append(c.skipped, id)
	if c.handover.mayLackCopies(id) {
		c.handover.postponed[id] = true
	}
}

// sendBatch sends the sums of the next ranges of one table to their peers.
func (c *comparison) sendBatch(reader *sumReader) {
	table := c.copies.sums.tables[c.table]
	digests := map[string][]protocol.Digest{}
	c.waiting = map[string][]int{}
	for reader.budget > 0 && len(c.batch) < c.env.cfg.Sizes.PullEntries {
		tokens, p := c.nextRange(table)
		if p != nil {
			c.addRange(reader, comparedRange{TokenRange: tokens, width: table.width}, p, digests)
		}
		reader.budget--
		c.from = tokens.Last + 1
		if tokens.Last == lastToken {
			c.table++
			break
		}
	}
	if len(digests) == 0 {
		return
	}
	c.seq = c.env.nextOp()
	c.sent = c.env.now
	for _, id := range sortedKeys(digests) {
		w := table.width
		c.cluster.send(id, &protocol.Compare{Seq: c.seq, Replicas: w.base, NextReplicas: w.next, Digests: digests[id]})
	}
}

// nextRange returns the next tokens of a table that have the same peers, and the location of the
// first one. The location is nil if they need no comparison.
func (c *comparison) nextRange(table *bucketTable) (protocol.TokenRange, *placed) {
	rest := protocol.TokenRange{First: c.from, Last: lastToken}
	for firstBucket := range table.overlapping(rest) {
		p, arc := c.cluster.placeArc(max(firstBucket.First, c.from), table.width)
		peers := c.peers(p)
		if p.stays && len(peers) == 0 {
			return arc, nil
		}
		rest.First = max(arc.First, c.from)
		rest = table.limit(rest, c.env.cfg.Sizes.copiesPerDigest())
		if !p.stays {
			// The next arc may be one that this member has never held. Its replicas have copies
			// there, so the sums would differ.
			return intersect(rest, arc), p
		}
		// Go on beyond the arc if possible, because the sum of a part of a bucket needs a scan.
		hasSamePeers := func(q *placed) bool { return q.stays && slices.Equal(c.peers(q), peers) }
		return c.cluster.prefixWhere(rest, table.width, hasSamePeers), p
	}
	return rest, nil
}

// peers returns the sorted members with which to compare the copies at p.
func (c *comparison) peers(p *placed) (ids []string) {
	switch {
	case !p.stays: // as for an offer, every live member of S has to acknowledge an orphan
		ids = slices.DeleteFunc(slices.Clone(p.s), c.cluster.isDown)
	case p.counts && c.handover.repairing():
		for _, id := range union(p.s, p.sn) {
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

// addRange adds a range to the batch, and its sum to the digests for each of its peers.
func (c *comparison) addRange(reader *sumReader, r comparedRange, p *placed, digests map[string][]protocol.Digest) {
	own, isKnown := reader.sum(r.TokenRange, r.width)
	if isKnown && own.copies == 0 {
		return
	}
	peers := c.peers(p)
	r.summedAt = c.copies.uptime()
	r.unacked = len(peers)
	r.differs = !isKnown || len(peers) == 0 // without any acknowledgement, these may be the last copies
	if !p.stays {
		r.orphans = own.copies
	}
	for _, id := range peers {
		if !r.differs && !slices.Contains(c.skipped, id) {
			digests[id] = append(digests[id], protocol.Digest{TokenRange: r.TokenRange, Sum: own.sum})
			c.waiting[id] = append(c.waiting[id], len(c.batch))
		}
	}
	c.batch = append(c.batch, r)
}

// compared records a member's answer to the batch in flight.
func (c *comparison) compared(m *protocol.Message, b *protocol.Compared) {
	asked := c.waiting[m.From]
	if b.Seq != c.seq || asked == nil {
		return // the answer is late, or a duplicate
	}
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
func (c *comparison) finishBatch() {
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
func (c *comparison) compare(m *protocol.Message, b *protocol.Compare) {
	w := width{b.Replicas, b.NextReplicas}
	ans := &protocol.Compared{Seq: b.Seq, Code: c.admit(m, w, b.Digests)}
	switch ans.Code {
	case protocol.CodeStale:
		c.cluster.pushPlacement(m.From)
	case protocol.CodeOK:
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
// if the sums are equal.
func (c *comparison) admit(m *protocol.Message, w width, digests []protocol.Digest) protocol.Code {
	if !slices.Contains(c.cluster.placement.widths, w) {
		return protocol.CodeStale // the replica counts have changed
	}
	for i, d := range digests {
		if i > 0 && d.First <= digests[i-1].Last {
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
