package core

import (
	"iter"
	"math/bits"
	"slices"
	"sort"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

// All records of an actor have its token, so one bucket may have millions of copies. Such a bucket is
// divided into parts, which are ranges of keys with their own sums. A comparison divides a range that differs
// at the boundaries of parts, and compares the pieces. So it reads only the parts that differ.
//
// The boundaries decide only the cost. Each member chooses its own, and the sum of any range is that of the
// parts within it, and of the copies that it has of the two parts at its ends. But a range is always cut at
// the highest bit in which its keys differ, as in a radix tree. So members with similar copies choose the
// same boundaries, and rarely have to read a part for those of another.

// part has the copies of a bucket from a position up to the next part.
type part struct {
	from protocol.Position
	rangeSum
}

// bytesPerPart estimates the memory of a part, with its boundary and the spare capacity of its slice.
const bytesPerPart = 128

// largePart names a part that has grown too large, by any of its positions.
type largePart struct {
	table *bucketTable
	at    protocol.Position
}

// A range that differs is divided until no piece has more than 1/minPieces of its copies or parts. That
// makes about eight pieces, unless the keys were chosen to make more. More pieces would cost more digests, and
// fewer would cost more round trips.
const (
	minPieces = 5
	maxPieces = 16
)

// copiesPerPart returns the number of copies above which a part is split. One difference makes a member read
// up to that many.
func (z *Sizes) copiesPerPart() int { return max(z.PullScan/4, 2) }

// fewCopies returns the number of copies up to which a list of them costs less than the digests of pieces.
func (z *Sizes) fewCopies() int { return 2 * z.copiesPerDigest() }

// indexOfPart returns the index of the part that has p, or 0 if p is before their bucket.
func indexOfPart(parts []part, p protocol.Position) int {
	return sort.Search(len(parts)-1, func(i int) bool { return p.Compare(parts[i+1].from) < 0 })
}

// partsIn returns the parts that overlap r, of the bucket with the given first token. It returns none if that
// is not divided.
func (t *bucketTable) partsIn(first ring.Token, r protocol.KeyRange) []part {
	parts := t.parts[first]
	parts = parts[:sort.Search(len(parts), func(i int) bool { return r.EndsBefore(parts[i].from) })]
	return parts[indexOfPart(parts, r.Start()):]
}

// sumsIn returns disjoint ranges with known sums, which together have all copies that a bucket has in r.
func (t *bucketTable) sumsIn(tokens protocol.TokenRange, b bucket, r protocol.KeyRange) iter.Seq2[protocol.KeyRange, rangeSum] {
	return func(yield func(protocol.KeyRange, rangeSum) bool) {
		all := b.occupied(tokens).AllKeys()
		parts := t.parts[tokens.First]
		if parts == nil || all.Intersect(r) == all {
			yield(all, rangeSum{b.sum, int(b.copies)})
			return
		}
		for i := indexOfPart(parts, r.Start()); i < len(parts) && !r.EndsBefore(parts[i].from); i++ {
			keys := all.From(parts[i].from)
			if i+1 < len(parts) {
				keys = keys.Before(parts[i+1].from)
			}
			if !yield(keys, parts[i].rangeSum) {
				return
			}
		}
	}
}

// add applies a change of the copies at p to their bucket and their part.
func (s *sums) add(t *bucketTable, p protocol.Position, change rangeSum) {
	whole := t.add(ring.Token(p.At), change)
	first := ring.Token(p.At) &^ t.mask
	parts := t.parts[first]
	switch {
	case parts == nil:
		if s.copiesPerPart > 0 && whole.copies > s.copiesPerPart {
			s.setParts(t, first, []part{{startOf(first), whole}})
			s.large.push(largePart{t, p})
		}
		return
	case whole.copies <= s.copiesPerPart/2:
		s.setParts(t, first, nil)
		return
	}
	i := indexOfPart(parts, p)
	wasLarge := parts[i].copies > s.copiesPerPart
	parts[i].add(change.sum, change.copies)
	switch {
	case !wasLarge && parts[i].copies > s.copiesPerPart:
		s.large.push(largePart{t, p})
	case change.copies < 0 && i > 0 && parts[i-1].copies+parts[i].copies <= s.copiesPerPart/2:
		s.setParts(t, first, joinNext(parts, i-1))
	}
}

// addFrom is like add, for new copies of which only the token is known, and that none is before p.
func (s *sums) addFrom(t *bucketTable, p protocol.Position, copies rangeSum) {
	// Boundaries may be left from copies that were dropped. One part must take all the new ones.
	first := ring.Token(p.At) &^ t.mask
	for i := indexOfPart(t.parts[first], p); i+1 < len(t.parts[first]) && t.parts[first][i+1].from.At == p.At; {
		s.setParts(t, first, joinNext(t.parts[first], i))
		s.large.push(largePart{t, p})
	}
	s.add(t, p, copies)
}

// setParts replaces the parts of the bucket with the given first token.
func (s *sums) setParts(t *bucketTable, first ring.Token, parts []part) {
	s.partBytes += (len(parts) - len(t.parts[first])) * bytesPerPart
	if parts == nil {
		delete(t.parts, first)
	} else {
		t.parts[first] = parts
	}
}

// joinNext removes the boundary after the part i.
func joinNext(parts []part, i int) []part {
	parts[i].add(parts[i+1].sum, parts[i+1].copies)
	return slices.Delete(parts, i+1, i+2)
}

// isSplitting reports whether some parts may be too large to be read in one Step.
func (s *sums) isSplitting() bool { return s.large.len() > 0 }

// splitParts splits the next parts that have grown too large. That needs a read, which a write must not wait for.
func (c *copies) splitParts() {
	s := &c.sums
	for end := c.env.cost + c.env.cfg.Sizes.PullScan; s.isSplitting() && c.env.cost < end; {
		c.splitPart(s.large.pop())
	}
	if s.isSplitting() {
		c.env.resume()
	}
}

// splitPart cuts small parts off the beginning of a large one.
func (c *copies) splitPart(x largePart) {
	s := &c.sums
	first := ring.Token(x.at.At) &^ s.mask
	parts := x.table.parts[first]
	i := indexOfPart(parts, x.at)
	if parts == nil || parts[i].copies <= s.copiesPerPart {
		return // it has shrunk meanwhile
	}
	// The scan ends with the last copy of the part. So it reads none that the sums do not cover yet.
	rest := parts[i]
	var read []part // one for each entry; those of other tables count too, because a comparison reads them
	unread := rest.copies
	c.scan(protocol.ByToken, rest.from, uint64(first|s.mask), func(e *protocol.Entry) bool {
		entry := part{from: e.Position}
		if s.placement.countsOf(e.Key.Type) == x.table.counts {
			entry.add(s.hasher.hash(e.Key, e.Meta), 1)
			unread--
		}
		read = append(read, entry)
		return unread > 0 && len(read) < 4*s.copiesPerPart
	})
	var pieces []part
	summed := 0
	for _, cut := range cutsOf(read, s.copiesPerPart) {
		piece := part{from: rest.from}
		for ; summed < cut; summed++ {
			piece.add(read[summed].sum, read[summed].copies)
		}
		pieces = append(pieces, piece)
		rest.add(piece.sum, -piece.copies)
		rest.from = boundaryBetween(read[cut-1].from, read[cut].from)
	}
	s.setParts(x.table, first, slices.Replace(parts, i, i+1, append(pieces, rest)...))
	if rest.copies > s.copiesPerPart && len(pieces) > 0 { // there are none after a failed read
		s.large.push(largePart{x.table, rest.from})
	}
}

// divide cuts r into pieces, of which each has fewer of this member's copies. It returns r alone if that has
// fewer than two. Call it only unless sums.isSplitting, or the sums of the pieces may need too many reads.
func (x *sumReader) divide(r protocol.KeyRange) (pieces []protocol.KeyRange) {
	s := &x.copies.sums
	var items []part
	for _, t := range s.tables {
		for tokens := range t.overlapping(r.TokenRange) {
			if parts := t.partsIn(tokens.First, r); len(parts) > len(items) {
				items = parts
			}
		}
	}
	boundaryAt := func(i int) protocol.Position { return items[i].from }
	if len(items) > 1 {
		x.budget -= s.copiesPerPart // the peer may lack one of these boundaries
	} else {
		x.scan(r, 2*s.copiesPerPart) // the sums of the pieces need no other one
		items = x.entries
		boundaryAt = func(i int) protocol.Position { return boundaryBetween(items[i-1].from, items[i].from) }
	}
	cuts := cutsOf(items, len(items)/minPieces+1)
	for _, cut := range cuts[:min(len(cuts), maxPieces-1)] {
		boundary := boundaryAt(cut)
		pieces = append(pieces, r.Before(boundary))
		r = r.From(boundary)
	}
	return append(pieces, r)
}

// cutsOf returns the ascending indexes at which to cut ascending items, so that no piece has more than
// maxItems.
func cutsOf(items []part, maxItems int) (cuts []int) {
	var cutRange func(from, to int)
	cutRange = func(from, to int) {
		if to-from <= maxItems {
			return
		}
		boundary := boundaryBetween(items[from].from, items[to-1].from)
		cut := from + sort.Search(to-from, func(i int) bool { return items[from+i].from.Compare(boundary) >= 0 })
		cutRange(from, cut)
		cuts = append(cuts, cut)
		cutRange(cut, to)
	}
	cutRange(0, len(items))
	return cuts
}

// boundaryBetween returns a position that is above a, and not above b. That is b, up to the highest bit in
// which they differ. It shares no memory with the name of b.
func boundaryBetween(a, b protocol.Position) protocol.Position {
	if a.At != b.At {
		lowBits := bits.Len64(a.At^b.At) - 1
		return protocol.Position{At: b.At >> lowBits << lowBits}
	}
	boundary := protocol.Position{At: b.At, Key: protocol.Key{Type: b.Key.Type}}
	if a.Key.Type != b.Key.Type {
		return boundary
	}
	low, high := a.Key.Name, b.Key.Name
	n := 0
	for n < len(low) && low[n] == high[n] {
		n++
	}
	last := byte(0) // if low is a prefix of high
	if n < len(low) {
		lowBits := bits.Len8(low[n]^high[n]) - 1
		last = high[n] >> lowBits << lowBits
	}
	boundary.Key.Name = string(append([]byte(high[:n]), last))
	return boundary
}
