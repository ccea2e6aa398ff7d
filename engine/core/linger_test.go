package core

import (
	"testing"

	"chainmail/engine/protocol"
)

func TestLingeringWriteSharesRoundOrTimesOut(t *testing.T) {
	for _, methods := range [][]string{{"linger"}, {"linger", "put"}, {"linger", "get", "put"}} {
		s := newProbeScene(t, nil)
		s.outcome = func(e *protocol.Execute, x *protocol.Executed) {
			if e.Method != "get" {
				x.Changes = []protocol.Change{{Name: e.Method}}
			}
			x.Lingers = e.Method == "linger"
		}
		s.call(t, methods...)
		if want := 2 * 3; s.writes != want {
			t.Errorf("%v: got %d writes, want %d: a promise and a commit on each replica", methods, s.writes, want)
		}
		if hasWaited := s.answeredAt > callTime; hasWaited != (len(methods) == 1) {
			t.Errorf("%v: got the answer after %d ms, want a delay only without a second write", methods, (s.answeredAt-callTime)/ms)
		}
	}
}
