package status

import (
	"iter"
	"slices"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/plural"
)

// Ending is a change that has ended. Its goal may still be open.
type Ending struct {
	admin.Change
	Goal    admin.Goal    `json:"goal"`
	Leavers admin.Leavers `json:"leavers,omitzero"`
}

// Endings returns the changes that have ended, newest first. It has the newest one, and the older ones
// that have a leaver. A member is a leaver only of the newest change that names it. The first ring
// of a cluster does not count as a change.
func Endings(p *membership.Placement) iter.Seq[Ending] {
	return func(yield func(Ending) bool) {
		changes := p.Changes()
		returning := AwayMembers(p) // they are meant to run again
		var named []string
		for i, ch := range changes {
			if ch.Outcome == membership.Retargeted { // its successor has inherited its members
				continue
			}
			if ch.Outcome != membership.Running {
				ch = openRequest(p, changes[i:])
			}
			leavers := p.Leavers(ch)
			leavers.Needed = without(leavers.Needed, named)
			leavers.Released = without(leavers.Released, slices.Concat(named, returning))
			named = slices.Concat(named, ch.Add, ch.Remove)
			isOutdated := i > 0 && len(leavers.Needed)+len(leavers.Released) == 0
			if ch.Outcome == membership.Running || ch.Key == membership.FirstRingKey || isOutdated {
				continue
			}
			goal, _ := p.Goal(ch.ID)
			if !yield(Ending{Change: ch, Goal: goal, Leavers: leavers}) {
				return
			}
		}
	}
}

// openRequest returns the first of the changes, unless it has replaced one whose goal is still open.
// The leader's rollback of a change is done, but the operator still waits for that change.
func openRequest(p *membership.Placement, changes []membership.Change) membership.Change {
	for _, ch := range changes[1:] {
		if ch.Outcome != membership.Retargeted {
			break
		}
		if goal, _ := p.Goal(ch.ID); goal.Outcome == membership.Running {
			return ch
		}
	}
	return changes[0]
}

// NeededText warns about the members in admin.Leavers.Needed. They may be down, so it names their data too.
func NeededText(ids []string) string { return "do not switch off or erase " + plural.List(ids, ", ") }

// ReleasedText announces the members in admin.Leavers.Released.
func ReleasedText(ids []string) string { return plural.List(ids, ", ") + " may be switched off" }
