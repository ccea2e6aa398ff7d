package core

import "testing"

// TestKeptMemberGains checks a member that has left the ring and keeps keys with one replica.
// Meanwhile it may gain other keys, of a type whose replica count drops to one. The step must wait
// until the member has filled them.
func TestKeptMemberGains(t *testing.T) {
	s := newScene(3, func(string) *contents { return nil })
	reports := map[Reported]bool{}
	s.on = func(id string, x Effect) {
		if r, ok := x.(*Report); ok && id == "c" {
			reports[r.What] = true
		}
	}
	placement := func(version uint64, stage Stage) *Placement {
		v := s.placement(version, version, 6, stage, "ab", "ab", "", map[string]int{"": 2})
		if stage != Stable {
			v.NextReplicas = map[string]int{"": 1}
		}
		v.Kept = []Kept{{Member: "c", Ring: s.placement(1, 1, 0, Stable, "abc", "abc", "", nil).Base}}
		v.NextKept = v.Kept
		return v
	}
	s.run(6000*ms, map[Time]*Placement{0: placement(5, Stable), 1000 * ms: placement(6, Copy), 3000 * ms: placement(7, Switch)})
	for _, what := range []Reported{ReportCopied, ReportFilled} {
		if !reports[what] {
			t.Errorf("c gains keys and does not report %v", what)
		}
	}
}
