package scan

import (
	"cmp"
	"context"
	"encoding/binary"
	"math"
	"slices"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/binenc"
	"chainmail/internal/snapshot"
	"chainmail/internal/upgrade"
	"chainmail/ring"
)

// This file has both sides of the request with which a snapshot reads the sums of buckets. Packed sums, pages
// beyond the window and the planner together save about 80% in the benchmark row move/snapshot/unchanged.

const (
	// windowBytes is about how much of its store a member may have to read for a page, and
	// maxWindowCopies is the most copies.
	windowBytes     = 1 << 20
	maxWindowCopies = 4096
	// maxAheadCopies bounds the copies that an answer covers if most need not be read. Their packed sums
	// take about half of what the transport allows. maxTotalAheadCopies is for all members together.
	maxAheadCopies      = 24 << 10
	maxTotalAheadCopies = 4 * maxAheadCopies
)

// sumsQuery asks a member for the sums of its next buckets that have copies.
type sumsQuery struct {
	Types               []string
	First               ring.Token
	MaxCopies, MaxBytes int // about how much of the store the window may have

	IsPacked bool `json:",omitempty"` // it asks for sumsAnswer.Packed
	// With IsPacked, the answer may ignore the window. It then reaches the token AheadTo, unless that takes more
	// than AheadCopies.
	AheadTo     ring.Token `json:",omitempty"`
	AheadCopies int        `json:",omitempty"`
}

type sumsAnswer struct {
	answerHead
	Last ring.Token // the last token that the answer covers
	Sums []groupSum

	Packed []byte `json:",omitempty"` // in place of Sums; see packSums
	Window int    `json:",omitempty"` // with Packed: the copies that a page should read of this member
}

// groupSum is the sum of one group in a bucket; see core.BucketSum.
type groupSum struct {
	//lint:ignore U1000 go-msgpack reads the tag, and omits the field names, which would take most of the time.
	_struct struct{} `codec:",toarray"`

	Bucket snapshot.Bucket
	copies uint32 // only packSums encodes it
	Group  int
	Sum    protocol.Sum
}

// askForSums stores the members' sums in the attempt, and returns who has sent them. It shortens the page
// to the tokens that all answers cover.
func (s *snapshotRead) askForSums(ctx context.Context) (ids []string, _ error) {
	r, c := s.scanner, s.attempt
	ids, _ = r.membersToAsk(c)
	members := max(len(ids), 1)
	q := sumsQuery{Types: c.types, First: ring.Token(s.after.At), MaxCopies: cmp.Or(max(s.query.Limit, 0), maxWindowCopies),
		MaxBytes: min(windowBytes, 2*calls.MaxPageBytes/members), IsPacked: c.placement.Cluster() >= upgrade.PackedSums}
	if q.IsPacked && len(s.query.Known) > 0 {
		// Unchanged buckets are not read, so the page may go far beyond the window.
		q.AheadCopies = min(maxAheadCopies, maxTotalAheadCopies/members)
		q.AheadTo = s.query.Last
	}
	err := r.askMajorities(ctx, c, ids, func(ctx context.Context, id string) (*copyList, error) {
		answer, err := requestSums.Call(ctx, r.Peers.To(id), q)
		if err != nil {
			return nil, err
		}
		list := answer.newCopyList()
		list.buckets = bucketList{last: endOf(answer.Last), window: answer.Window}
		list.buckets.sums, err = answer.sortedSums(len(q.Types))
		return list, err
	})
	if err != nil {
		return nil, err
	}
	for _, id := range ids {
		// After the end of an answer, a missing sum would be taken for an empty bucket.
		s.endAt(c.answers[id].buckets.last)
	}
	return ids, nil
}

// sortedSums returns the sums of either encoding, sorted by bucket.
func (a *sumsAnswer) sortedSums(types int) ([]groupSum, error) {
	sums, ok := a.Sums, true
	if len(a.Packed) > 0 {
		sums, ok = unpackSums(a.Packed)
	} else {
		slices.SortFunc(sums, func(x, y groupSum) int { return cmp.Compare(x.Bucket, y.Bucket) })
	}
	if !ok || slices.ContainsFunc(sums, func(x groupSum) bool { return x.Group < core.NoGroup || x.Group >= types }) {
		return nil, errBadRequest
	}
	return sums, nil
}

