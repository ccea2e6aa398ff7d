package core

import (
	"slices"

	"chainmail/ring"
)

// need is one replica set that ranges have to be filled from. Each distinct set is listed once.
type need struct{ from []string }

// survey finds the replica sets that a session needs. It looks at all ranges, in parts, because a
// large cluster has tens of thousands. Until it has looked at all of them, the session cannot be
// done.
type survey struct {
	on    bool
	next  ring.Token // the next range begins here
	found []need     // sorted
	fresh bool       // the session has just begun, so old copies of gained keys must be forgotten first
}

// surveyed is the result of a survey. All shards of a member would find the same. So they use the
// result of the shard that finishes first.
type surveyed struct {
	revision uint64 // of the placement
	needs    []need
}

func (f *session) beginSurvey() { f.survey = survey{on: true, fresh: f.survey.fresh} }

func (s *survey) add(set []string) {
	i, found := slices.BinarySearchFunc(s.found, set, func(n need, set []string) int { return slices.Compare(n.from, set) })
	if !found {
		s.found = slices.Insert(s.found, i, need{set})
	}
}

// alikeTo returns the end of the range of tokens, beginning with t, that all have the same replica
// sets before the active step, and the same ones after it.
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

// surveySome looks at the next ranges. It reports whether all ranges have been looked at.
func (r *receiver) surveySome(f *session) bool {
	s := &f.survey
	if !s.on {
		return true
	}
	shared := &r.total.surveyed[f.mode]
	if x := shared.Load(); x != nil && x.revision == r.placement.Revision {
		r.endSurvey(f, x.needs)
		return true
	}
	widths := r.placement.widths()
	maximum := r.walkAlone() * skipsPerVisit // each shard has keys in all ranges
	for seen := 0; seen < maximum; seen += len(widths) {
		last := r.placement.alikeTo(s.next)
		for _, w := range widths {
			if set := r.needOf(f.mode, last, w); set != nil {
				s.add(set)
			}
		}
		if last == lastToken {
			shared.Store(&surveyed{r.placement.Revision, s.found})
			r.endSurvey(f, s.found)
			return true
		}
		s.next = last + 1
	}
	return false
}

func (r *receiver) endSurvey(f *session, needs []need) {
	f.needs, f.clearing = needs, f.clearing || f.survey.fresh && len(needs) > 0
	f.survey = survey{}
	for _, n := range f.needs {
		for _, id := range n.from {
			if id != r.cfg.Self && f.sources[id] == nil {
				f.sources[id] = &reading{id: id}
			}
		}
	}
}

// needOf returns the replica set that a range has to be filled from, or nil if this member need not
// fill it. A refill covers every range that this member holds. A step covers the ranges that this
// member gains. In the switch stage it also covers the ranges that this member keeps while their
// replica set shrinks.
func (r *receiver) needOf(mode PullMode, t ring.Token, w width) []string {
	from := r.placement.now.Replicas(t, w.base)
	held := slices.Contains(from, r.cfg.Self)
	if mode == PullRefill {
		if held {
			return from
		}
		return nil
	}
	if w.base == 1 && r.placement.NoSingles {
		return nil
	}
	to := r.placement.then.Replicas(t, w.next)
	if slices.Contains(to, r.cfg.Self) && (!held || mode == PullSwitch && len(to) < len(from)) {
		return from
	}
	return nil
}
