package core

import "slices"

// complete reports whether this member holds every key of its ranges on the base ring, that is,
// whether it has no refill left to do.
func (r *receiver) complete() bool {
	return !r.cluster.placement.self.Refilling || r.refill.on && r.refill.done
}

// filledKey reports whether this member has filled a key, and so counts in its quorums. That is
// true if it is in the key's replica set on Base and is not refilling. Otherwise the refill or the
// switch stage must have covered the key.
func (r *receiver) filledKey(s *slot) bool {
	p := r.cluster.place(s)
	switch {
	case p.inBase:
		return !r.cluster.placement.self.Refilling || r.covered(&r.refill, s)
	case p.counts:
		return r.step.mode == PullSwitch && r.covered(&r.step, s)
	}
	return false
}

func (r *receiver) covered(f *session, s *slot) bool {
	if !f.on || f.done {
		return f.on
	}
	if s.hasPendingFetch() || len(f.bulk.leftovers) > 0 {
		return false
	}
	return r.answers(f, s) >= r.enough(f, r.cluster.place(s).s)
}

// answers returns how many members of a key's replica set on the base ring have told the fill f
// what they hold of that key.
func (r *receiver) answers(f *session, s *slot) int {
	n := r.own(f, r.cluster.place(s).s)
	for _, id := range r.cluster.place(s).s {
		src := f.sources[id]
		if src != nil && (src.done || s.token < src.from) || s.answered(f.serial, id) {
			n++
		}
	}
	return n
}

// own returns 1 if this member's own copies count toward the read quorum of a fill from the given
// replica set, and 0 otherwise. They count in the switch stage for keys that it keeps, unless it
// must refill them first. Without this, a set could not shrink after a member is permanently lost:
// a set of three needs R(S) = 2 answers, but only one other member is left.
func (r *receiver) own(f *session, set []string) int {
	if f.mode == PullSwitch && slices.Contains(set, r.env.cfg.Self) && r.complete() {
		return 1
	}
	return 0
}

// enough returns how many members of a replica set must answer before its keys are filled. That is
// normally a read quorum, however many members are missing. If an operator has declared members of
// the set lost, it is at most the number of remaining members.
func (r *receiver) enough(f *session, set []string) int {
	minimum := R(len(set))
	if r.cluster.placement.Lost == 0 {
		return minimum
	}
	gone, left := false, r.own(f, set)
	for _, id := range set {
		m, _ := r.cluster.placement.Member(id)
		gone = gone || m.GivenUp
		if id != r.env.cfg.Self && !m.GivenUp {
			left++
		}
	}
	if !gone {
		return minimum
	}
	return min(minimum, left)
}

// checkSession marks a fill as done once enough sources have answered, and reports that to Raft.
// It repeats the report until the placement reflects it.
func (r *receiver) checkSession(f *session) {
	switch {
	// States that are advertised after the session is done do not delay its report.
	case !f.on || len(f.needs) > 0 && len(f.bulk.leftovers) > 0 || !f.done && f.pendingFetches.len() > 0:
		return
	case f.mode == PullCopy:
		if r.cluster.placement.gains && r.phaseOf(f) != copying {
			r.report(ReportCopied)
		}
		return
	case !f.done:
		for _, set := range f.needs {
			if !r.satisfied(f, set) {
				return
			}
		}
		f.done, f.any = true, true
		if f.mode == PullSwitch {
			r.mark = f.id
			r.copies.writeMark(filledMark, Epoch{Version: f.id})
		}
		r.reported[ReportFilled], r.reported[ReportRefilled] = 0, 0
	}
	switch {
	case f.mode == PullRefill:
		if r.vouched(f) {
			r.report(ReportRefilled)
		}
	case r.complete() && r.cluster.placement.holdsNext(r.env.cfg.Self):
		r.report(ReportFilled)
	}
}

// satisfied reports whether the keys of a replica set are filled: enough of its members have
// answered for all of them or, in a refill, all have lost their data.
func (r *receiver) satisfied(f *session, set []string) bool {
	n := r.own(f, set)
	for _, id := range set {
		if src := f.sources[id]; src != nil && src.done {
			n++
		}
	}
	if n >= r.enough(f, set) {
		return true
	}
	if f.mode != PullRefill || !r.allLost(f, set) {
		return false
	}
	r.copies.raiseFloor(Epoch{Version: r.cluster.placement.Version})
	f.startsEmpty = true
	return true
}

// vouched reports whether this member may report its refill as finished, which clears its
// Refilling flag. This matters only if all members of a replica set lost their data. Each of them
// detects that by seeing the flag on all (see allLost). If one cleared its flag immediately, the
// others would never detect it, and would wait for each other. So the flag stays until R members
// of each set are complete. The remaining members can fill from those.
func (r *receiver) vouched(f *session) bool {
	if !f.startsEmpty {
		return true
	}
	for _, set := range f.needs {
		k := 0
		for _, id := range set {
			m, ok := r.cluster.placement.Member(id)
			if src := f.sources[id]; id == r.env.cfg.Self || ok && !m.Refilling || src != nil && src.done {
				k++
			}
		}
		if k < R(len(set)) {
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
		if m, ok := r.cluster.placement.Member(id); !ok || !m.Refilling {
			return false
		}
		if src := f.sources[id]; id != r.env.cfg.Self && (src == nil || !src.done && !src.empty) {
			return false
		}
	}
	return true
}

func (r *receiver) report(what Reported) {
	last := &r.reported[what]
	if *last != 0 && r.env.now-*last < reportAgain {
		return
	}
	*last = max(r.env.now, 1)
	r.env.emit(&Report{What: what, StageBegan: r.cluster.placement.StageBegan, Shard: r.env.shard})
}
