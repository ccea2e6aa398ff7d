package core

import (
	"fmt"
	"testing"

	"chainmail/engine/protocol"
)

// TestAnswerLost loses the answer to a call. Once this member hears that, it asks again under the
// same request ID. Without an id it waits, because the owner would run the message twice.
func TestAnswerLost(t *testing.T) {
	s := newScene(2, func(string) *contents { return nil })
	answers, runs := map[uint64]protocol.Result{}, 0
	s.on = func(id string, x Effect) {
		switch x := x.(type) {
		case *Reply:
			answers[x.ID] = x.Result
		case *protocol.Execute:
			runs++
			s.step(id, x.Now, &protocol.Executed{Activation: x.Activation, Seq: x.Seq})
		}
	}
	first := s.placement(1, 5, 0, protocol.Stable, "b", "b", "", map[string]int{"": 1})
	s.step("a", 0, &PlacementChanged{Placement: first})
	s.step("b", 0, &PlacementChanged{Placement: first})
	s.drop = func(m protocol.Message) bool { _, answer := m.Body.(*protocol.Answer); return answer }
	for id, request := range map[uint64]string{1: "r", 2: ""} {
		s.step("a", 0, &Call{ID: id, Request: protocol.Request{Key: protocol.Key{Type: "t", Name: "k"}, Method: "get",
			RequestID: request}, Deadline: 5000 * ms})
	}
	s.run(1000*ms, nil)
	s.drop = func(protocol.Message) bool { return false }
	s.run(2000*ms, nil)
	if len(answers) > 0 || runs != 2 {
		t.Fatalf("%d messages have run, and the answers arrive anyway: %v", runs, answers)
	}
	for range 2 {
		s.step("a", s.now, &AnswersLost{Member: "b"})
	}
	s.run(2500*ms, nil)
	if r, ok := answers[1]; !ok || r.Code != protocol.CodeOK || len(answers) > 1 {
		t.Errorf("the answers are %v", answers)
	}
}

// TestAnswerNotLost asks again for answers that were not lost. The second attempts are refused,
// because the mailbox is full. The callers get the answers to the first ones.
func TestAnswerNotLost(t *testing.T) {
	s := newScene(2, func(string) *contents { return nil })
	answers := map[uint64]protocol.Result{}
	var runs []*protocol.Execute
	s.on = func(id string, x Effect) {
		switch x := x.(type) {
		case *Reply:
			answers[x.ID] = x.Result
		case *protocol.Execute:
			runs = append(runs, x)
		}
	}
	first := s.placement(1, 5, 0, protocol.Stable, "b", "b", "", map[string]int{"": 1})
	for _, id := range s.ids {
		s.cores[id].env.cfg.Types = map[string]protocol.TypeConfig{"t": {Mailbox: 2}}
		s.step(id, 0, &PlacementChanged{Placement: first})
	}
	for id := range uint64(3) {
		s.step("a", s.now, &Call{ID: id,
			Request: protocol.Request{Key: protocol.Key{Type: "t", Name: "k"}, Method: "get",
				RequestID: fmt.Sprint(id)}, Deadline: 5000 * ms})
		s.run(s.now+10*ms, nil)
	}
	s.step("a", s.now, &AnswersLost{Member: "b"})
	s.run(s.now+100*ms, nil)
	if len(answers) > 0 {
		t.Errorf("the second attempts are answered with %v", answers)
	}
	for i := 0; i < len(runs); i++ {
		s.step("b", s.now, &protocol.Executed{Activation: runs[i].Activation, Seq: runs[i].Seq})
		s.run(s.now+10*ms, nil)
	}
	if len(answers) != 3 || answers[0].Code != protocol.CodeOK || answers[1].Code != protocol.CodeOK || answers[2].Code != protocol.CodeOK {
		t.Errorf("the answers are %v", answers)
	}
}

// TestSinceOfRequests checks that Execute.Since is when the newest remembered request was run.
// Other writes do not change it, because the clock of the key's requests would begin again.
func TestSinceOfRequests(t *testing.T) {
	s := newScene(1, func(string) *contents { return nil })
	s.cores["a"].env.cfg.Durable = false
	var since protocol.Time
	s.on = func(id string, x Effect) {
		if x, ok := x.(*protocol.Execute); ok {
			since = x.Since
			s.step(id, x.Now+10*ms, &protocol.Executed{Activation: x.Activation, Seq: x.Seq, Changes: []protocol.Change{{Name: x.Method}}})
		}
	}
	s.run(100*ms, map[protocol.Time]*protocol.Placement{0: s.placement(1, 5, 0, protocol.Stable, "a", "a", "", nil)})
	ask := func(at protocol.Time, page string) protocol.Time {
		s.step("a", at, &Call{ID: uint64(at), Request: protocol.Request{Key: protocol.Key{Type: "t", Name: "k"},
			Method: page}, Deadline: at + 5000*ms})
		return since
	}
	began := ask(200*ms, "v")
	for _, x := range []struct {
		at   protocol.Time
		page string
		want protocol.Time
	}{{1000 * ms, "v", began}, {2000 * ms, protocol.RequestPrefix + "/1", began}, {3000 * ms, "v", 2000 * ms},
		{4000 * ms, "v", 2000 * ms}} {
		if got := ask(x.at, x.page); got != x.want {
			t.Errorf("at %d ms, the state has no requests after %d ms; want %d ms", x.at/ms, got/ms, x.want/ms)
		}
	}
}

// TestDuplicateRedirect delivers a redirect again after the call has been sent a second time. The call
// must not be sent a third time, because the owner already has it and would run it twice.
func TestDuplicateRedirect(t *testing.T) {
	s := newScene(2, func(string) *contents { return nil })
	first := s.placement(1, 5, 0, protocol.Stable, "b", "b", "", map[string]int{"": 1})
	var redirect *Recv
	asks := 0
	s.drop = func(m protocol.Message) bool {
		if ask, ok := m.Body.(*protocol.Ask); ok {
			if asks++; redirect == nil {
				answer := &protocol.Answer{ID: ask.ID, Result: protocol.Result{Code: protocol.CodeRedirect}}
				redirect = &Recv{protocol.Message{From: "b", To: "a", FromInc: 2, Version: 5, Body: answer}}
			}
			s.step("a", s.now, redirect)
		}
		return true
	}
	s.step("a", 0, &PlacementChanged{Placement: first})
	s.step("a", 0, &Call{ID: 1, Request: protocol.Request{Key: protocol.Key{Type: "t", Name: "k"}, Method: "add"}, Deadline: 5000 * ms})
	s.run(1000*ms, nil)
	if asks != 2 {
		t.Errorf("the call was sent %d times, want 2", asks)
	}
}
