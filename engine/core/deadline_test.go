package core

import (
	"fmt"
	"strings"
	"testing"

	"chainmail/engine/protocol"
)

// TestExpiresInMailbox checks a message that waits behind another one until its deadline. It is not
// run, and its caller is told so in time.
func TestExpiresInMailbox(t *testing.T) {
	s := newScene(2, func(string) *contents { return nil })
	answers := map[uint64]protocol.Result{}
	var ran []uint64
	s.on = func(id string, x Effect) {
		switch x := x.(type) {
		case *Reply:
			answers[x.ID] = x.Result
		case *protocol.Execute: // the first one never ends
			ran = append(ran, x.Seq)
		}
	}
	first := s.placement(1, 5, 0, protocol.Stable, "a", "a", "", map[string]int{"": 1})
	s.step("a", 0, &PlacementChanged{Placement: first})
	s.step("b", 0, &PlacementChanged{Placement: first})
	call := func(from string, id uint64, deadline protocol.Time) {
		s.step(from, 0, &Call{ID: id, Request: protocol.Request{Key: protocol.Key{Type: "t", Name: "k"},
			Method: fmt.Sprint("m", id)}, Deadline: deadline})
	}
	call("a", 1, 60000*ms)
	s.run(100*ms, nil)
	call("a", 2, 5000*ms)
	call("a", 3, 2000*ms) // expires before the previous call
	call("b", 4, 3000*ms)
	call("b", 5, 60000*ms)
	for until, want := range []int{0, 0, 1, 2, 2, 3} {
		s.run(protocol.Time(until)*1000*ms, nil)
		if len(answers) != want {
			t.Errorf("after %d s there are the answers %v", until, answers)
		}
	}
	for id, r := range answers {
		if id == 1 || id == 5 || r.Code != protocol.CodeUnavailable || !strings.Contains(r.Text, "t/k is running m1") {
			t.Errorf("message %d: %v", id, r)
		}
	}
	if len(ran) != 1 {
		t.Errorf("%d messages were run", len(ran))
	}
}

// TestExpiresParked checks the same for a message that waits for a placement.
func TestExpiresParked(t *testing.T) {
	s := newScene(2, func(string) *contents { return nil })
	var answers []protocol.Result
	ran := 0
	s.on = func(id string, x Effect) {
		switch x := x.(type) {
		case *Reply:
			answers = append(answers, x.Result)
		case *protocol.Execute:
			ran++
		}
	}
	r := map[string]int{"": 1}
	next := s.placement(2, 6, 0, protocol.Stable, "a", "a", "", r)
	s.step("a", 0, &PlacementChanged{Placement: s.placement(1, 5, 0, protocol.Stable, "a", "a", "", r)})
	s.step("b", 0, &PlacementChanged{Placement: next})
	s.step("b", 0, &Call{ID: 1, Request: protocol.Request{Key: protocol.Key{Type: "t", Name: "k"}, Method: "add"}, Deadline: 2000 * ms})
	s.run(3000*ms, nil)
	if len(answers) != 1 || answers[0].Code != protocol.CodeUnavailable ||
		!strings.Contains(answers[0].Text, "a does not have placement 6 yet") {
		t.Errorf("the caller is told %v", answers)
	}
	s.run(5000*ms, map[protocol.Time]*protocol.Placement{3000 * ms: next})
	if len(answers) != 1 || ran != 0 {
		t.Errorf("after the placement: %v, %d ran", answers, ran)
	}
}

// TestWriteSaysHowMany checks that a write that waits for its replicas reports how many it
// needs. A read behind that write has changed nothing, so its outcome is never unknown.
func TestWriteSaysHowMany(t *testing.T) {
	s := newScene(3, func(string) *contents { return nil })
	answers := map[uint64]protocol.Result{}
	s.on = func(id string, x Effect) {
		switch x := x.(type) {
		case *Reply:
			answers[x.ID] = x.Result
		case *protocol.Execute:
			done := &protocol.Executed{Activation: x.Activation, Seq: x.Seq}
			if x.Method == "write" {
				done.Changes = []protocol.Change{{Name: "p", Data: []byte{1}}}
			}
			s.step(id, x.Now, done)
		}
	}
	first := s.placement(1, 5, 0, protocol.Stable, "abc", "abc", "", map[string]int{"": 3})
	for _, id := range s.ids {
		s.step(id, 0, &PlacementChanged{Placement: first})
	}
	call := func(id uint64, method string) {
		s.step("a", 0, &Call{ID: id, Request: protocol.Request{Key: protocol.Key{Type: "t", Name: "k"}, Method: method},
			Deadline: 3000 * ms})
	}
	s.run(1000*ms, nil)
	call(1, "write")
	s.run(2000*ms, nil)
	yielding := "" // the first replica that the owner asks
	s.drop = func(m protocol.Message) bool {
		_, accept := m.Body.(*protocol.Accept)
		if accept && yielding == "" {
			yielding = m.To
		}
		return accept
	}
	call(2, "write")
	call(3, "read")
	s.run(5000*ms, nil)
	if r := answers[1]; r.Code != protocol.CodeOK {
		t.Errorf("with all replicas: %v", r)
	}
	if r := answers[2]; r.Code != protocol.CodeUnknownOutcome || !strings.Contains(r.Text, "needs 2 of [") ||
		!strings.Contains(r.Text, yielding+" (no answer)") {
		t.Errorf("with two away: %v", r)
	}
	if r := answers[3]; r.Code != protocol.CodeUnavailable {
		t.Errorf("a read behind it: %v", r)
	}
}

// TestRepeatFindsItsFirstAttempt fills a mailbox with one message, and repeats its request. The
// first attempt does not count against the second, but against other messages.
func TestRepeatFindsItsFirstAttempt(t *testing.T) {
	s := newScene(1, func(string) *contents { return nil })
	s.cores["a"].env.cfg.Types = map[string]protocol.TypeConfig{"t": {Mailbox: 1}}
	answers := map[uint64]protocol.Result{}
	s.on = func(id string, x Effect) {
		if x, ok := x.(*Reply); ok {
			answers[x.ID] = x.Result
		}
	}
	s.step("a", 0, &PlacementChanged{Placement: s.placement(1, 5, 0, protocol.Stable, "a", "a", "", map[string]int{"": 1})})
	for i, request := range []string{"running", "waits", "waits", "another"} {
		s.step("a", s.now, &Call{ID: uint64(i),
			Request: protocol.Request{Key: protocol.Key{Type: "t", Name: "k"}, Method: "m", RequestID: request}, Deadline: 5000 * ms})
		s.run(s.now+100*ms, nil)
	}
	if len(answers) != 1 || answers[3].Code != protocol.CodeOverloaded {
		t.Errorf("the answers are %v", answers)
	}
}
