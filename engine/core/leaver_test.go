package core

import (
	"slices"
	"testing"

	"chainmail/engine/protocol"
)

// d has a copy. It leaves the ring in the first step of a change, and e in the second.
func TestLeaverComparesOnlyAtTheEndOfItsChange(t *testing.T) {
	for _, c := range []struct {
		name        string
		change      func(s *solo, second *protocol.Placement)
		wantCompare bool
	}{
		{"the change goes on", func(*solo, *protocol.Placement) {}, false},
		{"the change has ended", func(s *solo, v *protocol.Placement) { *v = *s.next(protocol.Stable, "abc", "abc") }, true},
		{"another change has begun", func(_ *solo, v *protocol.Placement) { v.ChangeBegan = v.Version }, true},
		{"d is short of space", func(s *solo, _ *protocol.Placement) { s.fillDisk("d") }, true},
		{"d is still on the ring, and repairs e", func(s *solo, v *protocol.Placement) {
			v.Base = s.Placement().Base
			s.markDown("e")
			v.Revision++
			v.Members[4].Marked = 1
		}, true},
	} {
		s := newSolo(t, "d")
		s.hold(stored(s.key, metaOfB(5, 1)))
		first := s.next(protocol.Switch, "abcde", "abce")
		first.Members[3].Leaving = true
		s.adopt(first)
		second := s.next(protocol.Copy, "abce", "abc")
		second.ChangeBegan = first.ChangeBegan
		c.change(s, second)
		second.Members[3].Leaving = true
		s.adopt(second)
		s.pass(protocol.Time(shortStage) + 100*ms)
		if got := len(take[*protocol.Compare](s)) > 0; got != c.wantCompare {
			t.Errorf("%s: got a comparison %t, want %t", c.name, got, c.wantCompare)
		}
	}
}

// The ring is abc. Each case also lets e depart.
func TestComparisonBeginsAgainOnlyIfItsWorkMayDiffer(t *testing.T) {
	type placement = protocol.Placement
	for _, c := range []struct {
		name, self string
		change     func(*placement)
		wantAnew   bool
	}{
		{"nothing else", "d", func(*placement) {}, false},
		{"it is on the ring", "a", func(*placement) {}, false},
		{"a standby is down", "a", func(v *placement) { v.Members[3].Down, v.Members[3].Marked = true, 9 }, false},
		{"a replica yields its keys", "a", func(v *placement) { v.Members[1].Yields = true }, false},
		{"a replica is to leave", "a", func(v *placement) { v.Members[1].Leaving = true }, false},
		{"a replica refills", "d", func(v *placement) { v.Members[0].Refilling = true }, true},
		{"a replica has another store", "d", func(v *placement) { v.Members[0].Incarnation++ }, true},
		{"it has another process", "d", func(v *placement) { v.Members[3].Start++ }, true},
		{"a replica is down", "d", func(v *placement) { v.Members[0].Down = true }, true},
		{"its own record changes", "d", func(v *placement) { v.Members[3].Leaving = true }, true},
		{"a version is skipped", "d", func(v *placement) { v.Version++ }, true},
		{"the replica count changes", "d", func(v *placement) { v.Replicas = map[string]int{"": 2} }, true},
		{"a change begins", "d", func(v *placement) { v.Stage, v.StepBegan = protocol.Copy, v.Version }, false},
		{"a weight changes", "d", func(v *placement) {
			v.Base[0].Weight++
			v.Next, v.Target = v.Base, v.Base
		}, true},
	} {
		s := stableSolo(t, c.self)
		v := s.next(protocol.Stable, "abc", "abc")
		v.Members = slices.Delete(v.Members, 4, 5)
		c.change(v)
		s.sweep.comparison.from = 7
		s.adopt(v)
		if got := s.sweep.comparison.from == 0; got != c.wantAnew {
			t.Errorf("%s: got a new comparison %t, want %t", c.name, got, c.wantAnew)
		}
	}
}

