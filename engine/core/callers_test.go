package core

import (
	"fmt"
	"testing"
	"time"

	"chainmail/engine/protocol"
)

// TestManyCallsOfALostMember checks that all calls that a lost member may have run are answered, a
// part of them in each step. Calls made after the loss are not answered this way.
func TestManyCallsOfALostMember(t *testing.T) {
	s := newScene(2, func(string) *contents { return nil })
	answers := map[uint64]protocol.Code{}
	s.on = func(_ string, x Effect) {
		if r, ok := x.(*Reply); ok {
			answers[r.ID] = r.Result.Code
		}
	}
	c := s.cores["a"]
	c.env.cfg.Sizes.Walk = 10
	s.step("a", 0, &PlacementChanged{Placement: s.placement(1, 5, 0, protocol.Stable, "b", "b", "", map[string]int{"": 1})})
	const many = 500
	for i := range uint64(many) {
		s.step("a", 0, &Call{ID: i + 1, Request: protocol.Request{Key: protocol.Key{Type: "t",
			Name: fmt.Sprint("k", i)}, Method: "m"}, Deadline: 5000 * ms})
	}
	s.step("a", 0, &PeerLost{Member: "b"})
	if n := len(answers); n == 0 || n > 10*callsPerWalkStep {
		t.Errorf("one step answers %d calls", n)
	}
	s.step("a", 0, &Call{ID: many + 1, Request: protocol.Request{Key: protocol.Key{Type: "t", Name: "late"},
		Method: "m"}, Deadline: 5000 * ms})
	for i := range protocol.Time(20) {
		s.step("a", i*10*ms, &Tick{})
	}
	if _, late := answers[many+1]; len(answers) != many || late {
		t.Errorf("%d of %d calls were answered; the one after the loss: %t", len(answers), many, late)
	}
	for id, code := range answers {
		if code != protocol.CodeUnknownOutcome {
			t.Errorf("call %d: %v", id, code)
		}
	}
}

// TestOldCallOfClient checks that a client's request is not taken for a new one after it has waited
// long at the member that took it. The client may have repeated it elsewhere. A caller at this
// member waits, too, so its request is new.
func TestOldCallOfClient(t *testing.T) {
	for _, fromClient := range []bool{false, true} {
		s := newScene(1, func(string) *contents { return nil })
		var tried []time.Duration
		s.on = func(id string, x Effect) {
			if e, ok := x.(*protocol.Execute); ok {
				tried = append(tried, e.Tried)
				s.step(id, s.now, &protocol.Executed{Activation: e.Activation, Seq: e.Seq})
			}
		}
		call := &Call{ID: 1, Request: protocol.Request{Key: protocol.Key{Type: "t", Name: "k"}, Method: "add", RequestID: "r"},
			Deadline: 30000 * ms}
		if fromClient {
			call.ReceivedAt = 1
		}
		s.step("a", 1, call)
		s.run(21000*ms, map[protocol.Time]*protocol.Placement{20000 * ms: s.placement(1, 1, 1, protocol.Stable, "a",
			"a", "", map[string]int{"": 1})})
		if len(tried) != 1 || (tried[0] >= 19*time.Second) != fromClient {
			t.Errorf("fromClient %t: the request runs with Tried %v", fromClient, tried)
		}
	}
}
