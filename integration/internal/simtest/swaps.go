package simtest

import (
	"slices"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/ring"
)

// submitSwap submits a change that replaces a member by one with its zone and weight, or that adds a
// member whose tokens an heir has. It reports whether there are such members.
func (l *oracle) submitSwap() bool {
	s, base := l.s, l.p.Base
	old := base[s.rand.IntN(len(base))]
	isDown := func(x ring.Member) bool { m, _ := l.p.Member(x.ID); return m.Down }
	if i := slices.IndexFunc(base, isDown); i >= 0 {
		old = base[i]
	}
	returns := s.chance(0.25)
	for _, i := range s.rand.Perm(len(l.p.Members)) {
		m := l.p.Members[i]
		c := &membership.ChangeCommand{Add: []string{m.ID}}
		switch {
		case membership.In(base, m.ID):
			continue
		case returns && hasHeir(base, m.ID):
		case m.Zone == old.Zone && m.Weight == old.Weight:
			c.Remove = []string{old.ID}
		default:
			continue
		}
		l.propose(membership.Command{Change: c}, nil)
		return true
	}
	return false
}

// hasHeir reports whether a member of the set has inherited the tokens of the given ID.
func hasHeir(set []ring.Member, id string) bool {
	return slices.ContainsFunc(set, func(m ring.Member) bool { return m.TokenSeed == id })
}

// disturbSwap may inject a fault if a stage of a swap has just begun. The change is aborted, it is
// retargeted so that the leaver stays beside its heir, or one of the two crashes.
func (l *oracle) disturbSwap() {
	s := l.s
	heirs, leavers := membersNotIn(l.p.Next, l.p.Base), membersNotIn(l.p.Base, l.p.Next)
	if len(heirs) == 0 || len(leavers) == 0 || s.calm || !s.chance(s.o.Faults.Swaps/3) {
		return
	}
	switch s.rand.IntN(4) {
	case 0:
		l.propose(membership.Command{Abort: &membership.ChangeRef{ID: l.p.Running.ID}}, nil)
	case 1:
		l.propose(membership.Command{Change: &membership.ChangeCommand{Add: leavers, Retarget: true}}, nil)
	default:
		h := s.host(slices.Concat(heirs, leavers)[s.rand.IntN(2)])
		h.later(s.between(0, 20*time.Millisecond), func() {
			if !s.calm {
				s.inject.crash(h)
			}
		})
	}
}

// countSwaps counts what the newest placement has done to the step of the old one.
func (l *oracle) countSwaps(old *membership.Placement) {
	joiners, leavers := membersNotIn(old.Next, old.Base), membersNotIn(old.Base, old.Next)
	isDone := slices.Equal(l.p.Base, old.Next)
	switch {
	case len(joiners) == 0:
	case len(leavers) == 0:
		if isDone && hasHeir(old.Base, joiners[0]) {
			l.s.fault("swap-return")
		}
	case isDone:
		l.s.fault("swap")
		if m, _ := l.p.Member(leavers[0]); m.Down {
			l.s.fault("swap-dead")
		}
	case !slices.Equal(l.p.Next, old.Next):
		l.s.fault("swap-abort-" + old.Stage.String())
	}
}

// addSwaps adds many swaps to a run, and spare members for them. Any other run may have a few
// among its random changes.
func (o *Options) addSwaps(r optionRand) {
	o.Faults.Swaps = 0.5 + 0.5*r.Float64()
	o.Faults.Changes = r.dur(100*time.Millisecond, 500*time.Millisecond)
	o.Cluster.Start = max(o.Cluster.Start, o.Cluster.Replicas+1)
	o.Cluster.Members = max(o.Cluster.Members, min(o.Cluster.Start+2, 7))
}
