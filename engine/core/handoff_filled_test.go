package core

import (
	"testing"

	"chainmail/engine/protocol"
)

// All replicas have lost their data, and start empty. The operator declares them lost before they have
// learned that the others are complete.
func TestEmptyRefillEndsAfterADeclaredLoss(t *testing.T) {
	s := newScene(3, func(string) *contents { return nil })
	three := map[string]int{"": 3}
	refilling := s.placement(1, 5, 0, protocol.Stable, "abc", "abc", "", three)
	declared := s.placement(2, 6, 0, protocol.Stable, "abc", "abc", "", three)
	declared.Lost = declared.Version
	for i := range s.ids {
		refilling.Members[i].Refilling = true
		declared.Members[i].Refilling = true
		declared.Members[i].GivenUp = true
	}
	s.drop = func(m protocol.Message) bool {
		if b, ok := m.Body.(*protocol.RangesDiffed); ok && m.Version == refilling.Version {
			*b = protocol.RangesDiffed{PullID: b.PullID, Code: protocol.CodeReceiving, Empty: true}
		}
		return false
	}
	reporters := map[string]bool{}
	s.on = func(id string, x Effect) {
		if r, ok := x.(*Report); ok && r.What == protocol.ReportRefilled {
			reporters[id] = true
		}
	}
	s.run(3000*ms, map[protocol.Time]*protocol.Placement{0: refilling, 1000 * ms: declared})
	if len(reporters) != len(s.ids) || !s.cores["a"].receiver.refill.startsEmpty {
		t.Errorf("got reports of %v, want those of all members after an empty start", reporters)
	}
}
