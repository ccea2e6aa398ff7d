package core

import (
	"cmp"
	"slices"
	"sort"

	"chainmail/engine/protocol"
)

const (
	pullRetryDelay = 30 * ms // delay before retrying a source that was not ready
	reportInterval = 1000 * ms
	fetchKeys      = 64 // maximum number of keys in one Fetch
	// maxPulls limits the comparisons that one fill of a shard has in flight, and so the memory of their
	// answers. With two, one slow source does not hold up the others.
	maxPulls = 2
)

// receiver pulls copies from the members that hold them. In a step it pulls the keys that this
// member gains. After this member has lost its data, it refills all its keys.
type receiver struct {
	env      *env
	cluster  *cluster
	copies   *copies
	handover *handover

	step, refill   session
	filledStep     uint64                                   // StepBegan of the last step filled here; survives restarts
	cleanStep      uint64                                   // StepBegan of the last step that markClean has stored
	reported       [protocol.ReportSingle + 1]protocol.Time // when each kind of report was last sent
	credit         credit
	taken          uint64 // states installed from pulls
	droppedAnswers uint64 // see Stats
	chargedBytes   int    // see chargeMemory
	saving         bool   // see SaveMemory
	throttled      bool   // see Throttle
}

func newReceiver(e *env, view *cluster, store *copies, h *handover) *receiver {
	return &receiver{
		env: e, cluster: view, copies: store, handover: h, filledStep: store.readMark(filledMark).Version,
		cleanStep: store.readMark(cleanMark).Version, credit: credit{env: e, surplus: &e.total.received},
	}
}

// review starts, restarts or ends this member's fills to match a new placement: the one for the
// active step, and the refill.
func (r *receiver) review(old *placement) {
	r.reviewStep()
	r.reviewRefill(old)
	if old == nil || old.Version != r.cluster.placement.Version {
		clear(r.reported[:]) // the report for a new stage must not wait for reportInterval
	}
	r.tick()
}

// reviewStep starts, continues or ends the fill for the active step.
func (r *receiver) reviewStep() {
	v := r.cluster.placement
	f := &r.step
	willHoldKeys := v.holdsNext(r.env.cfg.Self) || len(v.later) > 0
	if v.Stage == protocol.Stable || !r.cluster.registered() || !willHoldKeys {
		f.replace(session{})
		return
	}
	mode := protocol.PullCopy
	if v.Stage == protocol.Switch {
		mode = protocol.PullSwitch
	}
	if f.id != v.StepBegan {
		// Answers from an earlier step lack the writes since then, so each step has its own
		// session.
		next := newSession(r.env, v.StepBegan, mode, v.Version)
		if mode == protocol.PullSwitch && r.filledStep == v.StepBegan {
			// This member has filled this very step before it restarted. The mark was stored after
			// the copies, so it still has them.
			next.done = true
			next.hasFilled = true
		}
		wanted := v.rangesWhere(func(x *assignedRange) bool {
			alreadyFilled := x.inNext && next.done
			return !x.inBase && !alreadyFilled
		})
		next.bulk = r.planBulkCopy(wanted, f.bulk)
		if r.cleanStep == v.StepBegan {
			// Before it restarted, this member may have acknowledged writes and promises that still
			// count. Its sources may get them only after they have answered, so it must keep them.
			gained := v.rangesWhere(func(x *assignedRange) bool { return x.inNext })
			next.bulk.leftovers = subtract(next.bulk.leftovers, gained)
		}
		if next.bulk.continues(&f.bulk) {
			// Bulk pulls in flight fill no key, so their answers are valid in this step too.
			next.inheritBulkPulls(f)
		}
		f.replace(next)
	}
	if f.mode != mode {
		// The stage has changed. However much was copied, no key is filled yet: writes in the copy
		// stage have not reached this member.
		f.mode = mode
		f.done = false
		f.started = v.Version
		r.credit.forgive() // rate limit debt from the bulk copy must not delay the switch
	}
	f.setNeeds(v.stepNeeds, r.env.cfg.Self)
}

// reviewRefill starts, restarts or ends the refill. old is the previous placement, which is not nil
// if a refill is running.
func (r *receiver) reviewRefill(old *placement) {
	v := r.cluster.placement
	f := &r.refill
	if !v.self.Refilling || !r.cluster.registered() {
		f.replace(session{})
		return
	}
	// Start over if the replica sets have changed. The sources' earlier answers cover only the
	// keys that they held at the time, not keys that they have gained since.
	outdated := f.on && !f.done && (old.base != v.base || v.layoutChanged)
	if !f.on || outdated {
		next := newSession(r.env, r.env.cfg.Incarnation, protocol.PullRefill, cmp.Or(f.started, v.Version))
		next.hasFilled = f.hasFilled
		next.bulk = r.planBulkCopy(v.rangesWhere(func(x *assignedRange) bool { return x.inBase }), f.bulk)
		next.bulk.leftovers = nil // nothing is collected while a replica refills
		f.replace(next)
	}
	f.setNeeds(v.refillNeeds, r.env.cfg.Self)
}

