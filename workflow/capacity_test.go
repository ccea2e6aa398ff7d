package workflow

import (
	"math"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"chainmail/actor"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/messages"
)

func TestSizesAreUpperBounds(t *testing.T) {
	page := func(name string, v any) int {
		data, _ := actor.CBOR.Marshal(v)
		return protocol.PageSize(name, data)
	}
	const number, when = math.MaxUint32, math.MaxInt64
	text := strings.Repeat("x", 300)
	tag := markedUndoable((&state{Run: header{Nonce: math.MaxUint64, Sequence: number}}).newTag(undoPrefix))
	check := func(what string, stored, counted int) {
		if stored > counted {
			t.Errorf("%s takes %d bytes, and %d are counted", what, stored, counted)
		}
	}
	for _, s := range []step{
		{Kind: KindStep, Attempts: number, Failures: number, Type: text, Method: text, Body: text},
		{Kind: KindChild, Type: text, Key: text, Method: text, Body: text, Checksums: text,
			HasUndo: true, SendsResult: true},
		{Kind: KindFirst, Signals: text, Case: text, SignalNumber: number},
	} {
		s.Status = Succeeded
		s.Number, s.EndNumber = number, number
		s.Started, s.Ended = when, when
		s.Result = result{Error: text, Code: math.MaxUint16}
		s.IsHidden = true
		check("an ended "+string(s.Kind), page("@hidden:steps/"+text, s), s.size(text))

		s.Status = Waiting
		s.Ended, s.Due = 0, when
		s.Tag = tag + text
		s.InputDigest = inputDigest("")
		s.HasSlot, s.IsCanceled = true, true
		reminder := (&messages.Reminder{Method: timerMethod, Body: []byte(stepReminder + text)}).Change(stepReminder + text)
		check("an open "+string(s.Kind), page("@hidden:steps/"+text, s)+protocol.PageSize(reminder.Name, reminder.Data), s.size(text))
	}
	parent := sender{text, text, tag}
	check("a parent", page("Parents/"+tagID(tag), parent), parent.size())
	check("a signal", page("@hidden:signals/"+signalKey(text, number), storedSignal{when, text}), signalSize(text, text))
	check("an answer", page("@hidden:answers/12345678", answer{when, text, number, true}), entryOverhead+len(text))
}

func TestErrorIsCutBetweenCharacters(t *testing.T) {
	if got := shortened(strings.Repeat("€", 1000)); !utf8.ValidString(got) || len(got) != maxErrorBytes/3*3 {
		t.Errorf("got %d bytes that end in %q, want whole characters", len(got), got[len(got)-4:])
	}
}

func TestMaxPauseBoundsTheFirstPause(t *testing.T) {
	if got := (Retry{MaxPause: 100 * time.Millisecond}).pause(1); got > 110*time.Millisecond {
		t.Errorf("got a pause of %s, want at most 110ms", got)
	}
}

// Other results may have filled the history when Resume reopens the step.
func TestStepWithLostResultKeepsItsRoom(t *testing.T) {
	s := step{Kind: KindStep, Status: Succeeded, Result: result{Error: "too large"}}
	lost := s.size("fetch")
	s.reopen(1)
	if open := s.size("fetch"); open > lost {
		t.Errorf("got %d bytes for the open step, want at most %d", open, lost)
	}
}
