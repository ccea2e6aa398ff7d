package core

import (
	"cmp"
	"math/bits"
	"slices"

	"chainmail/ring"
)

// bucketBits sets the number of buckets of a member to 1<<bucketBits. They are divided evenly among
// its shards. A bucket is a range of tokens with one range digest. Members compare these digests, so
// all must use the same number.
const bucketBits = 10

// span is the number of token bits that select a bucket of a table.
type span uint8

func (b span) bucketOf(tok ring.Token) int { return int(tok >> (64 - b)) }

// bucket holds the slots with a copy whose tokens begin with the same bits. It is divided into
// equal parts, the leaves. Tokens are spread evenly, so all leaves hold about as many slots. A
// bucket with more slots has more leaves. So work on one slot or one leaf takes no longer when a
// member holds millions of slots.
type bucket struct {
	span
	n      int    // slots in all leaves
	all    lookup // also has the slots without a copy
	newest uint64 // seq of the latest change of a copy in it
	sum    uint64 // total of slot.sum over its slots
	leaves []leaf // 0, 1, 2, 4, ... equal parts of its token range, in order
}

// leaf holds the slots of one part of a bucket. It is sorted only when it is walked.
type leaf struct {
	slots []keyed
	dirty bool // not in order
}

// keyed is a slot with its token. Code that needs only the token does not have to read the slot.
type keyed struct {
	token ring.Token
	*slot
}

// maxLeafSlots is the average number of slots in the leaves of a bucket at which the number of
// leaves doubles.
const maxLeafSlots = 384

func compareKeyed(a, b keyed) int {
	if a.token != b.token {
		return cmp.Compare(a.token, b.token)
	}
	return compareSlots(a.slot, b.slot)
}

// leafOf returns the number of the leaf that a token belongs to, in a bucket with so many leaves.
func (b span) leafOf(tok ring.Token, leaves int) int {
	return int(tok << b >> (64 - bits.TrailingZeros(uint(leaves))))
}

// leafStart returns the first token of a leaf.
func (b span) leafStart(bucket, leaf, leaves int) ring.Token {
	return ring.Token(bucket)<<(64-b) + ring.Token(leaf)<<(64-int(b)-bits.TrailingZeros(uint(leaves)))
}

// expect preallocates n slots in an empty bucket. Tokens are spread evenly, so few leaves will
// have to grow.
func (b *bucket) expect(n int) {
	b.all.resize(n + n/2 + fewPlaces)
	clear(b.all.places) // if new memory is read before it is written, the system has to map it twice
	leaves := 1
	for n >= maxLeafSlots*leaves {
		leaves *= 2
	}
	b.leaves = make([]leaf, leaves)
	for i := range b.leaves {
		b.leaves[i].slots = make([]keyed, 0, n/leaves+n/leaves/8)
	}
}

func (b *bucket) add(s *slot) {
	if b.n >= maxLeafSlots*len(b.leaves) {
		b.arrange(max(1, 2*len(b.leaves)))
	}
	b.leaves[b.leafOf(s.token, len(b.leaves))].add(keyed{s.token, s})
	b.n++
}

func (b *bucket) remove(s *slot) {
	l := &b.leaves[b.leafOf(s.token, len(b.leaves))]
	i := slices.Index(l.slots, keyed{s.token, s})
	l.slots = slices.Delete(l.slots, i, i+1)
	b.n--
	switch {
	case b.n == 0:
		b.leaves = nil
	case len(b.leaves) > 1 && b.n < maxLeafSlots/8*len(b.leaves):
		b.arrange(len(b.leaves) / 2)
	}
}

// arrange distributes the slots over another number of leaves.
func (b *bucket) arrange(leaves int) {
	old := b.leaves
	b.leaves = make([]leaf, leaves)
	for _, l := range old {
		for _, x := range l.slots {
			b.leaves[b.leafOf(x.token, leaves)].add(x)
		}
	}
}

func (l *leaf) add(x keyed) {
	n := len(l.slots)
	l.dirty = l.dirty || n > 0 && l.slots[n-1].token >= x.token
	l.slots = appendTight(l.slots, x)
}

// tightFrom is the length from which appendTight grows the capacity by a quarter.
const tightFrom = 32

// appendTight is append for one of many slices that grow slowly. If they doubled, much memory would
// stay unused for long, all slices taken together.
func appendTight[T any](xs []T, x T) []T {
	if n := len(xs); n == cap(xs) && n >= tightFrom {
		xs = append(make([]T, 0, n+n/4), xs...)
	}
	return append(xs, x)
}

// sorted returns the slots in the order of their tokens.
func (l *leaf) sorted() []keyed {
	if l.dirty {
		sortKeyed(l.slots)
		l.dirty = false
	}
	return l.slots
}