// tick drives this member's fills. It sends the pulls that are due, checks whether a fill is
// complete, and repeats reports to Raft.
func (r *receiver) tick() {
	if r.cluster.placement == nil {
		return
	}
	r.credit.earn(r.rateLimit()) // an idle shard passes its credit on
	r.advance(&r.step)
	r.advance(&r.refill)
	if r.spoolingFill() == nil {
		r.copies.spool.seal()
	}
	r.chargeMemory()
}

// advance does the next part of a fill: it drops outdated local copies, sends pulls and fetches,
// and checks whether the fill is complete.
func (r *receiver) advance(f *session) {
	if !f.on {
		return
	}
	// Pull only after the leftovers are gone. Discarding cannot tell them from pulled copies.
	if r.discardLeftovers(&f.bulk) {
		r.markClean(f)
		r.copyInBulk(f)
		r.askSources(f)
		r.fetchPending(f)
	}
	r.checkSession(f)
}

// markClean stores that the leftovers of a step are gone, before any key is filled in its switch
// stage. filledMark cannot say that, because a key counts in quorums long before the fill is done.
func (r *receiver) markClean(f *session) {
	if f.mode == protocol.PullSwitch && r.cluster.placement.gains && r.cleanStep != f.id {
		r.cleanStep = f.id
		r.copies.writeMark(cleanMark, protocol.Epoch{Version: f.id})
	}
}

// isLowOnSpace reports whether this member is low on memory (see SaveMemory) or on disk space.
func (r *receiver) isLowOnSpace() bool { return r.saving || r.cluster.isFull(r.env.cfg.Self) }

// phase is how far a fill has progressed, which determines what it asks its sources for. Earlier
// phases are served first.
type phase int

const (
	copying      phase = iota // the bulk copy of the ranges of the active step, or of a refill
	comparing                 // answers to range digests, which fill keys
	copyingEarly              // the bulk copy of the ranges of later steps
	finished                  // nothing
)

func (r *receiver) phaseOf(f *session) phase {
	switch {
	case !f.done && (f.bulk.isStoring || r.cluster.isCopying(&f.bulk, copying)):
		return copying
	case f.mode != protocol.PullCopy && (!f.done || !r.mayReportRefill(f)):
		// A refill that has started empty goes on asking, to learn when the others are complete.
		return comparing
	case r.cluster.isCopying(&f.bulk, copyingEarly):
		return copyingEarly
	}
	return finished
}

// isPaused reports whether a fill is paused because this member is low on memory or disk space.
// What a refill or the switch stage needs does not pause for memory, because requests may be
// waiting for it. On a full disk, only a comparison goes on, until it finds states to fetch.
func (r *receiver) isPaused(f *session, p phase) bool {
	wouldStoreStates := p == copying || f.pendingFetches.len() > 0
	if wouldStoreStates && r.cluster.isFull(r.env.cfg.Self) {
		return true
	}
	noRequestNeedsIt := f.mode == protocol.PullCopy || p == copyingEarly
	return noRequestNeedsIt && r.isLowOnSpace()
}

// askSources sends a fill's next range digests to the sources that have none in flight, as far as the
// limits on rate and concurrency allow.
func (r *receiver) askSources(f *session) {
	if r.phaseOf(f) != comparing {
		return
	}
	var idle []*sourceState
	inFlight := 0
	hasSourceInProgress := false // a source that has answered is being asked for more
	for _, id := range sortedKeys(f.sources) {
		src := f.sources[id]
		wasOpen := src.diffPull.isOpen()
		r.cluster.checkForLoss(&src.diffPull)
		switch {
		case r.cluster.isAwaited(&src.diffPull):
			inFlight++
			hasSourceInProgress = hasSourceInProgress || src.progress() > 0
		case wasOpen:
			// It has stalled, or is lost. Either way, other sources now go first.
			src.fail("no answer", r.env.now)
		case src.isNeeded && !src.done && r.env.now >= src.notBefore:
			idle = append(idle, src)
		}
	}
	// The source that is furthest along goes first, because one is finished before the next. Then comes the
	// least recently asked one, so that none starves. Each shard and member begins at another source.
	order := func(src *sourceState) uint64 { return mix(hashText(f.serial, src.id)) }
	slices.SortFunc(idle, func(a, b *sourceState) int {
		return cmp.Or(cmp.Compare(b.progress(), a.progress()), cmp.Compare(a.diffPull.sent, b.diffPull.sent), cmp.Compare(order(a), order(b)))
	})
	for _, src := range idle {
		// Backpressure from memory or disk, from pending fetches, or from the rate limit.
		if r.isPaused(f, comparing) || r.backlogged(f) || !r.mayPull() {
			return
		}
		if hasSourceInProgress {
			// Finish one source first. The others then have equal sums, and need not read the
			// same differences again.
			return
		}
		if inFlight >= maxPulls {
			return
		}
		// A refill that is done asks only for mayReportRefill, which needs its answers after a declared loss too.
		if !f.done && !r.isSourceNeeded(f, src.id) {
			continue // the fill would end without its answer
		}
		r.askSource(f, src)
		if r.cluster.isAwaited(&src.diffPull) {
			inFlight++
			hasSourceInProgress = src.progress() > 0
		}
	}
}

