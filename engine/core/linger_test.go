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

// A notification needs no round, so its answer must not show a stamp that may not be committed.
func TestHintNeedsOnlyTheWriteBack(t *testing.T) {
	old := writtenBy("a", 1, 1)
	s := newProbeScene(t, map[string]protocol.CopyMeta{"a": old, "b": old, "c": old})
	rounds := map[protocol.Kind]int{}
	s.drop = func(m protocol.Message) bool {
		if m.To == "b" {
			rounds[m.Body.Kind()]++
		}
		return false
	}
	s.call(t, protocol.NotifyMethod, protocol.NotifyMethod)
	accepts, confirms, stamp := rounds[protocol.KindAccept], rounds[protocol.KindConfirm], s.results[0].Stamp
	if accepts != 1 || confirms != 0 || !stamp.IsZero() {
		t.Errorf("got %d commits, %d confirmations and the stamp %s, want 1, 0 and none", accepts, confirms, stamp)
	}
}
