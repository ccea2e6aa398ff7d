package scan

import (
	"context"
	"maps"
	"slices"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/snapshot"
	"chainmail/ring"
)

// This file has both sides of the request with which a snapshot reads the copies of buckets.

const (
	// chunkBytes is the size at which an answer with copies ends, including the pages that were read
	// but not sent. The rest of maxAnswerBytes is for its last copy.
	chunkBytes = 512 << 10
	// maxShardChunks bounds the answers that one shard of a member fills for a page, in case its
	// copies are much larger than the average, or crowd into a bucket.
	maxShardChunks = 2
)

// bucketList is a member's answer to a request for sums, for copies or for a run.
type bucketList struct {
	last   protocol.Position // the answer covers no key after it
	sums   []groupSum        // sorted by bucket
	window int               // see sumsAnswer.Window
	copies []*hashedCopy

	digests []protocol.Sum // see runAnswer
}

// hashedCopy is one member's copy in a bucket.
type hashedCopy struct {
	foundKey
	group   int
	hash    protocol.Sum
	isSaved bool // it is of a saved type, and no tombstone
	isRun   bool // see rangeCopy.IsRun; the position is then the end of run
	run     snapshot.RunID
}

// shardRange is the keys of one shard from a position up to a token, inclusive.
type shardRange struct {
	Shard int
	From  protocol.Position
	To    ring.Token

	ListsRuns bool `json:",omitempty"` // see rangeCopy.IsRun
}

