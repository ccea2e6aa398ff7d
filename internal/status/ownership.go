package status

import (
	"fmt"
	"slices"
	"strings"

	"chainmail/admin"
	"chainmail/coordinator/membership"
)

// CheckOwnership returns nil if ownership has converged: all members that are up have the same
// placement, and all of them route each key to its regular owner. Otherwise the error names a
// member to wait for. members is a result of [Reporter.Members].
//
// It does not wait for members that are down or cut off, for a running change, for a refill, or for a
// wrong clock.
func CheckOwnership(members []admin.MemberStatus) error {
	var newest uint64
	var brokenLinks [][2]string
	var yielding []string
	for _, m := range members {
		newest = max(newest, m.Revision)
		brokenLinks = append(brokenLinks, m.BrokenLinks...)
		yielding = append(yielding, m.Yielding...)
	}
	for _, m := range members {
		hasBrokenLink := slices.ContainsFunc(brokenLinks, func(l [2]string) bool { return slices.Contains(l[:], m.ID) })
		switch {
		case m.Down || m.Incarnation == 0 || !m.Reachable && hasBrokenLink:
			// It may never return, and other replicas own its keys meanwhile. Incarnation 0 means that its
			// store was declared lost.
		case !m.Reachable:
			return fmt.Errorf("member %s has not answered: %s", m.ID, m.Error)
		case !m.Registered: // its record is still that of its last process
			return fmt.Errorf("member %s has just started, and is not registered yet", m.ID)
		case m.Revision < newest:
			return fmt.Errorf("member %s has revision %d of the placement, want %d", m.ID, m.Revision, newest)
		case m.Refilling:
			// It owns no keys until it has refilled, so nobody has to route to it.
		case m.Phase != membership.Serving:
			return fmt.Errorf("member %s is %s", m.ID, m.Phase)
		case slices.Contains(yielding, m.ID) && MayYieldForClock(m):
			// That lasts until somebody corrects its clock.
		case slices.Contains(yielding, m.ID):
			return fmt.Errorf("member %s has just returned or has a slow disk, and other replicas still own its keys", m.ID)
		case len(m.UnconfirmedBy) > 0:
			return fmt.Errorf("%s may still send the keys of member %s to other replicas", strings.Join(m.UnconfirmedBy, ", "), m.ID)
		}
	}
	return nil
}

// MayYieldForClock reports whether the clock of a member is so far off that it yields its keys. It
// allows for the error of ClockOffset.
func MayYieldForClock(m admin.MemberStatus) bool {
	return m.ClockOffset.Abs() > admin.MaxClockOffset-fanOutTimeout
}
