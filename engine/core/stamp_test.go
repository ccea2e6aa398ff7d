package core

import (
	"math"
	"testing"

	"chainmail/engine/protocol"
)

// TestStamp asks for the stamp of a key before and after a write. The owner answers without the
// runner, and not before its replicas have confirmed the stamp.
func TestStamp(t *testing.T) {
	s := newScene(3, func(string) *contents { return nil })
	answers, runs := map[uint64]protocol.Stamp{}, 0
	s.on = func(id string, x Effect) {
		switch x := x.(type) {
		case *protocol.Execute:
			runs++
			s.step(id, s.now, &protocol.Executed{Activation: x.Activation, Seq: x.Seq, Changes: []protocol.Change{{Name: "p"}}})
		case *Reply:
			if x.Result.Code != protocol.CodeOK {
				t.Errorf("answer %d is %+v", x.ID, x.Result)
			}
			answers[x.ID] = x.Result.Stamp
		}
	}
	s.run(100*ms, map[protocol.Time]*protocol.Placement{0: s.placement(1, 1, 1, protocol.Stable, "abc", "abc", "", map[string]int{"": 3})})
	for n, method := range []string{protocol.StampMethod, "put", protocol.StampMethod} {
		s.step("a", s.now, &Call{ID: uint64(n + 1),
			Request: protocol.Request{Key: protocol.Key{Type: "t", Name: "k"}, Method: method}, Deadline: s.now + 5000*ms})
		s.pass(100 * ms)
	}
	if len(answers) != 3 || runs != 1 || !answers[1].IsZero() || answers[2].IsZero() || answers[3] != answers[2] {
		t.Errorf("%d runs, answers %v", runs, answers)
	}
}

func TestStampString(t *testing.T) {
	for s, want := range map[protocol.Stamp]string{{}: "0.0.0@",
		{Epoch: protocol.Epoch{Version: 2, Number: 1048577, Member: "m3"}, Seq: 115}:         "2.1048577.115@m3",
		{Epoch: protocol.Epoch{Version: 7, Number: math.MaxUint64, Member: "a@b.c"}, Seq: 9}: "7.18446744073709551615.9@a@b.c"} {
		if got := s.String(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
