package core

import (
	"slices"

	"chainmail/engine/protocol"
)

// complete reports whether this member holds every key of its ranges on the base ring, that is,
// whether it has no refill left to do.
func (r *receiver) complete() bool {
	return !r.cluster.placement.self.Refilling || r.refill.done
}

// filledKey reports whether this member has filled a key, and so counts in its quorums. That is
// true if it is in the key's replica set on Base and is not refilling. Otherwise the refill or the
// switch stage must have covered the key. Call it only if this member is registered.
func (r *receiver) filledKey(s *slot) bool {
	p := r.cluster.place(s)
	switch {
	case r.copies.isReserved(s): // the ingestion would replace what this member has acknowledged
	case p.inBase:
		return !r.cluster.placement.self.Refilling || r.isFilledBy(&r.refill, s)
	case p.counts: // this member is only in S', so the step is in the switch stage
		return r.isFilledBy(&r.step, s)
	}
	return false
}

// filledArc is like filledKey, for all keys with the location p.
func (r *receiver) filledArc(p *location) bool {
	if p.inBase {
		return r.complete()
	}
	return p.counts && r.hasFilledStep()
}

// hasFilledStep reports whether this member has filled all keys that it gains in the active step.
// A fill is never done in the copy stage.
func (r *receiver) hasFilledStep() bool { return r.step.done }

// isFilledBy reports whether the fill f has filled a key. That may be so before f is done.
func (r *receiver) isFilledBy(f *session, s *slot) bool {
	if f.done {
		return true
	}
	if s.hasPendingFetch() || len(f.bulk.leftovers) > 0 {
		// The local copy lacks a state that may be committed, or it may be from before the change.
		return false
	}
	return r.countAnswers(f, s) >= r.answersNeeded(r.cluster.place(s).base)
}

// countAnswers returns how many members of a key's replica set on the base ring have told the fill
// f what they hold of that key.
func (r *receiver) countAnswers(f *session, s *slot) int {
	n := r.ownAnswers(r.cluster.place(s).base)
	for _, id := range r.cluster.place(s).base {
		src := f.sources[id]
		answeredRange := src != nil && (src.done || s.position().Compare(src.from) < 0)
		if answeredRange || s.answered(f.serial, id) {
			n++
		}
	}
	return n
}

// ownAnswers returns 1 if this member's own copies count toward the read quorum of a fill from the
// given replica set, and 0 otherwise. They count in the switch stage for keys that it keeps,
// unless it must refill them first. Without this, a set could not shrink after a member is
// permanently lost: a set of three needs R(S) = 2 answers, but only one other member is left.
func (r *receiver) ownAnswers(set []string) int {
	if slices.Contains(set, r.env.cfg.Self) && r.complete() {
		return 1
	}
	return 0
}

// answersNeeded returns how many members of a replica set must answer before its keys are filled.
// That is normally a read quorum, however many members are missing. If an operator has declared
// members of the set lost, it is at most the number of remaining members.
func (r *receiver) answersNeeded(set []string) int {
	minimum := R(len(set))
	if r.cluster.placement.Lost == 0 { // no loss was ever declared
		return minimum
	}
	anyLost := false
	remaining := r.ownAnswers(set)
	for _, id := range set {
		m, _ := r.cluster.placement.Member(id)
		anyLost = anyLost || m.GivenUp
		if id != r.env.cfg.Self && !m.GivenUp {
			remaining++
		}
	}
	if !anyLost {
		return minimum
	}
	return min(minimum, remaining)
}