// isSourceNeeded reports whether a replica set of a source still lacks a read quorum if all awaited
// comparisons are answered.
func (r *receiver) isSourceNeeded(f *session, source string) bool {
	isDelivering := func(id string) bool {
		src := f.sources[id]
		return src != nil && (src.done || r.cluster.isAwaited(&src.diffPull))
	}
	return slices.ContainsFunc(f.needs, func(set []string) bool {
		return slices.Contains(set, source) && r.ownAnswers(set)+countWhere(set, isDelivering) < r.answersNeeded(set)
	})
}

// askSource sends src the next range digests, unless src is down.
func (r *receiver) askSource(f *session, src *sourceState) {
	switch {
	case r.cluster.isDown(src.id):
		src.notBefore = r.env.now + pullRetryDelay
		src.fail(whyDown, r.env.now)
	case !r.copies.sums.isBuilt:
		src.why = "member " + r.env.cfg.Self + " is still scanning its copies after a start"
	default:
		f.comparesSince = cmp.Or(f.comparesSince, r.env.now)
		src.digests = r.digests(f, src)
		id := protocol.PullID{Session: f.id, Mode: f.mode, Seq: r.cluster.beginRequest(&src.diffPull, src.id)}
		r.cluster.send(src.id, &protocol.DiffRanges{PullID: id, From: src.from, Digests: src.digests})
	}
}

// sessionOf returns the fill to which an answer belongs. It returns nil if that fill has ended: an
// answer from an earlier step lacks the writes since then, so it must not count.
func (r *receiver) sessionOf(id protocol.PullID) *session {
	f := &r.step
	if id.Mode == protocol.PullRefill {
		f = &r.refill
	}
	if !f.on || f.id != id.Session {
		return nil
	}
	return f
}

// acceptAnswer closes the pull of phase p that a source has answered, and returns its fill and the source.
// It returns nil for any other answer, which may cover other tokens than the open pull asks for.
func (r *receiver) acceptAnswer(from string, id protocol.PullID, p phase) (*session, *sourceState) {
	f := r.sessionOf(id)
	if f == nil || f.sources[from] == nil || !f.sources[from].pullOf(p).accept(id.Seq) {
		r.droppedAnswers++
		return nil, nil
	}
	return f, f.sources[from]
}

// checkAnswer reports whether an answer to a pull of ranges can be used. If not, the same tokens are asked
// for again later.
func (r *receiver) checkAnswer(src *sourceState, code protocol.Code, entries []protocol.SentCopy) bool {
	r.credit.charge(entries)
	switch {
	case code != protocol.CodeOK:
		src.fail(code.String(), r.env.now)
	case !r.areSound(src.id, entries):
		src.fail("sent a corrupt page", r.env.now)
	default:
		src.why = ""
		return true
	}
	src.notBefore = r.env.now + pullRetryDelay
	return false
}

// rangesDiffed handles an answer to range digests. The source then counts for all keys before b.Next.
func (r *receiver) rangesDiffed(m *protocol.Message, b *protocol.RangesDiffed) {
	f, src := r.acceptAnswer(m.From, b.PullID, comparing)
	if f == nil {
		return
	}
	if b.Code == protocol.CodeReceiving && b.Empty {
		src.emptyAt = m.Version // the source has lost its data too
	}
	if !r.checkAnswer(src, b.Code, b.Entries) {
		r.checkSession(f) // the refusal may show that all replicas have lost their data; see allLost
		return
	}
	r.mergeCopies(f, src.id, b.Entries)
	if b.Done {
		src.done = true
	} else {
		isOpen := func(i int) bool { return uint64(src.digests[i].Last) >= b.Next.At }
		src.stride = 1 + sort.Search(len(src.digests), isOpen)
		src.from = b.Next
	}
	r.fetchPending(f)
	r.checkSession(f)
	r.askSources(f)
}