// sortKeyed sorts the slots of a leaf. Their tokens are spread evenly. So it first distributes them
// by the highest bits in which they differ, and then sorts the few that have the same bits. That
// is faster than a general sort.
func sortKeyed(xs []keyed) {
	const groupBits = 9
	var buf [2 * maxLeafSlots]keyed
	if len(xs) < together || len(xs) > len(buf) {
		slices.SortFunc(xs, compareKeyed)
		return
	}
	var differ ring.Token
	for _, x := range xs {
		differ |= x.token ^ xs[0].token
	}
	shift := max(bits.Len64(uint64(differ))-groupBits, 0)
	groupOf := func(x keyed) int { return int(x.token >> shift % (1 << groupBits)) }
	var next [1<<groupBits + 1]uint16 // the place of each group's next slot
	for _, x := range xs {
		next[groupOf(x)+1]++
	}
	for g := range 1 << groupBits {
		next[g+1] += next[g]
	}
	for _, x := range buf[:copy(buf[:], xs)] {
		xs[next[groupOf(x)]] = x
		next[groupOf(x)]++
	}
	var begin uint16
	for _, end := range next {
		if end > begin+1 {
			slices.SortFunc(xs[begin:end], compareKeyed)
		}
		begin = end
	}
}

// from returns the slots whose tokens are at least from, in order.
func (l *leaf) from(from ring.Token) []keyed {
	xs := l.sorted()
	if len(xs) == 0 || xs[0].token >= from {
		return xs
	}
	at, _ := slices.BinarySearchFunc(xs, from, func(x keyed, at ring.Token) int { return cmp.Compare(x.token, at) })
	return xs[at:]
}

// together is the number of slots that a walk reads at the same time before it looks at each of
// them. They are scattered over the memory. Waiting for one after the other takes three times as
// long. With millions of slots, that wait is most of the time of a walk.
const together = 32

// read brings slots into the processor's cache. It must not be inlined, because the compiler would
// then leave out reads that have no effect.
//
//go:noinline
func read(xs []keyed) (sum uint64) {
	for i := range xs {
		sum += xs[i].seq
	}
	return sum
}

// readLive is like read, for a walk that also looks for activations.
//
//go:noinline
func readLive(xs []keyed) (sum uint64) {
	for _, x := range xs {
		sum += x.seq
	}
	for _, x := range xs {
		if x.act != nil {
			sum++
		}
	}
	return sum
}

// readCopies is like read, for a walk that also looks at the names and pages of the copies.
//
//go:noinline
func readCopies(xs []keyed) (sum uint64) {
	for _, x := range xs {
		sum += x.seq + uint64(len(x.id.Name)) + x.stamp.Seq
	}
	for _, x := range xs {
		sum += endsOf(x.id.Name) + linesOf(x.packed) + uint64(len(x.loose.one)+len(x.above.Member))
	}
	for _, x := range xs {
		for j := range x.loose.one {
			sum += uint64(len(x.loose.one[j].Name) + len(x.loose.one[j].Data))
		}
	}
	for _, x := range xs {
		for j := range x.loose.one {
			sum += linesOf(x.loose.one[j].Data)
		}
	}
	return sum
}

// endsOf reads the beginning, the middle and the end of some data.
func endsOf[T string | []byte](b T) uint64 {
	if len(b) == 0 {
		return 0
	}
	return uint64(b[0] + b[len(b)/2] + b[len(b)-1])
}

const (
	cacheLine = 64
	smallData = 8 * cacheLine
)

// linesOf reads a byte of each cache line of small data. For larger data see readLarge.
func linesOf[T string | []byte](b T) (sum uint64) {
	for i := 0; i < min(len(b), smallData); i += cacheLine {
		sum += uint64(b[i])
	}
	return sum + endsOf(b)
}

// readLarge is like read, for the data that linesOf leaves out. A checksum reads in three places at
// a time, so the processor cannot foresee what it needs. Reading in order first halves its time.
//
//go:noinline
func readLarge(ps []Page) (sum byte) {
	for i := range ps {
		data := ps[i].Data
		for at := smallData; at < len(data); at += cacheLine {
			sum += data[at]
		}
	}
	return sum
}

// walk calls f for the slots from a token of the bucket on, in order, until f returns false. It
// passes at most together slots at a time, and reports whether it reached the end.
func (b *bucket) walk(from ring.Token, f func([]keyed) bool) bool {
	if b.n == 0 {
		return true
	}
	for i := b.leafOf(from, len(b.leaves)); i < len(b.leaves); i++ {
		for xs := range slices.Chunk(b.leaves[i].from(from), together) {
			if !f(xs) {
				return false
			}
		}
	}
	return true
}

// each returns a function that calls f for each of some slots, until f returns false. whole means
// that f looks at every slot, not only at its token.
func each(whole bool, f func(keyed) bool) func([]keyed) bool {
	return func(xs []keyed) bool {
		if whole {
			read(xs)
		}
		for _, x := range xs {
			if !f(x) {
				return false
			}
		}
		return true
	}
}
