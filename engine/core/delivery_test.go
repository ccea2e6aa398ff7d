package core

import "testing"

// The other replicas know that delivery is paused, and a restore may have begun. The owner does not know it
// yet. What it writes must not be acknowledged.
func TestOwnerThatDoesNotKnowThePause(t *testing.T) {
	key, counts := Key{"t", "k"}, map[string]int{"": 3}
	s := newScene(3, func(string) *contents { return nil })
	codes := map[uint64]Code{}
	s.on = func(id string, x Effect) {
		switch x := x.(type) {
		case *Execute:
			s.step(id, s.now, &Executed{Activation: x.Activation, Seq: x.Seq, Changes: []Change{{Name: "v"}}})
		case *Reply:
			codes[x.ID] = x.Result.Code
		}
	}
	for _, id := range s.ids {
		s.step(id, 0, &PlacementChanged{Placement: s.placement(1, 5, 0, Stable, "abc", "abc", "", counts)})
	}
	owner := s.cores["a"].Explain(key).Owner
	write := func(id uint64) {
		s.step(owner, s.now, &Call{ID: id, Request: Request{Key: key, Method: "set"}, Deadline: s.now + 500*ms})
		s.run(s.now+1000*ms, nil)
	}
	write(1)
	paused := s.placement(2, 6, 0, Stable, "abc", "abc", "", counts)
	paused.Delivery.Paused = true
	for _, id := range s.ids {
		if id != owner {
			s.step(id, s.now, &PlacementChanged{Placement: paused})
		}
	}
	s.drop = func(m Message) bool { return m.Body.Kind() == KindNewPlacement }
	write(2)
	if len(codes) != 2 || codes[1] != CodeOK || codes[2] != CodeUnknownOutcome {
		t.Errorf("the writes before and after the pause have ended with %v", codes)
	}
}
