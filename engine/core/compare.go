package core

import (
	"slices"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

// comparison finds the ranges in which replicas have different copies, as the first part of a
// repair (anti-entropy). It compares this member's range digests with those of the other replicas.
// The sweep then offers them only the copies in ranges that differ. Most copies need no offer, and
// a digest saves reading their pages and sending their keys.
type comparison struct {
	env     *env
	cluster *cluster
	copies  *copies

	seq      uint64
	sent     protocol.Time
	timeouts int             // comparisons of this sweep that were not answered in time
	ranges   []comparedRange // consecutive; the sweep has not passed them yet
	waiting  []string        // members that have not answered
}

type comparedRange struct {
	to      ring.Token // last token
	differs bool
}

func (c *comparison) reset() {
	c.ranges = nil
	c.waiting = nil
	c.timeouts = 0
}

// next tells the sweep whether the range that begins at the given token may need repair, because
// another replica may have different copies in it, and where that range ends. If that is not known
// yet, ok is false, and next must be called again later. The token must not decrease between two
// calls of reset.
func (c *comparison) next(from ring.Token) (r comparedRange, ok bool) {
	// Discard the ranges that the sweep has passed.
	for len(c.ranges) > 0 && c.ranges[0].to < from {
		c.ranges = c.ranges[1:]
	}
	if len(c.ranges) == 0 {
		c.begin(from)
	}
	if len(c.waiting) > 0 {
		if c.env.now-c.sent < transferTimeout(c.timeouts) {
			return comparedRange{}, false
		}
		// A replica that does not answer may lack any copy, so all ranges count as different. That
		// costs many offers, so wait longer next time.
		c.timeouts++
		c.waiting = nil
		c.ranges = []comparedRange{{to: c.ranges[len(c.ranges)-1].to, differs: true}}
	}
	// Merge neighbours with the same result, because the sweep handles one range in each tick.
	for len(c.ranges) > 1 && c.ranges[0].differs == c.ranges[1].differs {
		c.ranges = c.ranges[1:]
	}
	return c.ranges[0], true
}

// begin starts to compare the next copies, from the given token on, with the other replicas. It
// divides them into ranges, and sends each live member with disk space the digests of the copies
// that both should hold.
func (c *comparison) begin(from ring.Token) {
	sizes := &c.env.cfg.Sizes
	sums := map[string][]uint64{} // by member, its digest for each range
	n := 0                        // copies in the last range
	c.ranges = []comparedRange{{to: from}}
	budget := sizes.PullScan/4 + 1 // less than that of the replicas, which may have more copies to scan
	covered := c.walk(from, lastToken, budget, func(t ring.Token, hash uint64, p *placed) {
		// Ranges are bounded by tokens, so copies with the same token must share one.
		if n >= sizes.copiesPerDigest() && t != c.ranges[len(c.ranges)-1].to {
			c.ranges = append(c.ranges, comparedRange{})
			n = 0
		}
		n++
		i := len(c.ranges) - 1
		c.ranges[i].to = t
		for _, id := range union(p.s, p.sn) {
			if id == c.env.cfg.Self || c.cluster.isDown(id) || c.cluster.isFull(id) {
				continue // a member that is down or full is repaired when it has recovered
			}
			// Add zeros for the ranges in which the two have shared no key so far.
			sums[id] = append(sums[id], make([]uint64, i+1-len(sums[id]))...)
			sums[id][i] += hash
		}
	})
	c.ranges[len(c.ranges)-1].to = covered
	c.seq = c.env.nextOp()
	c.sent = c.env.now
	c.waiting = sortedKeys(sums)
	for _, id := range c.waiting {
		b := &protocol.Compare{Seq: c.seq, From: from}
		for i, sum := range sums[id] {
			b.Digests = append(b.Digests, protocol.Digest{To: c.ranges[i].to, Sum: sum})
		}
		c.cluster.send(id, b)
	}
}

// walk calls visit with the hash of each copy between two tokens, to build range digests. It skips
// keys that were never written, and those in whose quorums this member does not count. It stops
// after about budget copies, and returns the last token that it has covered.
func (c *comparison) walk(from, to ring.Token, budget int,
	visit func(t ring.Token, hash uint64, p *placed)) ring.Token {
	return rangeWalk{
		from: from, to: to, budget: budget,
		selects: func(p *placed) bool { return p.counts },
		visit: func(e *protocol.Entry, p *placed) bool {
			if !e.Meta.Stamp.IsZero() {
				visit(ring.Token(e.At), sumStamp(mix(e.At+1), e.Meta.Stamp), p)
			}
			return true
		},
	}.run(c.cluster, c.copies)
}

// compare checks another replica's range digests against this member's copies, and answers which
// ranges differ.
func (c *comparison) compare(m *protocol.Message, b *protocol.Compare) {
	if len(b.Digests) == 0 {
		return
	}
	sums := make([]uint64, len(b.Digests))
	end := b.Digests[len(b.Digests)-1].To
	i := 0 // the range that the walk is in
	covered := c.walk(b.From, end, c.env.cfg.Sizes.PullScan, func(t ring.Token, hash uint64, p *placed) {
		for b.Digests[i].To < t {
			i++
		}
		// The sender's digests cover only the keys of which both are replicas.
		if slices.Contains(p.s, m.From) || slices.Contains(p.sn, m.From) {
			sums[i] += hash
		}
	})
	ans := &protocol.Compared{Seq: b.Seq}
	for i, d := range b.Digests {
		// A range beyond the budget counts as different. That costs offers, but misses no repair.
		unchecked := d.To > covered
		ans.Differs = append(ans.Differs, unchecked || d.Sum != sums[i])
	}
	c.cluster.send(m.From, ans)
}

// compared records the ranges in which a replica has reported that its copies differ from this
// member's.
func (c *comparison) compared(m *protocol.Message, b *protocol.Compared) {
	at := slices.Index(c.waiting, m.From)
	if b.Seq != c.seq || at < 0 || len(b.Differs) > len(c.ranges) {
		return // the answer is late, a duplicate, or malformed
	}
	c.waiting = slices.Delete(c.waiting, at, at+1)
	for i, differs := range b.Differs {
		c.ranges[i].differs = c.ranges[i].differs || differs
	}
}
