package shop

// This file has the types for what only the conversion of store format 7 could get wrong.

import (
	"context"

	"chainmail/actor"
	"chainmail/workflow"
)

// Format7Types returns the types of the set of store format 7.
func Format7Types() []actor.Registered { return append(Types(), Tills, Lookalikes, Trips, Legs) }

// Till is the state of an actor whose messages wait inside their handler until the World is open.
type Till struct{ Total int }

// RefusingTill is the key of a till that refuses a message for which it had to wait.
const RefusingTill = "refusing"

// The type of tills, and its methods.
var (
	Tills   = actor.NewType("till", actor.Options[Till]{})
	GetTill = actor.Getter(Tills)
	// Add answers with the total.
	Add = actor.Handle(Tills, "add", func(ctx context.Context, t *Till, amount int) (int, error) {
		key, closed := actor.Current(ctx).Key(), worldOf(ctx).checkOpen()
		worldOf(ctx).record("add", key, "begun")
		if err := worldOf(ctx).awaitOpen(ctx); err != nil {
			return 0, err
		}
		if key == RefusingTill && closed != nil {
			return 0, closed
		}
		t.Total += amount
		return t.Total, nil
	})
	// CopyTill sends Add with the amount 7 to another till, and takes its answer as the total.
	CopyTill = actor.Handle(Tills, "copy", func(ctx context.Context, _ *Till, from string) (actor.None, error) {
		return actor.None{}, actor.Send(ctx, Add, from, 7, actor.ReplyTo(onTotal))
	})
	onTotal = actor.Handle(Tills, "on-total", func(_ context.Context, t *Till, total int) (actor.None, error) {
		t.Total = total
		return actor.None{}, nil
	})
)

// Lookalike is the state of an actor whose pages have the names of those of a run.
type Lookalike struct {
	Run struct {
		Status string
		Nonce  uint64
	}
	Origin struct{ Input string }
	Input  string
	Steps  actor.Map[string, string]
}

// The type of lookalikes, and its methods.
var (
	Lookalikes = actor.NewType("lookalike", actor.Options[Lookalike]{})
	// Imitate writes its message into the fields that a run has too.
	Imitate = actor.Handle(Lookalikes, "imitate", func(_ context.Context, l *Lookalike, text string) (actor.None, error) {
		l.Run.Status = string(workflow.Waiting)
		l.Run.Nonce = 1
		l.Origin.Input = text
		l.Input = text
		l.Steps.Set("step", text)
		return actor.None{}, nil
	})
	// Imitation returns the three copies of that message.
	Imitation = actor.Query(Lookalikes, "get", func(_ context.Context, l *Lookalike, _ actor.None) ([]string, error) {
		step, _ := l.Steps.Get("step")
		return []string{l.Origin.Input, l.Input, step}, nil
	})
)

// Legs awaits the signal Delivered, and returns the user in the metadata of its start. Unlike Parcels,
// it has no deadline, so it can be a compensation.
var Legs = workflow.New("leg", func(ctx workflow.Context, _ string) (string, error) {
	if _, err := workflow.Await(ctx, "delivery", Delivered, 0); err != nil {
		return "", err
	}
	return workflow.Step(ctx, "user", func(ctx context.Context) (string, error) { return actor.Metadata(ctx)["user"], nil })
}, workflow.Options{Signals: []workflow.AnySignal{Delivered}})

// Trips awaits the leg out-ID, and then fails. Its compensation is the leg back-ID.
var Trips = workflow.New("trip", func(ctx workflow.Context, item string) (actor.None, error) {
	id := workflow.ID(ctx)
	if _, err := workflow.Child(ctx, "out", Legs, "out-"+id, item, workflow.Undo(Legs, "back-"+id, item)); err != nil {
		return actor.None{}, err
	}
	return actor.None{}, ErrRefused
}, workflow.Options{Errors: map[uint16]error{9: ErrRefused}})
