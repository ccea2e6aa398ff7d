package messages

import (
	"maps"
	"slices"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
)

func TestHoldLeavesOnlyWorkThatCannotHaveRun(t *testing.T) {
	const now = 100
	other := protocol.Key{Type: "account", Name: "bob"}
	message := func(m Message) []byte {
		m.To = other
		return encode(&m)
	}
	queued := func(n uint64) string { return queuePage(queueOf(other), n) }
	replaced := Reminder{Planned: 50, Method: "ring"}.WithSuccessor(&Reminder{Planned: 150, Method: "ring"})
	saved := map[string][]byte{
		CursorPage(other):           encode(&cursor{From: other, Last: "old"}),
		queued(1):                   message(Message{ID: "sent", Method: "pay"}),
		queued(2):                   message(Message{ID: "pending", Method: "pay"}),
		queued(3):                   message(Message{ID: "change", Method: "@change"}),
		queued(4):                   message(Message{ID: "reply", Method: "@reply", Tag: "step"}),
		due.DelayedPrefix + "past":  message(Message{ID: "past", Method: "pay", At: now}),
		due.DelayedPrefix + "later": message(Message{ID: "later", Method: "pay", At: now + 1}),
		due.ReminderPrefix + "bell": encode(&replaced),
	}
	live := map[string][]byte{queued(2): saved[queued(2)], CursorPage(other): encode(&cursor{From: other, Last: "new"})}
	held, _ := Hold(&protocol.Execute{State: protocol.PagesFrom(live)}, saved, now, func(*Reminder, due.Wall) due.Wall { return 0 })

	const dead = protocol.DeadLetterPrefix
	want := []string{dead + "later", dead + "past", dead + "reminder:bell:32", dead + "reply", dead + "sent",
		queued(2), due.ReminderPrefix + "bell"}
	if got := slices.Sorted(maps.Keys(saved)); !slices.Equal(got, want) || held != 5 {
		t.Errorf("got %q with %d dead letters, want %q", got, held, want)
	}
	if r, _ := ParseReminder(saved[due.ReminderPrefix+"bell"]); r.Planned != 150 {
		t.Errorf("got the reminder %+v, want its successor", r)
	}
	if !IsUpkeep(CursorPage(other), live[CursorPage(other)]) {
		t.Error("the live cursor is replaced, so its message would run again")
	}
}