// c has left the replica set of its copy in the step before.
func TestSweepWaitsForTheEndOfAShortCopyStage(t *testing.T) {
	for _, repairs := range []bool{false, true} {
		s := newSolo(t, "c")
		s.hold(stored(s.key, metaOfB(5, 1)))
		s.adopt(s.next(protocol.Copy, "ab", "abd"))
		s.handover.resumed = repairs
		s.pass(protocol.Time(shortStage) / 2)
		early := recipients[*protocol.Compare](s)
		s.pass(protocol.Time(shortStage))
		if all := early + recipients[*protocol.Compare](s); all != "ab" || (early != "") != repairs {
			t.Errorf("a repair: %t; got Compares to %q at once, and to %q in all", repairs, early, all)
		}
	}
}

func TestOnlyAnotherOwnerRestartsTheScansForActivations(t *testing.T) {
	for id, want := range map[string]bool{"b": true, "e": false} {
		s := stableSolo(t, "a")
		s.editMembers(id, func(m *protocol.MemberInfo) { m.Yields = true })
		if got := s.sweep.background == (pass{}); got != want {
			t.Errorf("%s yields: got a new scan %t, want %t", id, got, want)
		}
	}
}

func TestLeaverComparesIfItStartsAfterItsChange(t *testing.T) {
	s := newSolo(t, "d")
	s.hold(stored(s.key, metaOfB(5, 1)))
	v := s.next(protocol.Stable, "abc", "abc")
	v.Members[3].Leaving = true
	s.adopt(v)
	s.pass(100 * ms)
	if got := recipients[*protocol.Compare](s); got != "abc" {
		t.Errorf("got Compares to %q, want abc", got)
	}
}

// The copies that d has got for the change are orphans now.
func TestAbortedJoinerBeginsANewComparison(t *testing.T) {
	s := joinerSolo(t)
	s.sweep.comparison.from = 7
	s.adopt(s.next(protocol.Stable, "abc", "abc"))
	if s.sweep.comparison.from != 0 {
		t.Error("got the old comparison, want a new one")
	}
}

// An equal sum acknowledges a range only for the comparison that has asked for it.
func TestChangedOrphanNeedsANewAcknowledgement(t *testing.T) {
	s := stableSolo(t, "d")
	answer := func(differs bool) {
		s.pass(100 * ms)
		for _, id := range s.scene.ids {
			for _, b := range takeTo[*protocol.Compare](s, id) {
				s.hear(id, &protocol.Compared{Seq: b.Seq, Differs: []bool{differs}})
			}
		}
		s.pass(100 * ms)
	}
	s.hold(stored(s.key, metaOfB(5, 1)))
	s.editMembers("d", func(m *protocol.MemberInfo) { m.Leaving = true }) // so that it keeps the copy
	answer(false)
	s.hold(stored(s.key, metaOfB(5, 2)))
	s.editMembers("d", func(m *protocol.MemberInfo) { m.Leaving = false })
	answer(true)
	if got := recipients[*protocol.Offer](s); s.meta() != metaOfB(5, 2) || got != "abc" {
		t.Errorf("got the copy %v and offers to %q, want that it stays and is offered to abc", s.meta(), got)
	}
}

func TestOnlyALeaverThatHasDrainedCausesNoRepair(t *testing.T) {
	for isDrained, want := range map[bool]string{false: "bc", true: ""} {
		s := newSolo(t, "a")
		s.adopt(s.next(protocol.Stable, "abcd", "abcd"))
		s.adopt(s.next(protocol.Stable, "abc", "abc"))
		s.hold(stored(s.key, metaOfB(5, 1)))
		s.pass(100 * ms)
		s.editMembers("d", func(m *protocol.MemberInfo) {
			*m = protocol.MemberInfo{ID: m.ID, Incarnation: m.Incarnation, Leaving: true, Down: true, Drained: isDrained, Marked: 9}
		})
		s.pass(100 * ms)
		if got := recipients[*protocol.Compare](s); got != want {
			t.Errorf("drained: %t; got Compares to %q, want %q", isDrained, got, want)
		}
	}
}
