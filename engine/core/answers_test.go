package core

import (
	"fmt"
	"strings"
	"testing"
)

// TestAnswerLost loses the answer to a call. Once this member hears that, it asks again under the
// same request id. Without an id it waits, because the owner would run the message twice.
func TestAnswerLost(t *testing.T) {
	s := newScene(2, func(string) *Saved { return nil })
	answers, runs := map[uint64]Result{}, 0
	s.on = func(id string, x Effect) {
		switch x := x.(type) {
		case *Reply:
			answers[x.ID] = x.Result
		case *Execute:
			runs++
			s.step(id, x.Now, &Executed{Activation: x.Activation, Seq: x.Seq})
		}
	}
	first := s.placement(1, 5, 0, Stable, "b", "b", "", map[string]int{"": 1})
	s.step("a", 0, &PlacementChanged{Placement: first})
	s.step("b", 0, &PlacementChanged{Placement: first})
	s.drop = func(m Message) bool { _, answer := m.Body.(*Answer); return answer }
	for id, request := range map[uint64]string{1: "r", 2: ""} {
		s.step("a", 0, &Call{ID: id, Request: Request{Key: Key{"t", "k"}, Method: "get", RequestID: request}, Deadline: 5000 * ms})
	}
	s.run(1000*ms, nil)
	s.drop = func(Message) bool { return false }
	s.run(2000*ms, nil)
	if len(answers) > 0 || runs != 2 {
		t.Fatalf("%d messages have run, and the answers arrive anyway: %v", runs, answers)
	}
	for range 2 {
		s.step("a", s.now, &AnswersLost{Member: "b"})
	}
	s.run(2500*ms, nil)
	if r, ok := answers[1]; !ok || r.Code != CodeOK || len(answers) > 1 {
		t.Errorf("the answers are %v", answers)
	}
}

// TestAnswerNotLost asks again for answers that were not lost. The second attempts are refused,
// because the mailbox is full. The callers get the answers to the first ones.
func TestAnswerNotLost(t *testing.T) {
	s := newScene(2, func(string) *Saved { return nil })
	answers := map[uint64]Result{}
	var runs []*Execute
	s.on = func(id string, x Effect) {
		switch x := x.(type) {
		case *Reply:
			answers[x.ID] = x.Result
		case *Execute:
			runs = append(runs, x)
		}
	}
	first := s.placement(1, 5, 0, Stable, "b", "b", "", map[string]int{"": 1})
	for _, id := range s.ids {
		s.cores[id].cfg.Types = map[string]TypeConfig{"t": {Mailbox: 2}}
		s.step(id, 0, &PlacementChanged{Placement: first})
	}
	for id := range uint64(3) {
		s.step("a", s.now, &Call{ID: id, Request: Request{Key: Key{"t", "k"}, Method: "get", RequestID: fmt.Sprint(id)}, Deadline: 5000 * ms})
		s.run(s.now+10*ms, nil)
	}
	s.step("a", s.now, &AnswersLost{Member: "b"})
	s.run(s.now+100*ms, nil)
	if len(answers) > 0 {
		t.Errorf("the second attempts are answered with %v", answers)
	}
	for i := 0; i < len(runs); i++ {
		s.step("b", s.now, &Executed{Activation: runs[i].Activation, Seq: runs[i].Seq})
		s.run(s.now+10*ms, nil)
	}
	if len(answers) != 3 || answers[0].Code != CodeOK || answers[1].Code != CodeOK || answers[2].Code != CodeOK {
		t.Errorf("the answers are %v", answers)
	}
}

// TestAnswersSentAhead has member b ask a key of a. The answer travels with a's request to replica
// b, unless it is so large that others would wait behind it. The text of an error counts as well.
func TestAnswersSentAhead(t *testing.T) {
	for _, x := range []struct {
		body, text int
		want       bool
	}{{aheadBytes, 0, true}, {0, aheadBytes, true}, {aheadBytes + 1, 0, false}, {0, aheadBytes + 1, false}, {aheadBytes, 1, false}} {
		s := newScene(3, func(string) *Saved { return nil })
		s.cores["a"].cfg.Durable = false // so a agrees before it asks the others
		ahead, answered := false, false
		s.on = func(id string, e Effect) {
			switch e := e.(type) {
			case *Send:
				if b, ok := e.Msg.Body.(*Confirm); ok {
					ahead = ahead || len(b.Ahead) > 0
				}
			case *Execute:
				s.step(id, e.Now, &Executed{Activation: e.Activation, Seq: e.Seq, AppCode: 7, Body: make([]byte, x.body), Text: strings.Repeat("x", x.text)})
			case *Reply:
				answered = len(e.Result.Body) == x.body && len(e.Result.Text) == x.text
			}
		}
		first := s.placement(1, 5, 0, Stable, "abc", "abc", "", map[string]int{"": 3})
		s.run(100*ms, map[Time]*Placement{0: first})
		s.step("b", s.now, &Call{ID: 1, Request: Request{Key: keyOn(t, first, "a", "b", "c"), Method: "get"}, Deadline: 5000 * ms})
		s.run(1000*ms, nil)
		if ahead != x.want || !answered {
			t.Errorf("an answer with %d bytes and a text of %d: sent ahead %t, want %t; answered %t", x.body, x.text, ahead, x.want, answered)
		}
	}
}

