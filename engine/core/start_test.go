package core

import (
	"fmt"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

// TestOnlyTheListedStartAnswers checks a member that may have been given an older state of its
// store. Its promises and acknowledgements would then not count. Only the log can tell, so the
// member must answer nobody until the log lists exactly this start.
func TestOnlyTheListedStartAnswers(t *testing.T) {
	for listed, want := range map[uint64]bool{0: false, 6: false, 7: true, 8: false} {
		s := newScene(2, func(string) *contents { return nil })
		v := s.placement(1, 5, 0, protocol.Stable, "ab", "ab", "", map[string]int{"": 2})
		v.Members[1].Start = listed
		s.cores["b"].env.cfg.Start = 7
		s.step("b", 0, &PlacementChanged{Placement: v})
		s.queue = nil
		s.step("b", 0, &Recv{protocol.Message{From: "a", To: "b", FromInc: 1, Version: 5,
			Body: &protocol.Prepare{Op: 1, Key: protocol.Key{Type: "x", Name: "k"},
				Epoch: protocol.Epoch{Version: 5, Number: 1, Member: "a"}}}})
		if got := len(s.queue) > 0; got != want {
			t.Errorf("start 7 answers a Prepare: %t, with %d listed", got, listed)
		}
		owner := protocol.Key{Type: "x"} // a key that b owns
		for i := 0; s.cores["b"].Explain(owner).Owner != "b"; i++ {
			owner.Name = fmt.Sprint(i)
		}
		s.queue = nil
		s.step("b", 0, &Recv{protocol.Message{From: "a", To: "b", FromInc: 1, Version: 5,
			Body: &protocol.Ask{ID: 1, Request: protocol.Request{Key: owner, Method: "m"}, Deadline: 1000 * ms}}})
		_, redirects := s.queue[0].Body.(*protocol.Answer)
		if redirects == want || len(s.cores["b"].owner.acts) > 0 != want {
			t.Errorf("start 7 runs what it is asked: %t, with %d listed", !redirects, listed)
		}
	}
}

// TestFloorOutlivesRestart restarts a member with the data that was saved after its floor was
// raised. Every key must be promised at least to that floor.
func TestFloorOutlivesRestart(t *testing.T) {
	floor := protocol.Epoch{Version: 7}
	c := newSingle(Config{Durable: true}, 0, nil)
	c.copies.raiseFloor(floor)
	saved := &contents{Placement: &protocol.Placement{
		Revision: 1, Version: 9, Base: []ring.Member{{ID: "a", Weight: 1}}, Next: []ring.Member{{ID: "a", Weight: 1}},
		Target:  []ring.Member{{ID: "a", Weight: 1}},
		Members: []protocol.MemberInfo{{ID: "a", Incarnation: 1}}, Ring: ring.Params{Hash: ring.HashV1, VNodes: 1},
		Replicas: map[string]int{"": 1},
	}}
	for _, e := range c.env.out {
		for _, p := range e.(*Persist).Puts {
			saved.Copies = append(saved.Copies, protocol.StoredCopy{Key: p.Key, Meta: p.Meta})
		}
	}
	again := newSingle(Config{Self: "a", Incarnation: 1, Boot: 2, Durable: true}, 0, saved)
	if got := again.Explain(protocol.Key{Type: "list", Name: "k"}).Copy.Promised; got != floor {
		t.Errorf("a key without a copy is promised to %v, want %v", got, floor)
	}
}

// TestOtherIncarnations sends a member requests of an incarnation of another member that the
// placement does not list. The member must answer only the listed one.
func TestOtherIncarnations(t *testing.T) {
	for inc, want := range map[uint64]bool{1: true, 9: false} {
		s := newScene(2, func(string) *contents { return nil })
		s.step("b", 0, &PlacementChanged{Placement: s.placement(1, 5, 0, protocol.Stable, "ab", "ab", "", map[string]int{"": 2})})
		s.queue = nil
		s.step("b", 0, &Recv{protocol.Message{From: "a", To: "b", FromInc: inc, Version: 5,
			Body: &protocol.Prepare{Op: 1, Key: protocol.Key{Type: "x", Name: "k"},
				Epoch: protocol.Epoch{Version: 5, Number: 1, Member: "a"}}}})
		if got := len(s.queue) > 0; got != want {
			t.Errorf("incarnation %d of a gets an answer: %t; 1 is listed", inc, got)
		}
	}
}

// TestRunsAreApart checks that no two runs of a member have the same number or the same epochs,
// even if both have seen the same epoch of another member.
func TestRunsAreApart(t *testing.T) {
	runs, ops, epochs := map[uint64]Config{}, map[uint64]Config{}, map[uint64]Config{}
	for _, c := range []Config{
		{Incarnation: 1, Start: 1, Boot: 1}, {Incarnation: 1, Start: 2, Boot: 2}, {Incarnation: 2, Start: 3, Boot: 1},
	} {
		if o, used := runs[processID(c)]; used {
			t.Errorf("runs %+v and %+v have the same number", o, c)
		}
		runs[processID(c)] = c
		op := firstOp(processID(c))
		if o, used := ops[op]; used {
			t.Errorf("runs %+v and %+v both begin with operation %d", o, c, op)
		}
		ops[op] = c
		if c.Incarnation != 1 {
			continue // it has forgotten what the earlier one has promised, and begins with other versions
		}
		e := env{cfg: c, number: protocol.EpochNumber(77, 5)}
		for range 10 {
			n := e.nextNumber()
			if o, used := epochs[n]; used {
				t.Errorf("runs %+v and %+v both use epoch number %d", o, c, n)
			}
			epochs[n] = c
		}
	}
}
