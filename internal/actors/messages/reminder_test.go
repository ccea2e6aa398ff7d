package messages

import (
	"slices"
	"testing"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
)

type succeedingActor struct{}

func (succeedingActor) Discard() {}

func (succeedingActor) Handle(e *protocol.Execute, _ *Message) (*protocol.Executed, Verdict) {
	return answer(e, nil), Final
}

func TestCronWithoutNextTimeLeavesDeadLetter(t *testing.T) {
	r := Reminder{Planned: 1, Cron: "@daily", Zone: "Mars/Olympus", attempts: Attempts{Running: 1}}
	page := r.Change("tick")
	e := &protocol.Execute{State: protocol.NewPages([]protocol.Page{{Name: page.Name, Data: page.Data}})}
	e.Next.Epoch.Number = r.attempts.Running
	never := func(*Reminder, due.Wall) due.Wall { return 0 }
	x := RunDue(e, Env{Now: 2, Actor: succeedingActor{}, Stats: new(Stats)}, never)
	isDeadLetter := func(ch protocol.Change) bool { return ch.Name == protocol.DeadLetterPrefix+"reminder:tick" }
	if x.AppCode != 0 || !slices.ContainsFunc(x.Changes, isDeadLetter) {
		t.Errorf("got %q with the changes %v, want success and a dead letter", x.Text, x.Changes)
	}
}

// Version 0.1.0 has stored a wake-up for the time at which it would delete a dead letter.
func TestWakeUpForDeadLetterRemovesOnlyItself(t *testing.T) {
	const wakeUp = due.Wall(30 * 24 * time.Hour)
	e := &protocol.Execute{State: protocol.NewPages([]protocol.Page{
		{Name: protocol.DuePage, Data: wakeUp.Append(nil)},
		{Name: protocol.DeadLetterPrefix + "id", Data: encode(&Message{At: 1, ID: "id"})},
	})}
	e.Method = protocol.DueMethod
	x := RunDue(e, Env{Now: 2 * wakeUp}, nil)
	due.Update(e, x)
	if len(x.Changes) != 1 || x.Changes[0].Name != protocol.DuePage || !x.Changes[0].Delete {
		t.Errorf("got the changes %v, want only the removal of the wake-up", x.Changes)
	}
}
