package core

import (
	"slices"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

// These queries let a snapshot read each key from one replica, and confirm it by the sums of the
// others. Both take the actor types that the snapshot saves. Types with the same replica counts
// share their sums and form a group, whose number is the index of its first type in that list.

// NoGroup is the group of the types whose replica counts none of the saved types has.
const NoGroup = -1

// BucketSum describes the copies of one group in a bucket.
type BucketSum struct {
	First  ring.Token // of the bucket
	Group  int
	Sum    protocol.Sum
	Copies int
}

// BucketSums returns the sums of the buckets that have copies, from the bucket of token from to the
// one that ends with last. They have about limit copies of each group.
func (c *Core) BucketSums(types []string, from ring.Token, limit int) (out []BucketSum, last ring.Token) {
	p := c.cluster.placement
	if p == nil {
		return nil, lastToken // the FillState is zero, so this answer does not count
	}
	s := &c.copies.sums
	r := protocol.TokenRange{First: from &^ s.mask, Last: lastToken}
	if !s.isBuilt {
		// The build may take minutes after a start, and a snapshot must not wait for it.
		s, r.Last = c.scanSums(types, r.First, limit)
	}
	for _, t := range s.tables {
		r = t.limit(r, limit)
	}
	for _, t := range s.tables {
		group := groupOf(p, types, t.counts)
		for tokens, b := range t.overlapping(r) {
			out = append(out, BucketSum{First: tokens.First, Group: group, Sum: b.sum, Copies: int(b.copies)})
		}
	}
	return out, r.Last
}

// scanSums computes the sums of the whole buckets from token first to last, which have about limit
// copies.
func (c *Core) scanSums(types []string, first ring.Token, limit int) (_ *sums, last ring.Token) {
	s := newSums(c.cluster.placement, c.env.cfg.Sizes.BucketBits)
	last = lastToken
	c.copies.scan(protocol.ByToken, startOf(first), lastAt, func(e *protocol.Entry) bool {
		t := ring.Token(e.At)
		if t > last {
			return false
		}
		if limit < -c.env.memberWalkBudget() {
			// This bucket is too large for one call. Give it sums that match neither those of
			// another member nor its copies, so that the snapshot reads it key by key.
			own := protocol.CopyMeta{Promised: protocol.Epoch{Member: c.env.cfg.Self}}
			for _, typ := range types {
				s.update(t, protocol.Key{Type: typ}, protocol.CopyMeta{}, own)
			}
			return false
		}
		s.update(t, e.Key, protocol.CopyMeta{}, e.Meta)
		limit--
		if limit <= 0 {
			last = t | s.mask
		}
		return true
	})
	return &s, last
}

func groupOf(p *placement, types []string, w replicaCounts) int {
	return slices.IndexFunc(types, func(typ string) bool { return p.countsOf(typ) == w })
}

// maxRecordSumCopies bounds what RecordSum reads. A page of a snapshot has about as many copies, and cuts a larger
// bucket. An average one has that many if the cluster has a billion keys.
const maxRecordSumCopies = 4096

// RecordSum returns the sum of the records in the bucket of the given one, as far as they have its replica counts.
// It reads only the other copies of the bucket. The result is zero if those are too many for one call, or if the
// sums are not built yet.
func (c *Core) RecordSum(record protocol.Key) (sum protocol.Sum) {
	s := &c.copies.sums
	if !s.isBuilt {
		return sum
	}
	counts, t := s.placement.countsOf(record.Type), record.Token()
	for _, b := range s.table(counts).overlapping(protocol.TokenRange{First: t, Last: t}) {
		sum = b.sum
	}
	from := startOf(t &^ s.mask)
	for budget := maxRecordSumCopies; budget > 0; budget -= seekCost {
		isDone := c.copies.scan(protocol.ByToken, from, uint64(t|s.mask), func(e *protocol.Entry) bool {
			if e.Key.Actor() != e.Key {
				from = protocol.Position{At: e.At, Key: protocol.Key{Type: e.Key.Type + "\x00"}} // after these records
				return false
			}
			if s.placement.countsOf(e.Key.Type) == counts {
				sum = sum.Xor(s.hasher.hash(e.Key, e.Meta))
			}
			budget--
			return budget > 0
		})
		if isDone {
			return sum
		}
	}
	return protocol.Sum{}
}

// HashedCopy is a copy with what it adds to the sum of its bucket.
type HashedCopy struct {
	Key   protocol.Key
	Stamp protocol.Stamp
	Group int
	Hash  protocol.Sum
	Pages []protocol.Page // nil unless its type is saved; a record is saved with its actor
}

// HashedCopies visits the copies from a position up to the token to, in order, including tombstones.
// It stops once visit has returned false or it has done enough work for one call. It returns the
// first position that it has not covered, and whether that is beyond to.
func (c *Core) HashedCopies(types []string, from protocol.Position, to ring.Token, visit func(HashedCopy) bool,
) (next protocol.Position, done bool) {
	p := c.cluster.placement
	if p == nil {
		return next, true // the FillState is zero, so this answer does not count
	}
	type selection struct {
		group   int
		isSaved bool
	}
	byType := map[string]selection{} // types may be long, so it is not searched for each copy
	bytesRead := 0
	return rangeWalk{
		from: from, to: to, budget: c.env.memberWalkBudget(),
		selects: func(*location) bool { return true },
		visit: func(e *protocol.Entry, _ *location) bool {
			s, ok := byType[e.Key.Type]
			if !ok {
				s = selection{groupOf(p, types, p.countsOf(e.Key.Type)), slices.Contains(types, e.Key.Actor().Type)}
				byType[e.Key.Type] = s
			}
			x := HashedCopy{Key: e.Key, Stamp: e.Meta.Stamp, Group: s.group}
			x.Hash = c.copies.sums.hasher.hash(e.Key, e.Meta)
			if s.isSaved {
				x.Pages = c.copies.pagesOf(e)
			}
			for _, page := range x.Pages {
				bytesRead += protocol.PageSize(page.Name, page.Data)
			}
			return visit(x) && bytesRead < protocol.MaxTransferBytes
		},
	}.run(c.cluster, c.copies)
}