// askForCopies asks each member that has sent sums for its copies in the buckets that isWanted
// selects, if there are any. It shortens the page to the keys that all answers cover. It also returns
// an attempt with the fill states of the asked members.
func (s *snapshotRead) askForCopies(ctx context.Context, isWanted func(member string, plan *bucketPlan) bool,
) (map[snapshot.Bucket][]*hashedCopy, *listAttempt, error) {
	ranges := map[string][]shardRange{}
	for id := range s.attempt.answers {
		if wanted := s.rangesOf(func(plan *bucketPlan) bool { return isWanted(id, plan) }); len(wanted) > 0 {
			ranges[id] = wanted
		}
	}
	// The copies count by the fill states with which they are read, not by those of the sums.
	c := *s.attempt
	c.answers = map[string]*copyList{}
	ids := slices.Sorted(maps.Keys(ranges))
	err := s.scanner.askEach(ctx, &c, ids, func(ctx context.Context, id string) (*copyList, error) {
		return s.readRanges(ctx, id, ranges[id])
	})
	if err != nil {
		return nil, nil, err
	}
	copies := map[snapshot.Bucket][]*hashedCopy{}
	for _, id := range ids {
		// askEach tolerates a silent member, but the page depends on each one that was asked.
		if c.answers[id] == nil {
			return nil, nil, retryLater("member %s has not sent its copies: %s", id, c.why[id])
		}
		// A later key would seem to be missing on this member.
		s.endAt(c.answers[id].buckets.last)
		for _, x := range c.answers[id].buckets.copies {
			b := snapshot.BucketOf(ring.Token(x.position.At))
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
		if !isWanted(plan) {
			isOpen[plan.bucket.Shard()] = false
			continue
		}
		r := shardRange{Shard: plan.bucket.Shard(), From: plan.bucket.Start(), ListsRuns: plan.listsRuns}
		r.To = min(plan.bucket.Tokens().Last, ring.Token(s.last.At))
		if r.From.Compare(s.after) <= 0 {
			r.From = s.after
			r.From.Key.Name += "\x00" // the next possible key
		}
		switch shard := r.Shard; {
		case s.endsBefore(r.From):
			isOpen[shard] = false
		case isOpen[shard] && ranges[shard][len(ranges[shard])-1].ListsRuns == r.ListsRuns:
			ranges[shard][len(ranges[shard])-1].To = r.To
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
		shard := ranges[0].Shard
		answer, err := s.scanner.askForRanges(ctx, member, rangesQuery{s.attempt.types, ranges})
		if err != nil {
			return nil, err
		}
		// An answer that neither ends a range nor has a copy could keep this loop running for ever.
		if answer.Done < 0 || answer.Done > len(ranges) || answer.Done < len(ranges) && len(answer.Copies) == 0 {
			return nil, errBadRequest
		}
		ranges = ranges[answer.Done:]
		if len(ranges) > 0 {
			ranges[0].From = answer.Next
		}
		x := answer.newCopyList()
		for _, c := range answer.Copies {
			x.buckets.copies = append(x.buckets.copies, c.decode(member))
		}
		if all != nil {
			// The member counts in a quorum only if it was complete during all of its answers.
			x.FillState = x.FillState.And(all.FillState)
			x.buckets.copies = append(all.buckets.copies, x.buckets.copies...)
		}
		all = x
		chunks[shard]++
		isUnfinished := len(ranges) > 0 && ranges[0].Shard == shard
		if isUnfinished && chunks[shard] >= maxShardChunks {
			// The answer was full, and has only copies of this shard.
			end := all.buckets.copies[len(all.buckets.copies)-1].position
			// The page ends with this copy. The other shards still have keys before it, so go on.
			last = slices.MinFunc([]protocol.Position{last, end}, protocol.Position.Compare)
			ranges = slices.DeleteFunc(ranges, func(r shardRange) bool { return r.Shard == shard })
		}
	}
	all.buckets.last = last
	return all, nil
}

// askForRanges sends requestRanges, but does not encode this member's own copies. Together with a
// compact encoding of the sums, that saves about a quarter in the benchmark row move/snapshot/processor.
func (r *Scanner) askForRanges(ctx context.Context, member string, q rangesQuery) (rangesAnswer, error) {
	if member == r.ID {
		return r.localRanges(ctx, rangesQuery{q.Types, slices.Clone(q.Ranges)}) // it changes them
	}
	return requestRanges.Call(ctx, r.Peers.To(member), q)
}

// rangesQuery asks a member for its copies in some ranges.
type rangesQuery struct {
	Types  []string
	Ranges []shardRange
}

type rangesAnswer struct {
	answerHead
	Done   int               // the number of ranges that the answer covers completely
	Next   protocol.Position // where the next range continues, if there is one
	Copies []rangeCopy
}

type rangeCopy struct {
	Type, Name string
	Group      int
	Hash       protocol.Sum
	Stamp      string      // "" for a tombstone, or a type that is not saved
	Pages      packedPages // nil also if they are too large, and must be fetched

	// IsRun means that this record stands for all of its run, and has no Stamp. Hash is a result of core.RecordSum.
	IsRun bool `json:",omitempty"`
}

// newRangeCopy encodes a copy for an answer that has the given size so far, and returns the new size.
func newRangeCopy(x core.HashedCopy, size int) (rangeCopy, int) {
	const isBackup = true
	c := rangeCopy{Type: x.Key.Type, Name: x.Key.Name, Group: x.Group, Hash: x.Hash}
	// A copy without pages to save is listed too, because its hash is part of the bucket's sum.
	if n := pagesSize(x.Pages, isBackup); n > 0 {
		c.Stamp = x.Stamp.String()
		// The transport limits the size of an answer. completeKeys fetches omitted pages separately.
		if size+n <= maxAnswerBytes {
			c.Pages = packPages(x.Pages, isBackup)
		}
	}
	// Pages that were read count even if they are not sent, because they took the engine's time.
	return c, size + len(c.Type) + len(c.Name) + len(c.Stamp) + copyOverheadBytes + (&protocol.SentCopy{Pages: x.Pages}).Size()
}

// decode returns the copy that a member has sent.
func (c rangeCopy) decode(member string) *hashedCopy {
	k := protocol.Key{Type: c.Type, Name: c.Name}
	x := &hashedCopy{group: c.Group, hash: c.Hash, isSaved: c.Stamp != "", isRun: c.IsRun}
	x.foundKey = foundKey{protocol.Position{At: uint64(k.Token()), Key: k}, replicaCopy{c.Stamp, c.Pages.unpack()}, member}
	if c.IsRun {
		x.run, _ = snapshot.RunOf(k)
		x.position = x.run.End()
	}
	return x
}

// localRanges answers requestRanges.
func (r *Scanner) localRanges(ctx context.Context, q rangesQuery) (out rangesAnswer, _ error) {
	isBad := func(x shardRange) bool { return x.Shard < 0 || x.Shard >= protocol.Shards || x.From.At > uint64(x.To) }
	if len(q.Ranges) == 0 || slices.ContainsFunc(q.Ranges, isBad) {
		return out, errBadRequest
	}
	size := 0
	var reads []protocol.FillState
	for out.Done < len(q.Ranges) && size < chunkBytes {
		next := &q.Ranges[out.Done]
		var isDone bool
		err := r.Engine.Do(ctx, next.Shard, func(c *core.Core) {
			var run snapshot.RunID
			var isRun bool
			next.From, isDone = c.HashedCopies(q.Types, next.From, next.To, func(x core.HashedCopy) bool {
				if next.ListsRuns {
					run, isRun = snapshot.RunOf(x.Key)
				}
				if isRun {
					x.Pages = nil
				}
				var sent rangeCopy
				sent, size = newRangeCopy(x, size)
				out.Copies = append(out.Copies, sent)
				return size < chunkBytes && !isRun
			})
			if isRun {
				first := &out.Copies[len(out.Copies)-1]
				first.IsRun = true
				first.Hash = c.RecordSum(protocol.Key{Type: first.Type, Name: first.Name})
				next.From = run.End()
			}
			reads = append(reads, c.FillState())
		})
		if err != nil {
			return out, err
		}
		// The core limits the work of one call, so a range may take several.
		if isDone {
			out.Done++
		}
	}
	if out.Done < len(q.Ranges) {
		out.Next = q.Ranges[out.Done].From
	}
	out.answerHead = r.headOf(reads)
	return out, nil
}
