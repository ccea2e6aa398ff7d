package core

import (
	"slices"

	"chainmail/ring"
)

// need is a replica set from which a session must fill some ranges. Each distinct set is listed
// once.
type need struct{ from []string }

// survey is the scan of all ranges that finds the replica sets a session must pull from. It runs
// incrementally, because a large cluster has tens of thousands of ranges. The session cannot
// finish before the survey does.
type survey struct {
	on           bool
	next         ring.Token // the next range begins here
	found        []need     // sorted
	hasNewRanges bool       // some range is new to this member, see placed.isNew
	fresh        bool       // the session is new, so stale copies of gained keys must be dropped first
}

// surveyed is the result of a survey. It is the same for all shards of a member, so they reuse the
// result of the shard that finishes first.
type surveyed struct {
	revision     uint64 // of the placement
	needs        []need
	hasNewRanges bool
}

func (f *session) beginSurvey() { f.survey = survey{on: true, fresh: f.survey.fresh} }

func (s *survey) add(set []string) {
	i, found := slices.BinarySearchFunc(s.found, set, func(n need, set []string) int { return slices.Compare(n.from, set) })
	if !found {
		s.found = slices.Insert(s.found, i, need{set})
	}
}

// alikeTo returns the last token of the range that starts at t and whose tokens all have the same
// replica sets, both before and after the active step.
func (p *placement) alikeTo(t ring.Token) ring.Token {
	a := arc{last: lastToken}
	a.narrow(p.base, t)
	if p.next != p.base {
		a.narrow(p.next, t)
	}
	for _, k := range p.now.Kept { // NextKept adds no others
		a.narrow(k.Ring, t)
	}
	return a.last
}

// surveySome scans the next batch of ranges. It reports whether the survey is finished.
func (r *receiver) surveySome(f *session) bool {
	s := &f.survey
	if !s.on {
		return true
	}
	shared := &r.env.total.surveyed[f.mode]
	if x := shared.Load(); x != nil && x.revision == r.cluster.placement.Revision {
		r.endSurvey(f, x)
		return true
	}
	widths := r.cluster.placement.widths
	maximum := r.env.walkAlone() * lookupsPerVisit // each shard has keys in all ranges
	for seen := 0; seen < maximum; seen += len(widths) {
		last := r.cluster.placement.alikeTo(s.next)
		for _, w := range widths {
			if set := r.needOf(f.mode, last, w); set != nil {
				s.add(set)
				s.hasNewRanges = s.hasNewRanges || !r.cluster.heldInChange(last, w)
			}
		}
		if last == lastToken {
			result := &surveyed{r.cluster.placement.Revision, s.found, s.hasNewRanges}
			shared.Store(result)
			r.endSurvey(f, result)
			return true
		}
		s.next = last + 1
	}
	return false
}

func (r *receiver) endSurvey(f *session, result *surveyed) {
	f.needs, f.clearing = result.needs, f.clearing || f.survey.fresh && len(result.needs) > 0
	f.survey = survey{}
	for _, n := range f.needs {
		for _, id := range n.from {
			if id != r.env.cfg.Self && f.sources[id] == nil {
				f.sources[id] = &reading{id: id, gave: f.mode == PullCopy && !result.hasNewRanges} // kept copies need only be compared
			}
		}
	}
}

// needOf returns the replica set that a range has to be filled from, or nil if this member need not
// fill it. A refill covers every range that this member holds. A step covers the ranges that this
// member gains. In the switch stage it also covers the ranges that this member keeps while their
// replica set shrinks.
func (r *receiver) needOf(mode PullMode, t ring.Token, w width) []string {
	from := r.cluster.placement.now.Replicas(t, w.base)
	held := slices.Contains(from, r.env.cfg.Self)
	if mode == PullRefill {
		if held {
			return from
		}
		return nil
	}
	if w.base == 1 && r.cluster.placement.NoSingles {
		return nil
	}
	to := r.cluster.placement.then.Replicas(t, w.next)
	if slices.Contains(to, r.env.cfg.Self) && (!held || mode == PullSwitch && len(to) < len(from)) {
		return from
	}
	return nil
}
