package core

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/subtle"
	"encoding/binary"
	"iter"
	"slices"
	"sort"

	"chainmail/engine/protocol"
	"chainmail/internal/binenc"
	"chainmail/ring"
)

// sums keeps a protocol.Sum of the copies in each bucket, which is a fixed range of tokens. Each
// change of a copy updates its bucket, so members compare their copies without reading them. Riak's
// Tictac trees work in the same way.
//
// The sums are only in memory. One scan builds them after a start; see copies.buildSums.
type sums struct {
	placement *placement // any placement with the current replica counts
	hasher    hasher
	mask      ring.Token // the bits in which the tokens of a bucket differ
	// Keys with the same token are on different members if their replica counts differ. So each
	// count has its own table.
	tables []*bucketTable

	copiesPerPart int              // see Sizes.copiesPerPart; 0: buckets are not divided
	large         queue[largePart] // names each part that has more copies
	partBytes     int              // estimated memory of all parts

	isBuilt bool
	unbuilt protocol.Position // unless isBuilt, the tables have only the copies before it
}

func newSums(p *placement, bucketBits int) sums {
	return sums{placement: p, hasher: newHasher(p.SumKey), mask: lastToken >> bucketBits}
}

// fits reports whether the sums remain valid under the placement p.
func (s *sums) fits(p *placement) bool {
	return s.placement != nil && s.placement.SumKey == p.SumKey && sameCounts(s.placement.Placement, p.Placement)
}

// covers reports whether the sums include the copy at p.
func (s *sums) covers(p protocol.Position) bool { return s.isBuilt || p.Compare(s.unbuilt) < 0 }

// isKnownEmptyAt reports whether the token t is known to have no copy of the types with the replica counts w.
func (s *sums) isKnownEmptyAt(t ring.Token, w replicaCounts) bool {
	for tokens, b := range s.table(w).overlapping(protocol.TokenRange{First: t, Last: t}) {
		if r := b.occupied(tokens); r.First <= t && t <= r.Last {
			return false
		}
	}
	return s.isBuilt
}

// ofBucket returns the sum of the bucket of the token t, for the keys of a type, if it is known.
func (s *sums) ofBucket(t ring.Token, typ string) (_ protocol.Sum, isKnown bool) {
	if !s.isBuilt {
		return protocol.Sum{}, false
	}
	for _, b := range s.table(s.placement.countsOf(typ)).overlapping(protocol.TokenRange{First: t, Last: t}) {
		return b.sum, true
	}
	return protocol.Sum{}, true
}

// update replaces the hash of a copy in its bucket. The zero CopyMeta stands for no copy.
func (s *sums) update(t ring.Token, k protocol.Key, before, after protocol.CopyMeta) {
	s.replace(t, k, before, after, protocol.Sum{})
}

// replace is like update. The argument old is the hash of before, or zero if that is not known. It returns
// the hash of after.
func (s *sums) replace(t ring.Token, k protocol.Key, before, after protocol.CopyMeta, old protocol.Sum) protocol.Sum {
	var hash protocol.Sum
	var change rangeSum
	if before != (protocol.CopyMeta{}) {
		if old.IsZero() {
			old = s.hasher.hash(k, before)
		}
		change.add(old, -1)
	}
	if after != (protocol.CopyMeta{}) {
		hash = s.hasher.hash(k, after)
		change.add(hash, +1)
	}
	s.add(s.table(s.placement.countsOf(k.Type)), protocol.Position{At: uint64(t), Key: k}, change)
	return hash
}

func (s *sums) table(w replicaCounts) *bucketTable {
	for _, t := range s.tables {
		if t.counts == w {
			return t
		}
	}
	t := &bucketTable{counts: w, mask: s.mask, parts: map[ring.Token][]part{}}
	s.tables = append(s.tables, t)
	return t
}

// rangeSum describes a set of copies.
type rangeSum struct {
	sum    protocol.Sum
	copies int
}

func (r *rangeSum) add(sum protocol.Sum, copies int) {
	r.sum = r.sum.Xor(sum)
	r.copies += copies
}

