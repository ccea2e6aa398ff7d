package scan

import (
	"cmp"
	"context"
	"encoding/binary"
	"maps"
	"math"
	"slices"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/binenc"
	"chainmail/internal/snapshot"
	"chainmail/ring"
)

// This file has both sides of the requests with which a snapshot reads buckets.

const (
	// windowBytes is about how much of its store a member covers in one answer with sums, and
	// maxWindowCopies is the most copies.
	windowBytes     = 1 << 20
	maxWindowCopies = 4096
	// chunkBytes is the size at which an answer with copies ends, including the pages that were read
	// but not sent. The rest of maxAnswerBytes is for its last copy.
	chunkBytes = 512 << 10
	// maxShardChunks bounds the answers that one shard of a member fills for a page, in case its
	// copies are much larger than the average, or crowd into a bucket.
	maxShardChunks = 2
)

// bucketList is a member's answer to a request for sums or for copies.
type bucketList struct {
	last   protocol.Position // the answer covers no key after it
	sums   []bucketSum
	copies []*hashedCopy
}

// hashedCopy is one member's copy in a bucket.
type hashedCopy struct {
	foundKey
	group   int
	hash    protocol.Sum
	isSaved bool // it is of a saved type, and no tombstone
}

// askForSums returns the members' sums, sorted by bucket and group. It shortens the page to the
// tokens that all answers cover.
func (s *snapshotRead) askForSums(ctx context.Context) ([]bucketSum, error) {
	r, c := s.scanner, s.attempt
	ids, _ := r.membersToAsk(c)
	ask := binary.AppendUvarint(appendTypes(nil, c.types), s.after.At)
	ask = binary.AppendUvarint(ask, uint64(cmp.Or(max(s.query.Limit, 0), maxWindowCopies)))
	ask = binary.AppendUvarint(ask, uint64(min(windowBytes, 2*calls.MaxPageBytes/max(len(ids), 1))))
	err := r.askMajorities(ctx, c, ids, func(ctx context.Context, id string) (*copyList, error) {
		b, err := r.request(ctx, id, kindSums, ask)
		if err != nil {
			return nil, err
		}
		return parseSums(b, id, len(c.types))
	})
	if err != nil {
		return nil, err
	}
	var lists [][]bucketSum
	for _, id := range ids {
		s.endAt(c.answers[id].buckets.last)
		lists = append(lists, c.answers[id].buckets.sums)
	}
	sums := slices.DeleteFunc(slices.Concat(lists...), func(x bucketSum) bool {
		return x.group == core.NoGroup || !s.endsAfter(startOf(x.bucket))
	})
	rank := func(x bucketSum) string {
		if x.member == r.ID {
			return "" // it is the best source, because its copies need not cross the network
		}
		return x.member
	}
	slices.SortFunc(sums, func(a, b bucketSum) int {
		if a.bucket != b.bucket {
			return cmp.Compare(a.bucket, b.bucket)
		}
		return cmp.Or(cmp.Compare(a.group, b.group), cmp.Compare(rank(a), rank(b)))
	})
	return sums, nil
}

// localSums answers with the sums of this member's next buckets that have copies:
//
//	standing   see appendStanding
//	last       the last token that the answer covers
//	sums       bucket, group + 1 and sum of each
func (r *Scanner) localSums(ctx context.Context, payload []byte) ([]byte, error) {
	q := binenc.NewReader(payload)
	types, first, maxCopies, maxBytes := readTypes(&q), ring.Token(q.Number()), q.Number(), q.Number()
	if !q.Whole() {
		return nil, errMalformed
	}
	// Tokens are hashes, so the copies of any range have about the average size.
	totals := r.Store.Totals()
	copyBytes := max(uint64(totals.Bytes)/uint64(max(totals.Copies, 1)), 1)
	limit := int(min(maxCopies, maxBytes/copyBytes, maxWindowCopies))

	type shardSum struct {
		core.BucketSum
		shard int
	}
	all := make([]shardSum, 0, limit)
	var standings []protocol.Standing
	last := ring.Token(math.MaxUint64)
	for shard := range protocol.Shards {
		err := r.Engine.Do(ctx, shard, func(c *core.Core) {
			sums, end := c.BucketSums(types, first, min(limit, limit/protocol.Shards+16))
			for _, x := range sums {
				all = append(all, shardSum{x, shard})
			}
			last = min(last, end)
			standings = append(standings, c.Standing())
		})
		if err != nil {
			return nil, err
		}
	}
	slices.SortFunc(all, func(a, b shardSum) int { return cmp.Compare(a.First, b.First) })
	var out []byte
	for _, x := range all {
		if x.First > last {
			break
		}
		bucket := snapshot.BucketAt(x.First, x.shard)
		out = appendSum(appendGroup(binary.AppendUvarint(out, uint64(bucket)), x.Group), x.Sum)
		limit -= x.Copies
		if limit <= 0 {
			last = bucket.Tokens().Last
		}
	}
	return append(binary.AppendUvarint(r.appendStanding(nil, standings), uint64(last)), out...), nil
}

