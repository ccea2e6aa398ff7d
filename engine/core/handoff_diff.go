package core

import (
	"cmp"
	"slices"
	"sort"

	"chainmail/engine/protocol"
)

// A fill compares its copies with each source in token order, with several DiffRanges in flight. An answer
// may end early, and its rest is then asked for again. So are the pieces of a large range that differs. So
// answers leave gaps, and a source counts only for the keys before the first one.

// maxDiffSources limits the sources with which one fill of a shard compares at a time.
const maxDiffSources = 4

// diffState is the progress of the comparison with one source. Together, the ranges in inFlight and in unasked
// have all positions for which it has not answered.
type diffState struct {
	inFlight pipeline[[]protocol.KeyRange] // one range for each digest
	unasked  []unaskedRange                // ascending; the last one is what no request has reached yet
	askedAt  protocol.Time
	stride   int  // number of digests that an answer is expected to reach; 0: unknown
	wasCut   bool // an answer has ended early or left a range unlisted, so there are many differences
}

// unaskedRange is a range for which a source has not answered, and that no request asks for.
type unaskedRange struct {
	protocol.KeyRange
	differs bool // the source has left it unlisted, so it has to be divided
}

func (d *diffState) addUnasked(x unaskedRange) {
	i := sort.Search(len(d.unasked), func(i int) bool { return x.Start().Compare(d.unasked[i].Start()) < 0 })
	d.unasked = slices.Insert(d.unasked, i, x)
}

// askAgain makes ascending ranges unasked. It joins those of whole tokens, which get new digests anyway. The
// pieces of a token stay apart, because they are known to differ together.
func (d *diffState) askAgain(ranges []protocol.KeyRange) {
	for len(ranges) > 0 {
		r := ranges[0]
		for ranges = ranges[1:]; len(ranges) > 0 && ranges[0].Start() == startOf(r.Last+1) && r.EndKey == (protocol.Key{}); {
			r = extend(r, ranges[0])
			ranges = ranges[1:]
		}
		d.addUnasked(unaskedRange{KeyRange: r})
	}
}

// replaceFirst replaces the first unasked range with its pieces.
func (d *diffState) replaceFirst(pieces []protocol.KeyRange) {
	d.unasked = d.unasked[1:]
	for _, r := range pieces {
		d.addUnasked(unaskedRange{KeyRange: r})
	}
}

// markAsked removes r from the beginning of the first unasked range.
func (d *diffState) markAsked(r protocol.KeyRange) {
	if first := &d.unasked[0]; first.KeyRange == r {
		d.unasked = d.unasked[1:]
	} else {
		first.KeyRange = first.From(r.End())
	}
}

// firstGap returns the first position without an answer. ok is false if there is none.
func (d *diffState) firstGap() (first protocol.Position, ok bool) {
	var starts []protocol.Position
	if len(d.unasked) > 0 {
		starts = append(starts, d.unasked[0].Start())
	}
	for _, asked := range d.inFlight.subjects() {
		starts = append(starts, asked[0].Start())
	}
	if len(starts) == 0 {
		return first, false
	}
	return slices.MinFunc(starts, protocol.Position.Compare), true
}

// isComparing reports whether answers of a source are on their way, and worth waiting for.
func (r *receiver) isComparing(src *sourceState) bool {
	return !src.diff.inFlight.isEmpty() && !src.diff.inFlight.hasStalled(r.cluster)
}

// askSources sends the next range digests of a fill to one source, as far as the limits on rate and
// concurrency allow.
func (r *receiver) askSources(f *session) {
	if r.phaseOf(f) != comparing {
		return
	}
	ready, active := r.checkSources(f)
	// Backpressure from memory or disk, from pending fetches, or from the rate limit.
	if len(ready) == 0 || r.isPaused(f, comparing) || r.backlogged(f) || !r.mayPull() {
		return
	}
	// Finish a source with many differences first. The others then have equal sums, and need not read the
	// same differences again.
	first := slices.IndexFunc(active, func(src *sourceState) bool { return src.diff.wasCut && src.progress() > 0 })
	for _, src := range ready {
		if first >= 0 && src != active[first] {
			continue
		}
		// A refill that is done asks only for mayReportRefill, which needs its answers after a declared loss too.
		mayBegin := len(active) < maxDiffSources && (f.done || r.isSourceNeeded(f, src.id))
		if (r.isComparing(src) || mayBegin) && r.askSource(f, src) {
			r.env.resume() // one Step sums the ranges of one request
			return
		}
	}
}

