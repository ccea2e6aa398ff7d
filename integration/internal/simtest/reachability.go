package simtest

import (
	"slices"
	"time"

	"chainmail/engine/core"
)

// reportReachability sends a temporary reachability report to one member or to all, as the
// failure detector would. The report may be true or random.
func (in injector) reportReachability() {
	s := in.s
	s.fault("belief")
	truth, all := s.chance(0.5), s.chance(0.4)
	one := s.anyHost()
	said := in.drawReachability(truth)
	for _, h := range s.hosts {
		if h != one && !all {
			continue
		}
		if all && s.chance(0.3) { // the members do not always agree
			said = in.drawReachability(truth)
		}
		r := said
		s.after(s.between(0, 100*time.Millisecond), func() { h.deliverReachability(r) })
	}
}

// drawReachability generates a reachability report. With truth, it lists the links that are really broken.
// Otherwise it lists random ones.
func (in injector) drawReachability(truth bool) (r core.Reach) {
	s := in.s
	for i, a := range s.hosts {
		for _, b := range s.hosts[:i] {
			apart := s.net.isCut(link{a.id, b.id}) || s.net.isCut(link{b.id, a.id}) || !a.up() || !b.up()
			if truth && apart || !truth && s.chance(0.25) {
				r.Unreachable = append(r.Unreachable, [2]string{a.id, b.id})
			}
		}
		if s.chance(0.1) {
			r.Yielding = append(r.Yielding, a.id)
		}
	}
	return r
}

// deliverReachability delivers a reachability report to the member's current process, and withdraws it after at
// most 3 s.
func (h *host) deliverReachability(r core.Reach) {
	if !h.up() || h.s.calm {
		return
	}
	h.beliefs++
	n, run := h.beliefs, h.run
	h.step(&core.ReachChanged{Reach: r})
	h.s.after(h.s.between(20*time.Millisecond, 3*time.Second), func() {
		if h.run == run && h.beliefs == n && !h.s.calm {
			h.step(&core.ReachChanged{})
		}
	})
}

// resetReachability resets all reachability reports for the second phase. With Faults.Apart, some members
// keep the false belief that two members cannot reach each other. Their messages are then routed
// differently, and the cluster must recover anyway.
func (s *Sim) resetReachability() {
	var r core.Reach
	a, b := s.anyHost(), s.anyHost()
	third := slices.ContainsFunc(s.hosts, func(h *host) bool { return h != a && h != b && h != s.dead })
	if s.o.Faults.Apart && a != b && third {
		s.fault("apart")
		r.Unreachable = [][2]string{{a.id, b.id}}
	}
	for _, h := range s.hosts {
		h.belief = core.Reach{}
		if s.chance(0.7) {
			h.belief = r
		}
		if h.up() {
			h.step(&core.ReachChanged{Reach: h.belief})
		}
	}
}
