package core

import (
	"cmp"

	"chainmail/engine/protocol"
)

const (
	pullRetryDelay = 30 * ms // delay before retrying a source that was not ready
	reportInterval = 1000 * ms
	fetchKeys      = 64 // maximum number of keys in one Fetch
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
		cleanStep: store.readMark(cleanMark).Version, credit: credit{env: e, limiter: &e.total.received},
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
	r.credit.earn(r.rateLimit()) // answers are charged by the present limit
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

// acceptAnswer returns the fill and the source of an answer, if closePull finds its pull open. It returns nil
// for any other answer, which may cover other tokens than the open pulls ask for.
func (r *receiver) acceptAnswer(from string, id protocol.PullID, closePull func(*sourceState) bool) (*session, *sourceState) {
	f := r.sessionOf(id)
	if f == nil || f.sources[from] == nil || !closePull(f.sources[from]) {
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