// checkSession marks a fill as done once enough sources have answered, and reports that to Raft.
// It repeats the report until the placement reflects it.
func (r *receiver) checkSession(f *session) {
	if len(f.needs) > 0 && len(f.bulk.leftovers) > 0 {
		return // copies from before the change could bring deleted keys back
	}
	if !f.done && f.pendingFetches.len() > 0 {
		// A source has listed a state that may be committed, and it has not arrived. Those that are
		// listed after the fill is done do not matter, because a read quorum had answered by then.
		return
	}
	if f.mode == protocol.PullCopy {
		// The copy stage fills no key. It waits only for the bulk copies of members that gain
		// ranges.
		if r.cluster.placement.gains && r.phaseOf(f) != copying {
			r.report(protocol.ReportCopied)
		}
		return
	}
	if !f.done {
		// Each replica set needs its own read quorum, to overlap the write quorums of its keys.
		for _, set := range f.needs {
			if !r.tryFillSet(f, set) {
				return
			}
		}
		r.finishSession(f)
	}
	switch {
	case f.mode == protocol.PullRefill:
		if r.mayReportRefill(f) {
			r.report(protocol.ReportRefilled)
		}
	case r.complete() && r.cluster.placement.holdsNext(r.env.cfg.Self):
		// The report claims all of this member's keys on the next ring, so it waits for a refill
		// too. A member that has only early copies has nothing to report.
		r.report(protocol.ReportFilled)
	}
}

// finishSession marks a fill as done, so that this member counts for all of its keys.
func (r *receiver) finishSession(f *session) {
	f.done = true
	f.hasFilled = true
	if f.mode == protocol.PullSwitch {
		// Raft may end the step on this member's report. So a restart must not discard the copies.
		r.filledStep = f.id
		r.copies.writeMark(filledMark, protocol.Epoch{Version: f.id})
	}
	// Report at once.
	r.reported[protocol.ReportFilled] = 0
	r.reported[protocol.ReportRefilled] = 0
}

// tryFillSet reports whether the keys of a replica set are filled: enough of its members have
// answered for all of them or, in a refill, all have lost their data.
func (r *receiver) tryFillSet(f *session, set []string) bool {
	n := r.ownAnswers(set)
	for _, id := range set {
		if src := f.sources[id]; src != nil && src.done {
			n++
		}
	}
	if n >= r.answersNeeded(set) {
		return true
	}
	if f.mode != protocol.PullRefill || !r.allLost(f, set) {
		return false
	}
	// The promises are lost with the data, so refuse the epochs of all earlier versions.
	r.copies.raiseFloor(protocol.Epoch{Version: r.cluster.placement.Version})
	f.startsEmpty = true
	return true
}

// mayReportRefill reports whether this member may report its refill as finished, which clears its
// Refilling flag. This matters only if all members of a replica set lost their data. Each of them
// detects that by seeing the flag on all (see allLost). If one cleared its flag immediately, the
// others would never detect it, and would wait for each other. So the flag stays until R members
// of each set are complete. The remaining members can fill from those.
func (r *receiver) mayReportRefill(f *session) bool {
	if !f.startsEmpty {
		return true
	}
	for _, set := range f.needs {
		complete := 0
		for _, id := range set {
			m, ok := r.cluster.placement.Member(id)
			src := f.sources[id]
			hasAnswered := src != nil && src.done // only a complete member answers a pull of ranges
			hasReported := ok && !m.Refilling
			if id == r.env.cfg.Self || hasReported || hasAnswered {
				complete++
			}
		}
		if complete < R(len(set)) {
			return false
		}
	}
	return true
}

// allLost reports whether every member of set has lost its data, and each of the others has either
// sent all that it has filled since or answered that it has nothing. In that case no older state
// survives anywhere, and the keys start empty.
func (r *receiver) allLost(f *session, set []string) bool {
	for _, id := range set {
		if m, _ := r.cluster.placement.Member(id); !m.Refilling {
			return false
		}
		// A member that is refilling may already have pulled states that now exist nowhere else.
		// It may also have done so after an answer from before the last member lost its data.
		src := f.sources[id]
		hasNothingMore := src != nil && (src.done || src.emptyAt >= r.cluster.placement.Version)
		if id != r.env.cfg.Self && !hasNothingMore {
			return false
		}
	}
	return true
}

// report sends a report to Raft, at most once in reportInterval.
func (r *receiver) report(what protocol.Reported) {
	last := &r.reported[what]
	if *last != 0 && r.env.now-*last < reportInterval {
		return
	}
	*last = max(r.env.now, 1) // 0 means never
	r.env.emit(&Report{What: what, StageBegan: r.cluster.placement.StageBegan, Shard: r.env.shard})
}
