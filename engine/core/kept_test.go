package core

import (
	"testing"

	"chainmail/engine/protocol"
)

// TestKeptMemberGains checks a member that has left the ring and keeps keys with one replica.
// Meanwhile it may gain other keys, of a type whose replica count drops to one. The step must wait
// until the member has filled them.
func TestKeptMemberGains(t *testing.T) {
	s := newScene(3, func(string) *contents { return nil })
	reports := map[protocol.Reported]bool{}
	s.on = func(id string, x Effect) {
		if r, ok := x.(*Report); ok && id == "c" {
			reports[r.What] = true
		}
	}
	placement := func(version uint64, stage protocol.Stage) *protocol.Placement {
		v := s.placement(version, version, 6, stage, "ab", "ab", "", map[string]int{"": 2})
		if stage != protocol.Stable {
			v.NextReplicas = map[string]int{"": 1}
		}
		v.Kept = []protocol.Kept{{Member: "c", Ring: s.placement(1, 1, 0, protocol.Stable, "abc", "abc", "", nil).Base}}
		v.NextKept = v.Kept
		return v
	}
	s.run(6000*ms, map[protocol.Time]*protocol.Placement{0: placement(5, protocol.Stable),
		1000 * ms: placement(6, protocol.Copy), 3000 * ms: placement(7, protocol.Switch)})
	for _, what := range []protocol.Reported{protocol.ReportCopied, protocol.ReportFilled} {
		if !reports[what] {
			t.Errorf("c gains keys and does not report %v", what)
		}
	}
}