// bucketTable has the buckets of the actor types with one pair of replica counts. It stores only
// those that have copies, because a member of a large cluster holds a small part of the ring.
type bucketTable struct {
	counts replicaCounts
	mask   ring.Token                       // as in sums
	groups [1 << (64 - groupShift)][]bucket // by the high bits of their first tokens; sorted
	parts  map[ring.Token][]part            // of the buckets that are divided, by their first tokens; sorted
}

// bucket takes 24 bytes, so the full tables of all shards take 6 MiB.
type bucket struct {
	sum    protocol.Sum
	copies int32
	prefix uint16 // the high bits of its first token
	// Its copies lie from the slice lowest to the slice highest, of slicesPerBucket. A removal cannot narrow
	// these bounds, because the other copies are not known.
	lowest, highest uint8
}

// occupied returns a range that has all copies of a bucket with the given tokens.
func (b bucket) occupied(tokens protocol.TokenRange) protocol.TokenRange {
	width := (tokens.Last-tokens.First)/slicesPerBucket + 1
	last := tokens.First + ring.Token(b.highest)*width + (width - 1)
	return protocol.TokenRange{First: tokens.First + ring.Token(b.lowest)*width, Last: last}
}

const (
	groupShift      = 56
	prefixShift     = 48
	slicesPerBucket = 256
)

// search returns where the bucket of token at is, or would be inserted.
func (t *bucketTable) search(at ring.Token) (group, i int, prefix uint16) {
	first := at &^ t.mask
	group = int(first >> groupShift)
	prefix = uint16(first >> prefixShift)
	buckets := t.groups[group]
	return group, sort.Search(len(buckets), func(i int) bool { return buckets[i].prefix >= prefix }), prefix
}

// add applies a change to the bucket of a token, and returns its new sum. Only sums.add may call it.
func (t *bucketTable) add(at ring.Token, change rangeSum) rangeSum {
	group, i, prefix := t.search(at)
	buckets := t.groups[group]
	if i == len(buckets) || buckets[i].prefix != prefix {
		buckets = slices.Insert(buckets, i, bucket{prefix: prefix, lowest: slicesPerBucket - 1})
	}
	slice := uint8((at & t.mask) / (t.mask/slicesPerBucket + 1))
	buckets[i].lowest = min(buckets[i].lowest, slice)
	buckets[i].highest = max(buckets[i].highest, slice)
	buckets[i].sum = buckets[i].sum.Xor(change.sum)
	buckets[i].copies += int32(change.copies)
	whole := rangeSum{buckets[i].sum, int(buckets[i].copies)}
	if whole.copies == 0 {
		buckets = slices.Delete(buckets, i, i+1)
	}
	t.groups[group] = buckets
	return whole
}

// firstPart returns the tokens that r shares with the first bucket that overlaps it and has copies.
func (t *bucketTable) firstPart(r protocol.TokenRange) (_ protocol.TokenRange, ok bool) {
	for tokens := range t.overlapping(r) {
		return intersect(tokens, r), true
	}
	return protocol.TokenRange{}, false
}

// hasBucketWithin reports whether a bucket that has copies lies wholly in r.
func (t *bucketTable) hasBucketWithin(r protocol.TokenRange) bool {
	for tokens := range t.overlapping(r) {
		if intersect(tokens, r) == tokens {
			return true
		}
	}
	return false
}

// overlapping returns the buckets that overlap r and have copies, in order, with their tokens.
func (t *bucketTable) overlapping(r protocol.TokenRange) iter.Seq2[protocol.TokenRange, bucket] {
	return func(yield func(protocol.TokenRange, bucket) bool) {
		group, i, _ := t.search(r.First)
		for ; group <= int(r.Last>>groupShift); group++ {
			for _, b := range t.groups[group][i:] {
				first := ring.Token(b.prefix) << prefixShift
				if first > r.Last || !yield(protocol.TokenRange{First: first, Last: first | t.mask}, b) {
					return
				}
			}
			i = 0
		}
	}
}

// limit shortens r so that it ends with the bucket of its nth copy.
func (t *bucketTable) limit(r protocol.TokenRange, n int) protocol.TokenRange {
	for tokens, b := range t.overlapping(r) {
		n -= int(b.copies)
		if n <= 0 {
			return intersect(r, protocol.TokenRange{Last: tokens.Last})
		}
	}
	return r
}

