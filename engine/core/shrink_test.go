package core

import (
	"testing"

	"chainmail/engine/protocol"
)

// TestShrinkWithoutTheDead removes a member that is down from a replica set of three. The two
// others must report that they are filled.
func TestShrinkWithoutTheDead(t *testing.T) {
	s := newScene(3, func(string) *contents { return nil })
	s.dead["c"] = true
	reports := map[string]bool{}
	s.on = func(id string, x Effect) {
		if r, ok := x.(*Report); ok && r.What == protocol.ReportFilled {
			reports[id] = true
		}
	}
	r := map[string]int{"": 3}
	s.run(20000*ms, map[protocol.Time]*protocol.Placement{
		0:         s.placement(1, 5, 6, protocol.Stable, "abc", "abc", "c", r),
		1000 * ms: s.placement(2, 6, 6, protocol.Copy, "abc", "ab", "c", r),
		3000 * ms: s.placement(3, 7, 6, protocol.Switch, "abc", "ab", "c", r),
	})
	for _, id := range []string{"a", "b"} {
		if !reports[id] {
			step, _ := s.cores[id].Progress()
			t.Errorf("%s does not report filled: %+v", id, step)
		}
	}
}