// checkSources notes which DiffRanges of a fill are lost. It returns the sources that may get another one, and
// those whose answers are awaited. The preferred ones come first.
func (r *receiver) checkSources(f *session) (ready, active []*sourceState) {
	// The source that is furthest along goes first, because it is the next to finish. Then comes the least
	// recently asked one, so that none starves. Each shard and member begins at another source.
	order := func(src *sourceState) uint64 { return mix(hashText(f.serial, src.id)) }
	var sources []*sourceState
	for _, id := range sortedKeys(f.sources) {
		src := f.sources[id]
		lost := src.diff.inFlight.takeLost(r.cluster)
		for _, asked := range lost {
			src.diff.askAgain(asked)
		}
		if len(lost) > 0 || src.diff.inFlight.hasStalled(r.cluster) {
			src.fail("no answer", r.env.now) // other sources now go first
		}
		sources = append(sources, src)
	}
	slices.SortFunc(sources, func(a, b *sourceState) int {
		return cmp.Or(cmp.Compare(b.progress(), a.progress()), cmp.Compare(a.diff.askedAt, b.diff.askedAt), cmp.Compare(order(a), order(b)))
	})
	for _, src := range sources {
		d := &src.diff
		// A source that has not answered yet, or has failed, gets one request at a time.
		hasCapacity := d.inFlight.isEmpty() || src.progress() > 0 && len(d.unasked) > 0 && d.inFlight.hasCapacity(r.cluster)
		if src.isNeeded && !src.done && r.env.now >= src.notBefore && hasCapacity {
			ready = append(ready, src)
		}
		if r.isComparing(src) {
			active = append(active, src)
		}
	}
	return ready, active
}

// isSourceNeeded reports whether a replica set of a source still lacks a read quorum if all awaited
// comparisons are answered.
func (r *receiver) isSourceNeeded(f *session, source string) bool {
	isDelivering := func(id string) bool {
		src := f.sources[id]
		return src != nil && (src.done || r.isComparing(src))
	}
	return slices.ContainsFunc(f.needs, func(set []string) bool {
		return slices.Contains(set, source) && r.ownAnswers(set)+countWhere(set, isDelivering) < r.answersNeeded(set)
	})
}

// askSource sends src the digests of the first positions that it is not asked for, and reports whether it could.
func (r *receiver) askSource(f *session, src *sourceState) bool {
	switch {
	case r.cluster.isDown(src.id):
		src.notBefore = r.env.now + pullRetryDelay
		src.fail(whyDown, r.env.now)
		return false
	case !r.copies.sums.isBuilt:
		src.why = "member " + r.env.cfg.Self + " is still scanning its copies after a start"
		return false
	}
	d := &src.diff
	if len(d.unasked) == 0 { // the comparison begins
		d.addUnasked(unaskedRange{KeyRange: protocol.KeyRange{Last: lastToken}.From(src.from)})
	}
	digests, asked := r.takeDigests(f, src)
	if len(digests) == 0 {
		return false // splitParts continues
	}
	d.askedAt = r.env.now
	f.comparesSince = cmp.Or(f.comparesSince, r.env.now)
	seq := d.inFlight.begin(r.cluster, src.id, len(digests)*digestBytes, asked)
	r.cluster.send(src.id, &protocol.DiffRanges{
		PullID: protocol.PullID{Session: f.id, Mode: f.mode, Seq: seq}, From: asked[0].Start(), Digests: digests,
	})
	return true
}

// rangesDiffed handles an answer to range digests.
func (r *receiver) rangesDiffed(m *protocol.Message, b *protocol.RangesDiffed) {
	var asked []protocol.KeyRange
	f, src := r.acceptAnswer(m.From, b.PullID, func(src *sourceState) (ok bool) {
		asked, ok = src.diff.inFlight.accept(r.cluster, b.Seq)
		return ok
	})
	if f == nil {
		return
	}
	if b.Code == protocol.CodeReceiving && b.Empty {
		src.emptyAt = m.Version // the source has lost its data too
	}
	if !r.checkAnswer(src, b.Code, b.Entries) {
		src.diff.askAgain(asked)
		r.checkSession(f) // the refusal may show that all replicas have lost their data; see allLost
		return
	}
	r.mergeCopies(f, src.id, b.Entries)
	src.advance(asked, b)
	r.fetchPending(f)
	r.checkSession(f)
	r.askSources(f)
}

// advance records that the source has answered for the asked ranges up to b.Next, except the unlisted ones.
func (s *sourceState) advance(asked []protocol.KeyRange, b *protocol.RangesDiffed) {
	d := &s.diff
	reached := sort.Search(len(asked), func(i int) bool { return !b.Done && !asked[i].EndsBefore(b.Next) })
	for i, r := range asked[:reached] {
		if slices.Contains(b.Unlisted, i) {
			// The answer says nothing about its keys, so it stays a gap until all its pieces are answered.
			d.addUnasked(unaskedRange{KeyRange: r, differs: true})
			d.wasCut = true
		}
	}
	if rest := asked[reached:]; len(rest) == 0 {
		d.stride = max(d.stride, len(asked))
	} else {
		d.stride = reached + 1
		d.wasCut = true
		rest[0] = rest[0].From(b.Next)
		d.askAgain(rest)
	}
	if first, ok := d.firstGap(); ok {
		s.from = first
	} else {
		s.done = true
	}
}
