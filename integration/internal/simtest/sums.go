package simtest

import (
	"slices"

	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/engine/protocol"
)

// sumCheckInterval is the number of events between two checks of sums. A wrong sum stays wrong until
// its member restarts.
const sumCheckInterval = 512

// summed checks the bucket sums of a member against a scan of its copies.
func (c *checks) summed(h *host) {
	for shard, x := range h.cores {
		if !x.SumsMatchCopies() {
			c.s.fail("the sums of shard %d of %s differ from those of its copies", shard, h.id)
		}
	}
}

// compareSent is a Compare, and the replica sets that its sender knew for its copies in the ranges.
type compareSent struct {
	digests []protocol.Digest
	keys    []protocol.Key
	sets    [][]string
	stamps  []protocol.Stamp // of the orphans; the others may have changed since they were summed
}

// compares checks a message about sums at the moment when a core emits it. An equal sum
// acknowledges copies. So it must come from a member that has filled them, and whose replica sets
// are those that the asking member relies on.
func (c *checks) compares(h *host, m protocol.Message) {
	c.dividesTokens(h, m)
	x := h.cores[m.Shard]
	switch b := m.Body.(type) {
	case *protocol.Compare:
		sent := compareSent{digests: b.Digests}
		p := x.Placement()
		for _, r := range x.Snapshot() {
			next := p.NextReplicas
			if next == nil {
				next = p.Replicas
			}
			hasCounts := membership.CountOf(p.Replicas, r.Key.Type) == b.Replicas && membership.CountOf(next, r.Key.Type) == b.NextReplicas
			if hasCounts && digestOf(b.Digests, r.Key) >= 0 {
				sent.keys = append(sent.keys, r.Key)
				e := x.Explain(r.Key)
				if e.Stays {
					r.Meta.Stamp = protocol.Stamp{}
				}
				sent.sets = append(sent.sets, e.Base)
				sent.stamps = append(sent.stamps, r.Meta.Stamp)
			}
		}
		c.comparisons[requestID{m.From, m.To, b.Seq}] = sent
	case *protocol.Compared:
		sent := c.comparisons[requestID{m.To, m.From, b.Seq}]
		for i, k := range sent.keys {
			if b.Code != protocol.CodeOK || b.Differs[digestOf(sent.digests, k)] {
				continue
			}
			c.s.reach("equal-sum")
			if e := x.Explain(k); !e.Filled {
				c.s.fail("%s acknowledges %s by its sum, and has not filled it", h.id, k)
			} else if e.Copy.Stamp.Less(sent.stamps[i]) {
				c.s.fail("%s acknowledges %s of %s by its sum, and has %s", h.id, sent.stamps[i], k, e.Copy.Stamp)
			} else if !slices.Equal(e.Base, sent.sets[i]) {
				c.s.fail("%s acknowledges %s by its sum to %s, which has the replicas %v in place of %v",
					h.id, k, m.To, sent.sets[i], e.Base)
			}
		}
	case *protocol.Fetch:
		if !x.Explain(b.Keys[0]).Copy.Stamp.IsZero() {
			c.s.reach("stale-bulk-copy")
		}
	}
}

// digestOf returns the index of the digest whose range has a key, or -1.
func digestOf(digests []protocol.Digest, k protocol.Key) int {
	at := protocol.Position{At: uint64(k.Token()), Key: k}
	return slices.IndexFunc(digests, func(d protocol.Digest) bool { return d.Contains(at) })
}

// isDrained reports whether a leaving member is off the ring, and one of its shards has nothing left
// to hand over.
func isDrained(h *host, shard int) bool {
	p := h.cores[shard].Placement()
	if p == nil {
		return false
	}
	if m, _ := p.Member(h.id); !m.Leaving || membership.In(p.Base, h.id) {
		return false
	}
	stats := h.cores[shard].Stats()
	return stats.IsDrained()
}

// drained checks a shard of a leaving member that has just finished its sweep. Its store may now be
// deleted, so each orphan that it has kept counts as dropped.
func (c *checks) drained(h *host, x program) {
	by := origin{x.Placement(), map[protocol.Key]core.Explanation{}}
	for _, r := range x.Snapshot() {
		by.drops[r.Key] = x.Explain(r.Key)
		if !by.drops[r.Key].Stays {
			c.s.reach("orphan-kept")
			c.dropped(h, by, r)
		}
	}
}

// lastingCopies returns the copies of a member, or none if it is leaving. The simulator does not
// delete the store of such a member, so that it can be added again with stale copies.
func (h *host) lastingCopies() []protocol.StoredCopy {
	if m, _ := h.s.log.newest().Member(h.id); m.Leaving {
		return nil
	}
	return h.snapshot()
}

// thin may remove copies from the answer to a bulk copy, up to all of them. A bulk copy fills no
// key, so the comparison that follows has to find what is missing.
func (n *network) thin(m protocol.Message) protocol.Message {
	b, ok := m.Body.(*protocol.RangesCopied)
	if !ok || n.s.o.Net.BulkGaps == 0 {
		return m
	}
	x := *b
	x.Entries = slices.DeleteFunc(slices.Clone(b.Entries), func(protocol.SentCopy) bool { return n.s.chance(n.s.o.Net.BulkGaps) })
	if len(x.Entries) == 0 && len(b.Entries) > 0 {
		n.s.reach("empty-bulk-copy")
	}
	m.Body = &x
	return m
}