// TestAnswersWithheld has member b ask a key of a, while replica c decides each round. The owner sends an
// answer of its own only if b may not have got the one that went ahead.
func TestAnswersWithheld(t *testing.T) {
	s := newScene(3, func(string) *Saved { return nil })
	for _, c := range s.cores {
		c.cfg.Durable = false
	}
	var sent, replies int
	var toB []Message // rounds on their way
	s.on = func(id string, e Effect) {
		switch e := e.(type) {
		case *Send:
			if _, ok := e.Msg.Body.(*Answer); ok {
				sent++
			}
		case *Execute:
			s.step(id, e.Now, &Executed{Activation: e.Activation, Seq: e.Seq})
		case *Reply:
			if e.Result.Code == CodeOK {
				replies++
			}
		}
	}
	s.drop = func(m Message) bool {
		_, round := m.Body.(*Confirm)
		if round = round && m.To == "b"; round {
			toB = append(toB, m)
		}
		return round
	}
	first := s.placement(1, 5, 0, Stable, "abc", "abc", "", map[string]int{"": 3})
	s.run(100*ms, map[Time]*Placement{0: first})
	key, calls := keyOn(t, first, "a", "b", "c"), 0
	patience := 5000 * ms
	ask := func() {
		calls++
		s.step("b", s.now, &Call{ID: uint64(calls), Request: Request{Key: key, Method: "get"}, Deadline: s.now + patience})
		s.deliver()
	}
	arrive := func() { s.step("b", s.now, &Recv{toB[len(toB)-1]}) }
	for _, x := range []struct {
		what           string
		then           func()
		atCommit, more int // answers that the owner sends
	}{
		{"b has passed nothing on yet", arrive, 1, 0},
		{"b passes it on", arrive, 0, 0},
		{"the next caller is in a hurry", func() { arrive(); patience = resendFirst; ask(); patience = 5000 * ms }, 0, 1},
		{"the next round is slow", func() {
			arrive()
			s.dead["c"] = true
			ask()
			s.pass(2 * resendFirst)
			s.dead["c"] = false
			s.pass(2 * resendFirst)
		}, 0, 1},
		{"the round is lost", func() { s.pass(2 * resendFirst) }, 0, 1},
		{"the last round was lost", arrive, 1, 0},
		{"the next round begins", func() { ask(); arrive() }, 0, 1},
		{"b cannot pass it on", func() { s.cores["b"].cfg.Durable = true; arrive(); s.cores["b"].cfg.Durable = false }, 0, 1},
		{"b could not pass the last one on", arrive, 1, 0},
		{"the activation ends", func() { o := s.cores["a"].owner; o.end(o.slots.find(key).act, "idle"); s.step("a", s.now, &Again{}) }, 0, 1},
	} {
		sent = 0
		ask()
		atCommit := sent
		x.then()
		if s.deliver(); atCommit != x.atCommit || sent-atCommit != x.more || replies != calls {
			t.Errorf("%s: the owner sends %d answers and then %d, want %d and %d; %d of %d calls are answered", x.what, atCommit, sent-atCommit, x.atCommit, x.more, replies, calls)
		}
	}
}

// TestSinceOfRequests checks that Execute.Since is when the newest remembered request was run.
// Other writes do not change it, because the clock of the key's requests would begin again.
func TestSinceOfRequests(t *testing.T) {
	s := newScene(1, func(string) *Saved { return nil })
	s.cores["a"].cfg.Durable = false
	var since Time
	s.on = func(id string, x Effect) {
		if x, ok := x.(*Execute); ok {
			since = x.Since
			s.step(id, x.Now+10*ms, &Executed{Activation: x.Activation, Seq: x.Seq, Changes: []Change{{Name: x.Method}}})
		}
	}
	s.run(100*ms, map[Time]*Placement{0: s.placement(1, 5, 0, Stable, "a", "a", "", nil)})
	ask := func(at Time, page string) Time {
		s.step("a", at, &Call{ID: uint64(at), Request: Request{Key: Key{"t", "k"}, Method: page}, Deadline: at + 5000*ms})
		return since
	}
	began := ask(200*ms, "v")
	for _, x := range []struct {
		at   Time
		page string
		want Time
	}{{1000 * ms, "v", began}, {2000 * ms, RequestPrefix + "/1", began}, {3000 * ms, "v", 2000 * ms}, {4000 * ms, "v", 2000 * ms}} {
		if got := ask(x.at, x.page); got != x.want {
			t.Errorf("at %d ms, the state has no requests after %d ms; want %d ms", x.at/ms, got/ms, x.want/ms)
		}
	}
}