func parseSums(b []byte, member string, types int) (*copyList, error) {
	in := binenc.NewReader(b)
	x := readStanding(&in)
	x.buckets.last = endOf(ring.Token(in.Number()))
	for in.More() {
		sum := bucketSum{member, snapshot.Bucket(in.Number()), readGroup(&in, types), readSum(&in)}
		x.buckets.sums = append(x.buckets.sums, sum)
	}
	if in.Bad() {
		return nil, errMalformed
	}
	return x, nil
}

// shardRange is the keys of one shard from a position up to a token, inclusive.
type shardRange struct {
	shard int
	from  protocol.Position
	to    ring.Token
}

// askForCopies asks each member that has sent sums for its copies in the buckets that isWanted
// selects, if there are any. It shortens the page to the keys that all answers cover. It also returns
// an attempt with the standings of the asked members.
func (s *snapshotRead) askForCopies(ctx context.Context, isWanted func(member string, plan *bucketPlan) bool,
) (map[snapshot.Bucket][]*hashedCopy, *listAttempt, error) {
	ranges := map[string][]shardRange{}
	for id := range s.attempt.answers {
		if wanted := s.rangesOf(func(plan *bucketPlan) bool { return isWanted(id, plan) }); len(wanted) > 0 {
			ranges[id] = wanted
		}
	}
	c := *s.attempt
	c.answers = map[string]*copyList{}
	ids := slices.Sorted(maps.Keys(ranges))
	err := s.scanner.askEach(ctx, &c, ids, func(ctx context.Context, id string) (*copyList, error) {
		return s.readRanges(ctx, id, ranges[id])
	})
	if err != nil {
		return nil, nil, err
	}
	copies := make(map[snapshot.Bucket][]*hashedCopy, len(s.buckets))
	for _, id := range ids {
		if c.answers[id] == nil {
			return nil, nil, retryLater("member %s has not sent its copies: %s", id, c.why[id])
		}
		s.endAt(c.answers[id].buckets.last)
		for _, x := range c.answers[id].buckets.copies {
			b := snapshot.BucketOf(ring.Token(x.position.At))
			x.member = id
			copies[b] = append(copies[b], x)
		}
	}
	return copies, &c, nil
}

// rangesOf returns the ranges of the wanted buckets within the page. Wanted buckets of a shard
// share a range if all buckets between them are empty. That saves a seek.
func (s *snapshotRead) rangesOf(isWanted func(*bucketPlan) bool) []shardRange {
	var ranges [protocol.Shards][]shardRange
	var isOpen [protocol.Shards]bool // the shard's previous bucket is wanted
	for _, plan := range s.buckets {
		r := shardRange{shard: plan.bucket.Shard(), from: startOf(plan.bucket)}
		r.to = min(plan.bucket.Tokens().Last, ring.Token(s.last.At))
		if r.from.Compare(s.after) <= 0 {
			r.from = s.after
			r.from.Key.Name += "\x00" // the next possible key
		}
		switch shard := r.shard; {
		case !isWanted(plan) || s.endsBefore(r.from):
			isOpen[shard] = false
		case isOpen[shard]:
			ranges[shard][len(ranges[shard])-1].to = r.to
		default:
			ranges[shard] = append(ranges[shard], r)
			isOpen[shard] = true
		}
	}
	return slices.Concat(ranges[:]...)
}

// readRanges reads a member's copies in some ranges, with as many requests as that takes. It leaves
// out the rest of a shard after maxShardChunks answers, and notes that in buckets.last.
func (s *snapshotRead) readRanges(ctx context.Context, member string, ranges []shardRange) (all *copyList, _ error) {
	last := s.last
	var chunks [protocol.Shards]int
	for len(ranges) > 0 {
		shard := ranges[0].shard
		b, err := s.scanner.request(ctx, member, kindRanges, appendRanges(appendTypes(nil, s.attempt.types), ranges))
		if err != nil {
			return nil, err
		}
		var x *copyList
		x, ranges, err = parseRangeCopies(b, len(s.attempt.types))
		if err != nil {
			return nil, err
		}
		if all != nil {
			x.Standing = x.Standing.And(all.Standing)
			x.buckets.copies = append(all.buckets.copies, x.buckets.copies...)
		}
		all = x
		chunks[shard]++
		isUnfinished := len(ranges) > 0 && ranges[0].shard == shard
		if isUnfinished && chunks[shard] >= maxShardChunks {
			// The answer was full, and has only copies of this shard.
			end := all.buckets.copies[len(all.buckets.copies)-1].position
			last = slices.MinFunc([]protocol.Position{last, end}, protocol.Position.Compare)
			ranges = slices.DeleteFunc(ranges, func(r shardRange) bool { return r.shard == shard })
		}
	}
	all.buckets.last = last
	return all, nil
}

