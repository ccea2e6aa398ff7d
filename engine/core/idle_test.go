package core

import (
	"testing"

	"chainmail/engine/protocol"
)

func TestCoreIsIdleOnlyWithoutWork(t *testing.T) {
	for name, work := range map[string]func(*solo){
		"an input":     func(s *solo) { s.hear("a", &protocol.Probe{Key: s.key}) },
		"a near timer": func(s *solo) { s.env.timers.set(s.env.now+IdleTickInterval, timer{kind: timerParked}) },
		"a review":     func(s *solo) { s.owner.order.cursor = new(listNode[activation]) },
		"a long scan": func(s *solo) {
			for _, c := range manyCopies(2 * maxIdleCost).Copies {
				s.storage().set(c)
			}
			clear(s.copies.lowest[:])
			s.copies.sums = newSums(s.cluster.placement, protocol.BucketBits)
			s.pass(20 * ms)
		},
	} {
		s := stableSolo(t, "b")
		s.env.timers.set(s.env.now+60*second, timer{kind: timerParked})
		s.pass(idleDelay)
		for range 1000 {
			if s.pass(20 * ms); !s.IsIdle() {
				t.Fatalf("got a Core that is not idle after %d ms without work", s.scene.now/ms)
			}
		}
		if work(s); s.IsIdle() {
			t.Errorf("got an idle Core after %s", name)
		}
	}
}