func intersect(a, b protocol.TokenRange) protocol.TokenRange {
	return protocol.TokenRange{First: max(a.First, b.First), Last: min(a.Last, b.Last)}
}

// buildSums continues the scan that builds the sums, unless it has ended.
func (c *copies) buildSums(view *cluster) {
	s := &c.sums
	if s.isBuilt || s.placement == nil {
		return
	}
	s.copiesPerPart = c.env.cfg.Sizes.copiesPerPart()
	s.unbuilt, s.isBuilt = rangeWalk{
		from: s.unbuilt, to: lastToken, budget: c.env.memberWalkBudget(),
		selects: func(*location) bool { return true },
		visit: func(e *protocol.Entry, _ *location) bool {
			s.update(ring.Token(e.At), e.Key, protocol.CopyMeta{}, e.Meta)
			return true
		},
	}.run(view, c)
}

// sumReader computes the sums of ranges, once sums.isBuilt. It reads copies only where the
// end of a range lies between those of a bucket, or of a part if that is divided.
type sumReader struct {
	cluster *cluster
	copies  *copies
	budget  int // the number of copies that it may still read; see seekCost
	// cutCost is the cost of reading all buckets or parts that its ranges have cut. A member with other copies beside
	// these ranges may have to.
	cutCost int
	// digests are those of the message that it answers, in order. The pieces of a part then cost one scan.
	digests []protocol.Digest

	// The latest scan. No copy changes while a sumReader is in use.
	scanned protocol.KeyRange
	entries []part // one for each copy in scanned, of any table
}

// scan reads the copies of r, or only the first maxCopies.
func (x *sumReader) scan(r protocol.KeyRange, maxCopies int) {
	x.scanned = r
	x.entries = x.entries[:0]
	x.copies.scanKeys(r, func(e *protocol.Entry) bool {
		if len(x.entries) == maxCopies {
			x.scanned = r.Before(e.Position)
			return false
		}
		x.entries = append(x.entries, part{e.Position, rangeSum{x.copies.sums.hasher.hash(e.Key, e.Meta), 1}})
		return true
	})
	x.budget -= seekCost + len(x.entries)
}

// hasScanned reports whether entries has all copies of r. It may err toward false.
func (x *sumReader) hasScanned(r protocol.KeyRange) bool {
	return len(x.entries) > 0 && r.Intersect(x.scanned) == r
}

// read returns the sum of the copies in r with the replica counts w, from a scan. That goes on through the
// digests that follow r without a gap, to the end of the bucket or part that has it.
func (x *sumReader) read(r, within protocol.KeyRange, w replicaCounts) (out rangeSum, ok bool) {
	if !x.hasScanned(r) {
		if x.budget <= 0 {
			return out, false
		}
		ahead := r
		for _, d := range x.digests {
			if d.Start() == ahead.End() && within.Contains(d.Start()) && !ahead.EndsRing() {
				ahead = extend(ahead, d.Intersect(within))
			}
		}
		if x.scan(ahead, x.budget); r.Intersect(x.scanned) != r {
			return out, false
		}
	}
	for _, e := range x.entries {
		if r.Contains(e.from) && x.copies.sums.placement.countsOf(e.from.Key.Type) == w {
			out.add(e.sum, e.copies)
		}
	}
	return out, true
}

// sum returns the sum of the copies in r whose types have the replica counts w. If the budget does
// not suffice, ok is false.
func (x *sumReader) sum(r protocol.KeyRange, w replicaCounts) (out rangeSum, ok bool) {
	s := &x.copies.sums
	table := s.table(w)
	for tokens, b := range table.overlapping(r.TokenRange) {
		if all := tokens.AllKeys(); all.Intersect(r) != all {
			x.cutCost += seekCost + min(int(b.copies), s.copiesPerPart)
		}
		for keys, known := range table.sumsIn(tokens, b, r) {
			switch shared := keys.Intersect(r); {
			case shared.IsEmpty() || known.copies == 0: // all its copies are beside r
			case shared == keys:
				out.add(known.sum, known.copies)
			default:
				cut, ok := x.read(shared, keys, w)
				if !ok {
					return rangeSum{}, false
				}
				out.add(cut.sum, cut.copies)
			}
		}
	}
	return out, true
}