// What follows a copy in an answer of localRanges.
const (
	notSaved     = iota // nothing: it is a tombstone, or its type is not saved
	withPages           // its stamp and its pages
	withoutPages        // its stamp; the pages are too large, and must be fetched
)

// localRanges answers with this member's copies in some ranges:
//
//	standing   see appendStanding
//	rest       the ranges that the answer does not cover
//	copies     type, name, group + 1 and hash of each, then notSaved, withPages or withoutPages
func (r *Scanner) localRanges(ctx context.Context, payload []byte) ([]byte, error) {
	q := binenc.NewReader(payload)
	types, ranges := readTypes(&q), readShardRanges(&q)
	if !q.Whole() || len(ranges) == 0 {
		return nil, errMalformed
	}
	out := make([]byte, 0, chunkBytes+protocol.MaxInlineBytes)
	size := 0
	add := func(x core.HashedCopy) bool {
		before := len(out)
		out = appendHashedCopy(out, x)
		size += max(len(out)-before, (&protocol.SentCopy{Pages: x.Pages}).Size())
		return size < chunkBytes
	}
	var standings []protocol.Standing
	for len(ranges) > 0 && size < chunkBytes {
		var done bool
		err := r.Engine.Do(ctx, ranges[0].shard, func(c *core.Core) {
			ranges[0].from, done = c.HashedCopies(types, ranges[0].from, ranges[0].to, add)
			standings = append(standings, c.Standing())
		})
		if err != nil {
			return nil, err
		}
		if done {
			ranges = ranges[1:]
		}
	}
	return append(appendRanges(r.appendStanding(nil, standings), ranges), out...), nil
}

func appendHashedCopy(answer []byte, x core.HashedCopy) []byte {
	const isBackup = true
	answer = binenc.Append(binenc.Append(answer, x.Key.Type), x.Key.Name)
	answer = appendSum(appendGroup(answer, x.Group), x.Hash)
	switch size := pagesSize(x.Pages, isBackup); {
	case size == 0:
		return append(answer, notSaved)
	case len(answer)+size > maxAnswerBytes:
		return binenc.Append(append(answer, withoutPages), x.Stamp.String())
	}
	return appendPages(binenc.Append(append(answer, withPages), x.Stamp.String()), x.Pages, isBackup)
}

func parseRangeCopies(b []byte, types int) (_ *copyList, rest []shardRange, _ error) {
	in := binenc.NewReader(b)
	list := readStanding(&in)
	rest = readShardRanges(&in)
	for in.More() {
		k := protocol.Key{Type: in.Text(), Name: in.Text()}
		x := &hashedCopy{group: readGroup(&in, types), hash: readSum(&in)}
		x.position = protocol.Position{At: uint64(k.Token()), Key: k}
		form := in.Byte()
		x.isSaved = form != notSaved
		if x.isSaved {
			x.agreed.stamp = in.Text()
		}
		if form == withPages {
			x.agreed.pages = in.Pages()
		}
		list.buckets.copies = append(list.buckets.copies, x)
	}
	if in.Bad() || len(rest) > 0 && len(list.buckets.copies) == 0 {
		return nil, nil, errMalformed
	}
	return list, rest, nil
}

func appendTypes(dst []byte, types []string) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(types)))
	for _, typ := range types {
		dst = binenc.Append(dst, typ)
	}
	return dst
}

func readTypes(in *binenc.Reader) (types []string) {
	for n := in.Number(); n > 0 && !in.Bad(); n-- {
		types = append(types, in.Text())
	}
	return types
}

func appendRanges(dst []byte, ranges []shardRange) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(ranges)))
	for _, r := range ranges {
		dst = append(dst, byte(r.shard))
		dst = binenc.Append(binenc.Append(binary.AppendUvarint(dst, r.from.At), r.from.Key.Type), r.from.Key.Name)
		dst = binary.AppendUvarint(dst, uint64(r.to))
	}
	return dst
}

func readShardRanges(in *binenc.Reader) (ranges []shardRange) {
	for n := in.Number(); n > 0 && !in.Bad(); n-- {
		r := shardRange{shard: int(in.Byte())}
		r.from = protocol.Position{At: in.Number(), Key: protocol.Key{Type: in.Text(), Name: in.Text()}}
		r.to = ring.Token(in.Number())
		if r.shard >= protocol.Shards || r.from.At > uint64(r.to) {
			in.Fail()
		}
		ranges = append(ranges, r)
	}
	return ranges
}

func appendGroup(dst []byte, group int) []byte {
	return binary.AppendUvarint(dst, uint64(group-core.NoGroup))
}

func readGroup(in *binenc.Reader, types int) int {
	n := in.Number()
	if n > uint64(types) {
		in.Fail()
	}
	return int(n) + core.NoGroup
}

func appendSum(dst []byte, s protocol.Sum) []byte {
	return binary.AppendUvarint(binary.AppendUvarint(dst, s[0]), s[1])
}

func readSum(in *binenc.Reader) protocol.Sum { return protocol.Sum{in.Number(), in.Number()} }
