package core

import (
	"testing"

	"chainmail/engine/protocol"
)

// TestOwnAnswersWaitForTheDisk checks that an owner counts itself as a replica only after its own
// promise and its own copy are durable. Two of three members are up, so the owner itself is needed.
func TestOwnAnswersWaitForTheDisk(t *testing.T) {
	s := newScene(3, func(string) *contents { return nil })
	v := s.placement(1, 1, 0, protocol.Stable, "abc", "abc", "", map[string]int{"": 3})
	key, replies := keyOn(t, v, "a", "b", "c"), 0
	s.on = func(id string, x Effect) {
		switch x := x.(type) {
		case *protocol.Execute:
			s.step(id, s.now, &protocol.Executed{Activation: x.Activation, Seq: x.Seq, Changes: []protocol.Change{{Name: "p"}}})
		case *Reply:
			replies++
		}
	}
	s.run(100*ms, map[protocol.Time]*protocol.Placement{0: v})
	s.dead["c"] = true
	s.step("a", s.now, &Call{ID: 1, Request: protocol.Request{Key: key, Method: "set"}, Deadline: s.now + 5000*ms})
	var own []protocol.Message // messages of a to itself; they come back when its disk has written what is before them
	writes := 0
	for replies == 0 {
		for len(s.queue) > 0 {
			m := s.queue[0]
			s.queue = s.queue[1:]
			if m.From == "a" && m.To == "a" {
				own = append(own, m)
				continue
			}
			s.step(m.To, s.now, &Recv{m})
		}
		if len(own) == 0 {
			break
		}
		writes++
		for _, m := range own {
			s.step("a", s.now, &Recv{m})
		}
		own = nil
	}
	if replies != 1 || writes != 2 {
		t.Errorf("%d answers after %d writes to a's disk; want one answer after two, for the promise and the commit", replies, writes)
	}
}
