package report

import (
	"fmt"
	"slices"
	"strings"
)

// CheckOwnership returns nil if ownership has settled: the members that are up send each key to the
// same owner, and none of them is about to take keys back or to give them away. Otherwise the error
// names a member to wait for. members is a result of [Reporter.Members].
//
// Members that are down or do not answer are ignored. So are a running change and a refill, which
// move keys when the Raft log says so.
func CheckOwnership(members []MemberStatus) error {
	up := slices.DeleteFunc(slices.Clone(members), func(m MemberStatus) bool { return m.Down || !m.Reachable })
	var newest uint64
	for _, m := range up {
		newest = max(newest, m.Revision)
	}
	for _, m := range up {
		// The Raft log of a member lags for as long as its link to the leader is broken.
		cutOff := slices.ContainsFunc(up, func(o MemberStatus) bool {
			return o.Leader && slices.Contains(m.BrokenLinks, [2]string{min(m.ID, o.ID), max(m.ID, o.ID)})
		})
		switch {
		case m.Revision < newest && !cutOff:
			return fmt.Errorf("member %s has revision %d of the placement, want %d", m.ID, m.Revision, newest)
		case len(m.UnconfirmedBy) > 0 && !m.Refilling:
			return fmt.Errorf("member %s waits for %s to confirm that it owns its keys", m.ID, strings.Join(m.UnconfirmedBy, ", "))
		}
	}
	return nil
}
