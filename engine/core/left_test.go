package core

import (
	"fmt"
	"testing"

	"chainmail/engine/protocol"
)

// TestWhatStaysIsTold has a handler that changed another actor, but not its own key. If its answer
// is held back for any reason, the caller must not be told that the message was not run.
func TestWhatStaysIsTold(t *testing.T) {
	next := protocol.Epoch{Version: 1, Number: 1 << 60, Member: "b"}
	for _, x := range []struct {
		what  string
		runs  bool                       // the handler does not end
		fence bool                       // another member takes the key while the handler runs
		drop  func(b protocol.Body) bool // messages that are lost once the handler has begun
		want  map[bool]protocol.Code     // by whether the handler has changed another actor
	}{
		{"no replica confirms", false, false, func(b protocol.Body) bool { _, ok := b.(*protocol.Confirmed); return ok },
			map[bool]protocol.Code{true: protocol.CodeUnknownOutcome, false: protocol.CodeUnavailable}},
		{"another member has the key when it ends", false, true, func(b protocol.Body) bool { _, ok := b.(*protocol.Promise); return ok },
			map[bool]protocol.Code{true: protocol.CodeUnknownOutcome, false: protocol.CodeUnavailable}},
		{"another member takes the key while it runs", true, true, func(b protocol.Body) bool { _, ok := b.(*protocol.Promise); return ok },
			map[bool]protocol.Code{true: protocol.CodeUnknownOutcome, false: protocol.CodeUnknownOutcome}},
	} {
		for left, want := range x.want {
			for _, from := range []string{"a", "c"} {
				s := newScene(3, func(string) *contents { return nil })
				s.run(100*ms, map[protocol.Time]*protocol.Placement{0: s.placement(1, 1, 0, protocol.Stable, "abc",
					"abc", "", map[string]int{"": 3})})
				key := protocol.Key{Type: "t", Name: "k"}
				for s.cores["a"].Explain(key).Owner != "a" {
					key.Name += "k"
				}
				runs := 0
				var answers []protocol.Result
				s.on = func(id string, e Effect) {
					switch e := e.(type) {
					case *protocol.Execute:
						runs++
						s.drop = func(m protocol.Message) bool { return x.drop(m.Body) && m.From != m.To }
						if x.fence {
							for _, id := range s.ids {
								s.queue = append(s.queue, protocol.Message{From: "b", To: id, FromInc: 2, Version: 1,
									Body: &protocol.Prepare{Op: 1, Key: key, Epoch: next}})
							}
						}
						if !x.runs {
							s.step(id, e.Now, &protocol.Executed{Activation: e.Activation, Seq: e.Seq, HasSideEffects: left})
						}
					case *Reply:
						answers = append(answers, e.Result)
					}
				}
				s.step(from, s.now, &Call{ID: 1, Request: protocol.Request{Key: key, Method: "pass"}, Deadline: s.now + 2000*ms})
				s.run(s.now+3000*ms, nil)
				what := fmt.Sprintf("%s, asked from %s, something stays: %t", x.what, from, left)
				if runs != 1 || len(answers) != 1 {
					t.Fatalf("%s: %d runs, answers %v", what, runs, answers)
				}
				if answers[0].Code != want {
					t.Errorf("%s: the caller is told %s: %s; want %s", what, answers[0].Code, answers[0].Text, want)
				}
			}
		}
	}
}
