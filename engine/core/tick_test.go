package core

import (
	"testing"

	"chainmail/engine/protocol"
)

// TestIdleTick checks that a tick without work allocates nothing. A member ticks all its cores up to a
// hundred times a second.
func TestIdleTick(t *testing.T) {
	step := idle(t)
	if n := testing.AllocsPerRun(1000, step); n > 0 {
		t.Errorf("a tick without work allocates %v objects", n)
	}
}

// BenchmarkIdleTick measures a tick of one core without work.
func BenchmarkIdleTick(b *testing.B) {
	for step := idle(b); b.Loop(); {
		step()
	}
}

// idle returns a function that ticks a core without work.
func idle(t testing.TB) func() {
	s := newScene(2, func(string) *contents { return nil })
	s.step("a", 0, &PlacementChanged{Placement: s.placement(1, 5, 0, protocol.Stable, "ab", "ab", "", map[string]int{"": 2})})
	now, tick := protocol.Time(0), &Tick{}
	return func() {
		now += 10 * ms
		if out := s.cores["a"].Step(now, tick, nil); len(out) > 0 {
			t.Fatalf("a tick without work causes %+v", out[0])
		}
	}
}