// sumWhere returns the sum of the selected copies in r, whatever their replica counts. If the
// budget does not suffice, ok is false.
func (x *sumReader) sumWhere(r protocol.KeyRange, selects func(*location) bool) (out rangeSum, ok bool) {
	for _, t := range x.copies.sums.tables {
		for part := range x.selectedParts(t, r, selects) {
			s, ok := x.sum(part, t.counts)
			if !ok {
				return rangeSum{}, false
			}
			out.add(s.sum, s.copies)
		}
	}
	return out, true
}

// matches reports whether the selected copies in the range of a digest are known to have its sum.
func (x *sumReader) matches(d protocol.Digest, selects func(*location) bool) bool {
	if d.Sum.IsZero() {
		return x.isKnownEmpty(d.KeyRange, selects)
	}
	own, isKnown := x.sumWhere(d.KeyRange, selects)
	return isKnown && own.sum == d.Sum
}

// isKnownEmpty reports whether the buckets alone show that r has no selected copy. The range of an
// empty receiver may be the whole ring, so it stops at the first bucket that may have one.
func (x *sumReader) isKnownEmpty(r protocol.KeyRange, selects func(*location) bool) bool {
	// It has no budget for reads, because a copy that it found would be read again to be listed.
	buckets := sumReader{cluster: x.cluster, copies: x.copies}
	for _, t := range x.copies.sums.tables {
		for part := range x.selectedParts(t, r, selects) {
			if s, isKnown := buckets.sum(part, t.counts); !isKnown || !s.sum.IsZero() {
				return false
			}
		}
	}
	return true
}

// selectedParts returns the parts of a table's buckets that are in r and whose locations meet a
// condition.
func (x *sumReader) selectedParts(t *bucketTable, r protocol.KeyRange, selects func(*location) bool) iter.Seq[protocol.KeyRange] {
	return func(yield func(protocol.KeyRange) bool) {
		for rest := r.TokenRange; ; {
			part, ok := t.firstPart(rest)
			if !ok {
				return
			}
			if p, arc := x.cluster.placeArc(part.First, t.counts); selects(p) {
				part = x.cluster.prefixWhere(part, t.counts, selects)
				if !yield(r.Intersect(part.AllKeys())) {
					return
				}
			} else {
				part = arc // skip all its buckets; for pinned keys, that is the whole table
			}
			if part.Last >= r.Last {
				return
			}
			rest.First = part.Last + 1
		}
	}
}

// hasher computes the keyed hash of a copy: the AES CBC-MAC of its key, promise and stamp. Each
// field delimits itself, so no input is a prefix of another. On such inputs CBC-MAC is a
// pseudorandom function (Petrank and Rackoff, "CBC MAC for real-time data sources", 2000). Every
// write needs two hashes, which would take several times as long with SHA-256.
type hasher struct {
	aes   cipher.Block
	input []byte
}

func newHasher(key [16]byte) hasher {
	block, _ := aes.NewCipher(key[:]) // it fails only for a key of another length
	return hasher{aes: block}
}

func (h *hasher) hash(k protocol.Key, meta protocol.CopyMeta) protocol.Sum {
	b := binenc.Append(binenc.Append(h.input[:0], k.Type), k.Name)
	b = appendEpoch(b, meta.Promised)
	b = binary.AppendUvarint(appendEpoch(b, meta.Stamp.Epoch), meta.Stamp.Seq)
	b = append(b, make([]byte, aes.BlockSize-1)...) // pads the last block
	h.input = b

	mac := b[:aes.BlockSize]
	h.aes.Encrypt(mac, mac)
	for b = b[aes.BlockSize:]; len(b) >= aes.BlockSize; b = b[aes.BlockSize:] {
		subtle.XORBytes(mac, mac, b)
		h.aes.Encrypt(mac, mac)
	}
	return protocol.Sum{binary.BigEndian.Uint64(mac), binary.BigEndian.Uint64(mac[8:])}
}

func appendEpoch(b []byte, e protocol.Epoch) []byte {
	b = binary.AppendUvarint(b, e.Version)
	b = binary.AppendUvarint(b, e.Number)
	return binenc.Append(b, e.Member)
}
