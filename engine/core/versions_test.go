package core

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"chainmail/engine/protocol"
)

// An answer counts only under the replica sets under which it was given, and only as long as its
// sender keeps what it has answered.

// restart replaces a member's core with one that has only what it has stored.
func (s *scene) restart(id string) {
	old := s.cores[id]
	cfg := old.env.cfg
	cfg.Boot++
	s.cores[id] = newSingle(cfg, s.now, &contents{Copies: slices.Collect(maps.Values(old.storage().copies))})
}

// place gives a placement to some members.
func (s *scene) place(v *protocol.Placement, ids ...string) {
	for _, id := range ids {
		s.step(id, s.now, &PlacementChanged{Placement: v})
	}
}

// A member that gains a key acknowledges a write and restarts. It fills the key again from replicas
// that get the write only later. Its acknowledgement still counts, so it must keep the write.
func TestRestartInSwitchKeepsAcknowledgedWrite(t *testing.T) {
	s := newScene(4, func(string) *contents { return nil })
	outcome := protocol.CodeUnavailable
	s.on = func(id string, x Effect) {
		switch x := x.(type) {
		case *protocol.Execute:
			s.step(id, s.now, &protocol.Executed{Activation: x.Activation, Seq: x.Seq,
				Changes: []protocol.Change{{Name: "v", Data: []byte("x")}}})
		case *Reply:
			outcome = x.Result.Code
		}
	}
	hasRestarted := false
	isStalled := true
	s.drop = func(m protocol.Message) bool {
		switch m.Body.(type) {
		case *protocol.Accept:
			return m.To == "c" || m.To == "b" && isStalled
		case *protocol.KeyPulled:
			return m.From == "a"
		case *protocol.RangesCopied, *protocol.RangesDiffed:
			// Before its restart, d fills only the key, and so does not finish the step.
			return m.From == "a" || !hasRestarted
		}
		return false
	}
	v := s.placement(1, 7, 6, protocol.Switch, "abc", "bcd", "", map[string]int{"": 3})
	s.place(v, s.ids...)
	key := protocol.Key{Type: "t", Name: "k"}
	for i := 0; s.cores["a"].Explain(key).Owner != "a"; i++ {
		key.Name = fmt.Sprint("k", i)
	}
	s.step("a", s.now, &Call{ID: 1, Request: protocol.Request{Key: key, Method: "set"}, Deadline: 60_000 * ms})
	s.pass(1000 * ms)
	written, _ := s.cores["d"].State(key)
	if written.IsZero() || outcome == protocol.CodeOK {
		t.Fatalf("got %s at d and the outcome %s, want a write that waits for b", written, outcome)
	}

	s.restart("d")
	hasRestarted = true
	s.place(v, "d")
	s.pass(5000 * ms)
	isStalled = false
	s.pass(1000 * ms)
	if x := s.cores["d"].Explain(key); outcome != protocol.CodeOK || !x.Filled || x.Copy.Stamp != written {
		t.Errorf("got the outcome %s, and %s at d (filled: %t); want %s, which c lacks", outcome, x.Copy.Stamp, x.Filled, written)
	}
}

// Two replicas do not know yet that a change has begun. The third has given its old state to the
// joining member, and gets the tombstone later. If it then agreed to collect the tombstone, the
// other two would fill the joining member without it.
func TestTombstoneIsNotCollectedBesideAChange(t *testing.T) {
	key := protocol.Key{Type: "t", Name: "k"}
	e := protocol.Epoch{Version: 5, Number: 1, Member: "a"}
	written := protocol.Stamp{Epoch: e, Seq: 1}
	deleted := protocol.Stamp{Epoch: e, Seq: 2}
	s := newScene(4, func(string) *contents { return nil })
	r := map[string]int{"": 4}
	s.place(s.placement(1, 5, 0, protocol.Stable, "abc", "abc", "", r), s.ids...)
	commit := func(to string, stamp protocol.Stamp, pages []protocol.Page) {
		s.step(to, s.now, &Recv{protocol.Message{From: "a", To: to, FromInc: 1, Version: 5,
			Body: &protocol.Accept{Key: key, Stamp: stamp, Full: true, Pages: pages}}})
	}
	commit("a", deleted, nil)
	commit("b", written, stored(key, protocol.CopyMeta{Stamp: written}).Pages)
	commit("c", deleted, nil)
	s.place(s.placement(2, 6, 6, protocol.Copy, "abc", "abcd", "", r), "b", "d")
	s.pass(gcNonOwnerFactor * 2 * protocol.Time(purgeAfter))
	atB, _ := s.cores["b"].State(key)
	if atD, _ := s.cores["d"].State(key); atB != deleted || atD != written {
		t.Fatalf("got %s at b and %s at d, want %s and %s", atB, atD, deleted, written)
	}

	s.drop = func(m protocol.Message) bool { return m.From == "b" }
	s.place(s.placement(3, 7, 6, protocol.Switch, "abc", "abcd", "", r), s.ids...)
	s.pass(stallTimeout + 1000*ms) // no failure detector reports b
	if x := s.cores["d"].Explain(key); !x.Filled || x.Copy.Stamp != deleted {
		t.Errorf("got %s at d (filled: %t), want the tombstone %s", x.Copy.Stamp, x.Filled, deleted)
	}
}

// A replica says that it has lost its data, and then copies a key from the last one that has it.
// When that one loses its data too, the old answer must not let the key start empty.
func TestOldAnswerStartsNoKeyEmpty(t *testing.T) {
	key := protocol.Key{Type: "t", Name: "k"}
	written := protocol.Stamp{Epoch: protocol.Epoch{Version: 5, Number: 1, Member: "c"}, Seq: 1}
	s := newScene(3, func(id string) *contents {
		if id != "c" {
			return nil
		}
		return &contents{Copies: []protocol.StoredCopy{stored(key, protocol.CopyMeta{Promised: written.Epoch, Stamp: written})}}
	})
	placement := func(revision, version uint64, down string) *protocol.Placement {
		v := s.placement(revision, version, 0, protocol.Stable, "abc", "abc", down, map[string]int{"": 3})
		v.Members[0].Refilling = true
		v.Members[1].Refilling = true
		return v
	}
	s.place(placement(1, 7, "c"), s.ids...)
	s.pass(1000 * ms)
	s.drop = func(m protocol.Message) bool { return m.From == "c" && m.To == "a" }
	s.place(placement(2, 7, ""), s.ids...)
	s.pass(1000 * ms)

	s.cores["c"] = newSingle(Config{Self: "c", Incarnation: 9, Boot: 2, Durable: true}, s.now, nil)
	last := placement(3, 8, "")
	last.Members[2].Incarnation = 9
	last.Members[2].Refilling = true
	s.drop = func(m protocol.Message) bool { return m.From == "b" }
	s.place(last, s.ids...)
	s.pass(1000 * ms)
	if x := s.cores["a"].Explain(key); x.Filled {
		t.Errorf("got a counting with %s, want it to wait for b, which has %s", x.Copy.Stamp, written)
	}
	s.drop = func(protocol.Message) bool { return false }
	s.pass(10_000 * ms)
	for _, id := range s.ids {
		if x := s.cores[id].Explain(key); !x.Filled || x.Copy.Stamp != written {
			t.Errorf("got %s at %s (filled: %t), want %s", x.Copy.Stamp, id, x.Filled, written)
		}
	}
}
