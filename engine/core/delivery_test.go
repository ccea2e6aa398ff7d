package core

import (
	"testing"

	"chainmail/engine/protocol"
)

// The other replicas know that delivery is paused, and a restore may have begun. The owner does not know it
// yet. What it writes must not be acknowledged.
func TestOwnerThatDoesNotKnowThePause(t *testing.T) {
	key, counts := protocol.Key{Type: "t", Name: "k"}, map[string]int{"": 3}
	s := newScene(3, func(string) *contents { return nil })
	codes := map[uint64]protocol.Code{}
	s.on = func(id string, x Effect) {
		switch x := x.(type) {
		case *protocol.Execute:
			s.step(id, s.now, &protocol.Executed{Activation: x.Activation, Seq: x.Seq, Changes: []protocol.Change{{Name: "v"}}})
		case *Reply:
			codes[x.ID] = x.Result.Code
		}
	}
	for _, id := range s.ids {
		s.step(id, 0, &PlacementChanged{Placement: s.placement(1, 5, 0, protocol.Stable, "abc", "abc", "", counts)})
	}
	owner := s.cores["a"].Explain(key).Owner
	write := func(id uint64) {
		s.step(owner, s.now, &Call{ID: id, Request: protocol.Request{Key: key, Method: "set"}, Deadline: s.now + 500*ms})
		s.run(s.now+1000*ms, nil)
	}
	write(1)
	paused := s.placement(2, 6, 0, protocol.Stable, "abc", "abc", "", counts)
	paused.Delivery.Paused = true
	for _, id := range s.ids {
		if id != owner {
			s.step(id, s.now, &PlacementChanged{Placement: paused})
		}
	}
	write(2)
	if len(codes) != 2 || codes[1] != protocol.CodeOK || codes[2] != protocol.CodeUnknownOutcome {
		t.Errorf("the writes before and after the pause have ended with %v", codes)
	}
}
