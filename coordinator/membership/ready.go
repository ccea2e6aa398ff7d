package membership

import (
	"fmt"
	"slices"

	"chainmail/internal/rings"
)

// Waiter is a member that the active step waits for.
type Waiter struct {
	Member string `json:"member"`
	// What is the missing report, or 0 if the member only has to be up and not refilling.
	What What   `json:"what,omitempty"`
	Down bool   `json:"down,omitempty"`
	Why  string `json:"why"`
}

// String returns a text that names the member, the missing report, and why it is needed.
func (w Waiter) String() string {
	s := "waiting for " + w.Member
	if w.What != 0 {
		s += fmt.Sprintf(" to report %s", w.What)
	}
	s += ": " + w.Why
	if w.Down {
		s += "; it is down"
	}
	return s
}

// Waiting returns the members that the active step is waiting for. If there are none, the leader
// may propose an Advance.
//
// A step can end only when all members that gain ranges have filled them, and a majority of each
// changed replica set holds the copies. Both stages therefore need the same members. In the copy
// stage, they must be up and not refilling, and those that gain ranges must report Copied. In the
// switch stage, all of them must report Filled.
//
// Neither stage waits for members whose copies were declared lost while they were down.
func Waiting(p *Placement) []Waiter {
	switch p.Stage {
	case StageCopy:
		copied := func(id string) bool { return mayGain(p, id) && p.reported(id, Copied) }
		return p.awaited(Copied, copied, p.isAvailable)
	case StageSwitch:
		filled := func(id string) bool { return p.reported(id, Filled) }
		return p.awaited(Filled, filled, filled)
	}
	return nil
}

// Ready reports whether the active step may advance: its change is not paused, and it waits for
// nobody.
func Ready(p *Placement) bool {
	return p.Stage != StageStable && !p.Running.Paused && len(Waiting(p)) == 0
}

// awaited returns the members that keep the active step from advancing. The callback done reports
// whether a member is ready with the ranges that it gains, and holds whether it counts towards the
// majority of a new replica set. The result has:
//   - members that gain ranges and for which done is false
//   - members for which holds is false, in each changed replica set where holds is true for less
//     than a majority
func (p *Placement) awaited(what What, done, holds func(id string) bool) []Waiter {
	base, next, err := p.Layouts()
	if err != nil { // an empty result would let the step advance
		return []Waiter{{Why: err.Error()}}
	}
	var out []Waiter
	done = memoize(done)
	holds = memoize(holds)
	vacant := memoize(p.isVacant)
	listed := func(id string) bool { return slices.ContainsFunc(out, func(w Waiter) bool { return w.Member == id }) }
	add := func(id string, what What, why string) { out = append(out, Waiter{id, what, p.isDown(id), why}) }
	for _, w := range p.countPairs() {
		for _, m := range rings.Turnovers(base, w.base, next, w.next) {
			// A vacant member was declared lost while it was down, and may never report.
			if m.Gains != "" && !listed(m.Gains) && !vacant(m.Gains) && !done(m.Gains) {
				add(m.Gains, what, "it gains ranges")
			}
			// The gaining member is not enough. After the step, every quorum of the new set must
			// include a member that has all committed writes. A vacant member is never awaited,
			// even if no majority is left without it.
			need := len(m.To)/2 + 1
			var rest []string
			for _, id := range m.To {
				if holds(id) {
					need--
				} else if !listed(id) && !vacant(id) {
					rest = append(rest, id)
				}
			}
			if need <= 0 {
				continue
			}
			for _, id := range rest {
				if what == Filled {
					add(id, what, fmt.Sprintf("a majority of %v must hold the copies", m.To))
				} else { // in the copy stage, members that stay have nothing to report
					add(id, 0, fmt.Sprintf("a majority of %v must be up and complete", m.To))
				}
			}
		}
	}
	return out
}

// memoize returns a function that caches the result of f for each member ID. It saves work because
// each member appears in many replica sets.
func memoize(f func(id string) bool) func(id string) bool {
	known := map[string]bool{}
	return func(id string) bool {
		is, ok := known[id]
		if !ok {
			is = f(id)
			known[id] = is
		}
		return is
	}
}

// isAvailable reports whether a member can take part in a step now: it is neither down nor
// refilling.
func (p *Placement) isAvailable(id string) bool {
	m, _ := p.Member(id)
	return !m.Down && !m.Refilling
}

// mayGain reports whether a member can take new ranges now. In the switch stage, writes may need
// it, so one with a full disk would block keys whose current replicas are all healthy.
func mayGain(p *Placement, id string) bool {
	m, _ := p.Member(id)
	return p.isAvailable(id) && !m.DiskFull
}

// isVacant reports whether a member's copies were declared lost while it was down, and it has not
// registered since. Such a member counts in no quorum until it has come back and filled all the
// ranges that it has by then.
func (p *Placement) isVacant(id string) bool {
	m, _ := p.Member(id)
	return m.Incarnation == 0 && m.Refilling
}

// reported reports whether a member's current incarnation has sent the given report for the
// current stage. The report of a refilling member does not count, because the member still lacks
// copies.
func (p *Placement) reported(id string, what What) bool {
	m, _ := p.Member(id)
	if m.Refilling {
		return false
	}
	return slices.Contains(p.Reports, Report{id, m.Incarnation, p.StageBegan, what})
}

// MissingMembers returns how many more members the ring needs to satisfy the largest replica count
// in use. Until they join, keys are under-replicated.
func (p *Placement) MissingMembers() int {
	if len(p.Base) == 0 {
		return 0
	}
	return max(MaxReplicas(p)-len(p.Base), 0)
}

// MaxReplicas returns the largest replica count in use.
func MaxReplicas(p *Placement) int {
	n := 1
	for _, w := range p.countPairs() {
		n = max(n, w.base)
	}
	return n
}
