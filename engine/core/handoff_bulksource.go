package core

import (
	"slices"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

// bulkAnswer is the answer to a pull of a bulk copy. It is read in many Steps, so that calls need not wait.
type bulkAnswer struct {
	request protocol.Message
	*protocol.CopyRanges

	isBegun bool
	reading int               // index in Ranges
	next    protocol.Position // of the next copy; zero at the start of a range
	last    ring.Token        // of the last copy that was visited
	entries []protocol.SentCopy
	bytes   int
}

// maxBulkAnswerBytes returns the size at which a bulk answer takes no more copies. With one for each shard,
// that is 150 MB/s at a round trip of 30 ms, and fits into the send queue of a lane.
func (z *Sizes) maxBulkAnswerBytes() int { return 3 * z.PullBytes }

// copyRanges queues the pull of a bulk copy. Only these wait for the rate limit, because calls may
// depend on the other pulls.
func (src *source) copyRanges(m *protocol.Message, b *protocol.CopyRanges) {
	src.waiting = slices.DeleteFunc(src.waiting, func(a *bulkAnswer) bool {
		return a.request.From == m.From && a.Mode == b.Mode // the sender has given it up
	})
	src.waiting = append(src.waiting, &bulkAnswer{request: *m, CopyRanges: b})
	src.answerWaiting()
}

// lossCheck answers a LossCheck. All earlier requests have been answered, except the waiting pulls.
func (src *source) lossCheck(from string, b *protocol.LossCheck) {
	ans := &protocol.LossChecked{Before: b.Seq}
	for _, a := range src.waiting {
		if a.request.From == from {
			ans.Before = min(ans.Before, a.Seq)
		}
	}
	src.cluster.send(from, ans)
}

// answerWaiting reads a part of the answer to the oldest queued pull, if the rate limit allows. It sends
// the answer when that is complete.
func (src *source) answerWaiting() {
	if !src.cluster.registered() {
		return
	}
	// Earn credit even if no pull waits, so that a Fetch is charged by the present limit.
	hasCredit := src.credit.earn(src.cluster.placement.Rate)
	if !hasCredit || len(src.waiting) == 0 {
		return
	}
	a := src.waiting[0]
	ans := &protocol.RangesCopied{PullID: a.PullID}
	if !a.isBegun { // the receiver can use an answer that a step has overtaken; see inheritBulkPulls
		a.isBegun = true
		ans.Code = src.validateRangePull(&a.request, a.PullID)
	}
	isComplete := ans.Code != protocol.CodeOK
	if !isComplete {
		var next protocol.Position
		next, isComplete = src.readCopies(a)
		ans.Next = ring.Token(next.At)
		ans.NextKey = next.Key
	}
	if isComplete {
		ans.Entries = a.entries
		src.credit.charge(ans.Entries)
		src.waiting = slices.Delete(src.waiting, 0, 1)
		src.cluster.send(a.request.From, ans)
	}
	if len(src.waiting) > 0 {
		src.env.resume()
	}
}

// readCopies adds the next few copies to an answer. If that is complete then, it returns where the next one begins.
func (src *source) readCopies(a *bulkAnswer) (next protocol.Position, isComplete bool) {
	sizes := &src.env.cfg.Sizes
	maxBytes := min(max(a.MaxBytes, 1), sizes.maxBulkAnswerBytes())
	stepBytes := a.bytes + sizes.PullBytes
	budget := 2 * sizes.PullEntries
	hasParts := src.cluster.hasTokenParts()
	isFull := false
	visit := func(e *protocol.Entry, p *location) bool {
		budget--
		// The ranges apply only to actor types with the replica counts that the pull names.
		if p.inBase && src.cluster.placement.countsOf(e.Key.Type) == (replicaCounts{a.Replicas, a.NextReplicas}) {
			// An actor's records have its token. In an older cluster version, no answer begins among them.
			hasEnough := a.bytes >= maxBytes && (hasParts || ring.Token(e.At) != a.last)
			isFull = hasEnough || !src.addCopy(a, e)
		}
		if !isFull {
			a.last = ring.Token(e.At)
		} else if hasParts && ring.Token(e.At) == a.last {
			next = e.Position
		} else {
			// This may leave out further copies with the same token. The comparison finds them.
			next = startOf(a.last + 1)
		}
		return !isFull && a.bytes < stepBytes
	}
	for ; a.reading < len(a.Ranges); a.reading++ {
		if budget <= 0 || a.bytes >= stepBytes {
			return next, false
		}
		r := a.Ranges[a.reading]
		walk := rangeWalk{from: a.next, to: r.Last, budget: budget, selects: func(*location) bool { return true }, visit: visit}
		if a.next == (protocol.Position{}) {
			walk.from = startOf(r.First)
			if a.reading == 0 {
				walk.from.Key = a.FirstKey
			}
		}
		var done bool
		a.next, done = walk.run(src.cluster, src.copies)
		if isFull || !done {
			return next, isFull
		}
		a.next = protocol.Position{}
		next = startOf(r.Last + 1)
		budget -= seekCost
	}
	return next, true
}

// addCopy adds a copy to an answer, and reports whether the message has room for it.
func (src *source) addCopy(a *bulkAnswer, e *protocol.Entry) bool {
	x := src.copies.listed(e)
	x.Has = true
	x.Pages = src.copies.pagesOf(e)
	size := x.Size()
	src.env.cost += costOfBytes(size)
	sizes := &src.env.cfg.Sizes
	// protocol.MaxMessageBytes lets a copy of any size follow PullBytes, but no more.
	if a.bytes >= sizes.PullBytes && a.bytes+size > sizes.maxBulkAnswerBytes()+sizes.PullBytes {
		return false
	}
	a.entries = append(a.entries, x)
	a.bytes += size
	return true
}
