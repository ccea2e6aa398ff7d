package messages

import (
	"slices"
	"testing"

	"chainmail/engine/core"
	"chainmail/engine/kinds"
)

type succeedingActor struct{}

func (succeedingActor) Discard() {}

func (succeedingActor) Handle(e *core.Execute, _ *Message) (*core.Executed, Verdict) {
	return answer(e, nil), Final
}

func TestCronWithoutNextTimeLeavesDeadLetter(t *testing.T) {
	r := Reminder{Planned: 1, Cron: "@daily", Zone: "Mars/Olympus", attempts: Attempts{Running: 1}}
	page := r.Change("tick")
	e := &core.Execute{State: core.NewPages([]core.Page{{Name: page.Name, Data: page.Data}})}
	e.Next.Epoch.Number = r.attempts.Running
	never := func(*Reminder, kinds.Wall) kinds.Wall { return 0 }
	x := RunDue(e, Env{Now: 2, Actor: succeedingActor{}, Stats: new(Stats)}, never)
	isDeadLetter := func(ch core.Change) bool { return ch.Name == core.DeadLetterPrefix+"reminder:tick" }
	if x.AppCode != 0 || !slices.ContainsFunc(x.Changes, isDeadLetter) {
		t.Errorf("got %q with the changes %v, want success and a dead letter", x.Text, x.Changes)
	}
}
