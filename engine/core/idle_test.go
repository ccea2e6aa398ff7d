package core

import (
	"encoding/binary"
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

func TestIdleTicksAreNoSignOfOverload(t *testing.T) {
	s := stableSolo(t, "a")
	s.pass(2 * idleDelay)
	for range 50 {
		s.scene.now += IdleTickInterval
		s.step(&Tick{})
	}
	s.scene.now += IdleTickInterval - ms
	s.ask("put")
	s.pass(20 * ms)
	if limit, starts := s.owner.admission.limit.Load(), s.owner.starts; limit != 0 || starts.allowed != starts.maximum {
		t.Errorf("got a limit of %d calls and %d starts, want none and %d", limit, starts.allowed, starts.maximum)
	}
}

func TestCoreIsNotIdleBeforeAKeyIsDue(t *testing.T) {
	const due = 10*second + 230*ms
	s := stableSolo(t, "a")
	c := stored(s.key, metaOfB(5, 1))
	data := binary.BigEndian.AppendUint64(nil, uint64(due))
	c.Pages = []protocol.Page{{Name: protocol.DuePage, Stamp: c.Meta.Stamp, Sum: protocol.PageSum(protocol.DuePage, data), Data: data}}
	s.hold(c)
	for s.scene.now < due && len(take[*protocol.Prepare](s)) == 0 {
		s.scene.now += map[bool]protocol.Time{true: IdleTickInterval, false: 10 * ms}[s.IsIdle()]
		s.step(&Tick{Wall: uint64(s.scene.now)})
	}
	if s.scene.now != due {
		t.Errorf("got a tick %d ms after the key was due, want one in time", (s.scene.now-due)/ms)
	}
}
