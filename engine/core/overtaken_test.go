package core

import (
	"testing"

	"chainmail/engine/protocol"
)

// TestOvertakenHandlerIsTold has another member take a key while its handler still runs here. The
// first message of the new owner must end the activation, whatever its kind, because the new
// owner's Prepare may have been lost with a connection.
func TestOvertakenHandlerIsTold(t *testing.T) {
	next := protocol.Epoch{Version: 1, Number: 1 << 60, Member: "b"}
	for what, body := range map[string]func(protocol.Key) protocol.Body{
		"a prepare":      func(k protocol.Key) protocol.Body { return &protocol.Prepare{Op: 1, Key: k, Epoch: next} },
		"a confirmation": func(k protocol.Key) protocol.Body { return &protocol.Confirm{Op: 1, Key: k, Epoch: next} },
		"a commit": func(k protocol.Key) protocol.Body {
			return &protocol.Accept{Op: 1, Key: k, Stamp: protocol.Stamp{Epoch: next, Seq: 1}, Full: true}
		},
	} {
		s := newScene(3, func(string) *contents { return nil })
		s.run(100*ms, map[protocol.Time]*protocol.Placement{0: s.placement(1, 1, 0, protocol.Stable, "abc", "abc", "",
			map[string]int{"": 3})})
		key := protocol.Key{Type: "t", Name: "k"}
		for s.cores["a"].Explain(key).Owner != "a" {
			key.Name += "k"
		}
		runs, ended := false, ""
		s.on = func(id string, x Effect) {
			switch x := x.(type) {
			case *protocol.Execute:
				runs = id == "a" // the handler does not end
			case *protocol.Ended:
				ended = x.Reason
			}
		}
		s.step("a", s.now, &Call{ID: 1, Request: protocol.Request{Key: key, Method: "wait"}, Deadline: s.now + 5000*ms})
		s.run(s.now+40*ms, nil)
		if !runs || ended != "" {
			t.Fatalf("the handler runs: %t; its activation has ended: %q", runs, ended)
		}
		s.step("a", s.now, &Recv{protocol.Message{From: "b", To: "a", FromInc: 2, Version: 1, Body: body(key)}})
		if ended != "fenced" {
			t.Errorf("after %s of the next owner the activation has ended: %q", what, ended)
		}
	}
}