// localSums answers requestSums.
func (r *Scanner) localSums(ctx context.Context, q sumsQuery) (out sumsAnswer, _ error) {
	if q.MaxCopies < 0 || q.MaxBytes < 0 {
		return out, errBadRequest
	}
	// Tokens are hashes, so the copies of any range have about the average size.
	totals := r.Store.Totals()
	copyBytes := max(int(totals.Bytes)/max(totals.Copies, 1), 1)
	window := min(q.MaxCopies, q.MaxBytes/copyBytes, maxWindowCopies)
	limit := max(window, min(q.AheadCopies, maxAheadCopies))

	var shards [protocol.Shards][]core.BucketSum
	var reads []protocol.FillState
	out.Last = math.MaxUint64
	for shard := range shards {
		err := r.Engine.Do(ctx, shard, func(c *core.Core) {
			// Tokens spread evenly, so each shard needs little more than its part of the limit.
			sums, end := shardSums(c, q, min(limit, limit/protocol.Shards+16))
			shards[shard] = sums
			out.Last = min(out.Last, end)
			reads = append(reads, c.FillState())
		})
		if err != nil {
			return out, err
		}
	}
	out.answerHead = r.headOf(reads)
	sums, last := mergeShards(shards, out.Last, limit)
	out.Last = last
	if q.IsPacked {
		out.Packed = packSums(sums)
		out.Window = window
	} else {
		out.Sums = sums
	}
	return out, nil
}

// shardSums returns the sums of about limit copies of a shard, and the last token that they cover. If q looks
// ahead, it stops soon after AheadTo.
func shardSums(c *core.Core, q sumsQuery, limit int) (_ []core.BucketSum, last ring.Token) {
	if q.AheadCopies == 0 {
		return c.BucketSums(q.Types, q.First, limit)
	}
	const stepCopies = 128 // the core takes no last token
	var steps [][]core.BucketSum
	for first := q.First; ; first = last + 1 {
		var sums []core.BucketSum
		sums, last = c.BucketSums(q.Types, first, min(limit, stepCopies))
		steps = append(steps, sums)
		for _, x := range sums {
			limit -= x.Copies
		}
		if limit <= 0 || last >= q.AheadTo {
			return slices.Concat(steps...), last
		}
	}
}

// mergeShards returns the sums of about limit copies, sorted by bucket, and the last token that they cover. All
// shards have been read up to the token last.
func mergeShards(shards [protocol.Shards][]core.BucketSum, last ring.Token, limit int) ([]groupSum, ring.Token) {
	n := 0
	for _, sums := range shards {
		// The core lists one group after the other.
		slices.SortFunc(sums, func(a, b core.BucketSum) int { return cmp.Compare(a.First, b.First) })
		n += len(sums)
	}
	merged := make([]groupSum, 0, n)
	for len(merged) < n {
		first := ring.Token(math.MaxUint64)
		for _, sums := range shards {
			if len(sums) > 0 {
				first = min(first, sums[0].First)
			}
		}
		if first > last {
			break
		}
		for shard := range shards {
			for ; len(shards[shard]) > 0 && shards[shard][0].First == first; shards[shard] = shards[shard][1:] {
				x := &shards[shard][0]
				merged = append(merged,
					groupSum{Bucket: snapshot.BucketAt(first, shard), copies: uint32(x.Copies), Group: x.Group, Sum: x.Sum})
				limit -= x.Copies
			}
		}
		if limit <= 0 {
			last = snapshot.BucketOf(first).Tokens().Last
		}
	}
	return merged, last
}

// minPackedSumBytes is also the usual size of a packed sum.
const minPackedSumBytes = 3 + 16

// packSums encodes sums that are sorted by bucket. Each has three varints and then its 16 bytes, big-endian.
// The varints are the distance from the previous bucket or from 0, the group plus 1, and the copies.
func packSums(sums []groupSum) []byte {
	b := make([]byte, 0, len(sums)*(minPackedSumBytes+1))
	var previous snapshot.Bucket
	for _, x := range sums {
		b = binenc.AppendNumber(b, uint64(x.Bucket-previous))
		b = binenc.AppendNumber(b, uint64(x.Group-core.NoGroup))
		b = binenc.AppendNumber(b, uint64(x.copies))
		b = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(b, x.Sum[0]), x.Sum[1])
		previous = x.Bucket
	}
	return b
}

func unpackSums(b []byte) (sums []groupSum, ok bool) {
	sums = make([]groupSum, 0, len(b)/minPackedSumBytes)
	lastBucket := snapshot.BucketAt(math.MaxUint64, protocol.Shards-1)
	var x groupSum
	for r := binenc.NewReader(b); r.More(); {
		distance, group, copies, sum := r.Number(), r.Number(), r.Number(), r.Take(16)
		if r.Bad() || distance > uint64(lastBucket-x.Bucket) || max(group, copies) > math.MaxInt32 {
			return nil, false
		}
		x = groupSum{Bucket: x.Bucket + snapshot.Bucket(distance), copies: uint32(copies), Group: int(group) + core.NoGroup,
			Sum: protocol.Sum{binary.BigEndian.Uint64(sum), binary.BigEndian.Uint64(sum[8:])}}
		sums = append(sums, x)
	}
	return sums, true
}
