package core

import (
	"cmp"
	"math"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

const (
	// maxBulkRanges is the maximum number of ranges in a round.
	maxBulkRanges = 512
	// maxRoundSeconds limits a round to this much of the transfer rate, so that a low rate has no bursts.
	maxRoundSeconds = 0.25
	// A source may send roundSlack times the bytes that its ranges are expected to have. If it had to
	// leave a gap, the later copies of all other sources would wait for the next round.
	roundSlack = 2
)

// bulkRound describes the answers of the latest round of a bulk copy.
type bulkRound struct {
	bytes int
	size  float64       // of the ranges that they cover; see sizeOf
	delay protocol.Time // the highest Message.Delay
}

// prefixWith cuts ranges where they have about the given bytes, if their copies are as dense as in this
// round. Tokens are hashes, so that is nearly always so.
func (x bulkRound) prefixWith(bytes int, ranges []assignedRange) []assignedRange {
	if x.bytes == 0 {
		return ranges
	}
	left := x.size * float64(bytes) / float64(x.bytes)
	for i := range ranges {
		size := sizeOf(ranges[i : i+1])
		if left < size {
			r := &ranges[i]
			r.Last = r.First + min(ring.Token(math.Ldexp(left, 63))<<1, r.Last-r.First)
			return ranges[:i+1]
		}
		left -= size
	}
	return ranges
}

// awaitsRound reports whether an answer of the current round is still worth waiting for. The next round
// asks other sources for the rest. A stalled pull stays open, because on a slow link its repeat would be late too.
func (r *receiver) awaitsRound(f *session) (isAwaited bool) {
	for _, id := range sortedKeys(f.sources) {
		src := f.sources[id]
		wasOpen := src.bulkPull.isOpen()
		r.cluster.checkForLoss(&src.bulkPull)
		switch {
		case r.cluster.isAwaited(&src.bulkPull):
			isAwaited = true
		case wasOpen:
			src.fail("no answer", r.env.now)
		case r.cluster.isDown(id):
			src.fail(whyDown, r.env.now)
		case src.why == whyDown:
			src.why = ""
		}
	}
	return isAwaited
}

// beginRound asks for the next bytes of the missing ranges, unless too many wait to be stored.
func (r *receiver) beginRound(f *session) {
	b := &f.bulk
	if len(b.received.ready) > 0 && b.received.bytes > r.roundWindow(b) {
		return // this is the backpressure of the store
	}
	b.window.adapt(b.round.bytes, b.round.delay)
	window := r.roundWindow(b)
	ranges := b.round.prefixWith(window, r.nextRanges(f, maxBulkRanges))
	ranks := r.rankSources(f)
	parts := map[string][]assignedRange{}
	first := ""
	for _, x := range ranges {
		// The best source gets all that it holds, because neighbouring ranges share blocks on its disk.
		id := slices.MinFunc(x.from, func(a, b string) int { return ranks[b] - ranks[a] })
		first = cmp.Or(first, id)
		parts[id] = append(parts[id], x)
	}
	b.round = bulkRound{}
	for _, id := range sortedKeys(parts) {
		isAhead := id != first && b.received.bytes > window // its copies could only wait in the buffer
		if src := f.sources[id]; !isAhead && !src.bulkPull.isOpen() && r.env.now >= src.notBefore {
			share := min(roundSlack*sizeOf(parts[id])/sizeOf(ranges), 1)
			r.askForCopies(f, src, parts[id], int(share*float64(window))+1)
		}
	}
}

// roundWindow returns how many bytes the next round may ask for.
func (r *receiver) roundWindow(b *bulkCopy) int {
	// The queue of transfers drops what exceeds its account, of which two senders can use two thirds.
	queueBytes := r.env.perShard(r.env.total.Transfers.Limit() / 3 * 2)
	bytes := min(b.window.size(), r.env.cfg.Sizes.maxBulkAnswerBytes(), queueBytes)
	return r.env.limitToRate(bytes, r.rateLimit())
}

// rankSources returns a positive rank for each source that may answer. The best one has the highest. Those
// whose last pull has failed come last. Otherwise each shard and member begins with another one.
func (r *receiver) rankSources(f *session) map[string]int {
	ids := slices.DeleteFunc(sortedKeys(f.sources), func(id string) bool { return !r.cluster.mayAnswer(id) })
	start := (int(hashText(0, r.env.cfg.Self)>>40) + r.env.shard) % len(ids)
	ids = slices.Concat(ids[start:], ids[:start])
	lastFailure := func(id string) protocol.Time {
		switch src := f.sources[id]; {
		case src.why != "":
			return src.failedAt + 2
		case !r.cluster.isReady(id):
			return 1
		}
		return 0
	}
	slices.SortStableFunc(ids, func(a, b string) int { return cmp.Compare(lastFailure(a), lastFailure(b)) })
	ranks := map[string]int{}
	for i, id := range ids {
		ranks[id] = len(ids) - i
	}
	return ranks
}

// askForCopies asks a source for about maxBytes of some ranges.
func (r *receiver) askForCopies(f *session, src *sourceState, ranges []assignedRange, maxBytes int) {
	// A pull can resume only within its first token.
	if i := slices.IndexFunc(ranges[1:], func(x assignedRange) bool { return f.bulk.firstKey(&x) != protocol.Key{} }); i >= 0 {
		ranges = ranges[:i+1]
	}
	src.ranges = ranges
	pull := &protocol.CopyRanges{
		PullID:   protocol.PullID{Session: f.id, Mode: f.mode, Seq: r.cluster.beginRequest(&src.bulkPull, src.id)},
		Replicas: ranges[0].counts.base, NextReplicas: ranges[0].counts.next, MaxBytes: maxBytes,
		FirstKey: f.bulk.firstKey(&ranges[0]),
	}
	if f.mode == protocol.PullSwitch {
		pull.Mode = protocol.PullCopy // the mode of a change's bulk copy, in either stage
	}
	for _, x := range ranges {
		if last := len(pull.Ranges) - 1; last >= 0 && pull.Ranges[last].Last+1 == x.First {
			pull.Ranges[last].Last = x.Last // each range costs the source a seek
		} else {
			pull.Ranges = append(pull.Ranges, x.TokenRange)
		}
	}
	r.cluster.send(src.id, pull)
}
