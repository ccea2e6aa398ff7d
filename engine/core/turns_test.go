package core

import "testing"

// A share is complete although one source has never answered. It must not keep the place of that pull:
// the member is complete only when its other shares have had their turns.
func TestCompleteShareKeepsNoPlace(t *testing.T) {
	s := newScene(5, func(string) *Saved { return nil })
	v := s.placement(1, 5, 0, Stable, "abcde", "abcde", "", map[string]int{"": 5})
	v.Members[0].Refilling = true
	s.drop = func(m Message) bool { return m.To == "e" }
	s.run(5000*ms, map[Time]*Placement{0: v})
	if a := s.cores["a"]; !a.Stats().Complete || a.total.refills.taken > 0 {
		t.Errorf("complete is %v, and %d places are taken", a.Stats().Complete, a.total.refills.taken)
	}
}
