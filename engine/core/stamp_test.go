package core

import (
	"math"
	"testing"
)

// TestStamp asks for the stamp of a key before and after a write. The owner answers without the
// runner, and not before its replicas have confirmed the stamp.
func TestStamp(t *testing.T) {
	s := newScene(3, func(string) *contents { return nil })
	answers, runs := map[uint64]Stamp{}, 0
	s.on = func(id string, x Effect) {
		switch x := x.(type) {
		case *Execute:
			runs++
			s.step(id, s.now, &Executed{Activation: x.Activation, Seq: x.Seq, Changes: []Change{{Name: "p"}}})
		case *Reply:
			if x.Result.Code != CodeOK {
				t.Errorf("answer %d is %+v", x.ID, x.Result)
			}
			answers[x.ID] = x.Result.Stamp
		}
	}
	s.run(100*ms, map[Time]*Placement{0: s.placement(1, 1, 1, Stable, "abc", "abc", "", map[string]int{"": 3})})
	for n, method := range []string{StampMethod, "put", StampMethod} {
		s.step("a", s.now, &Call{ID: uint64(n + 1), Request: Request{Key: Key{"t", "k"}, Method: method}, Deadline: s.now + 5000*ms})
		s.pass(100 * ms)
	}
	if len(answers) != 3 || runs != 1 || !answers[1].IsZero() || answers[2].IsZero() || answers[3] != answers[2] {
		t.Errorf("%d runs, answers %v", runs, answers)
	}
}

func TestStampString(t *testing.T) {
	for s, want := range map[Stamp]string{{}: "0.0.0@", {Epoch{2, 1048577, "m3"}, 115}: "2.1048577.115@m3",
		{Epoch{7, math.MaxUint64, "a@b.c"}, 9}: "7.18446744073709551615.9@a@b.c"} {
		if got := s.String(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
