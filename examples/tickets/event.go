package main

import (
	"context"
	"fmt"

	"chainmail/actor"
	"chainmail/rpc"
)

// An Event has seats with the numbers 1 to Seats, all at one price. It never changes.
type Event struct {
	Seats int   `json:"seats"`
	Cents int64 `json:"cents"`
}

var Events = actor.NewType("event", actor.Options[Event]{Errors: codes})

// CreateEvent creates an event. It is safe to repeat.
var CreateEvent = actor.Handle(Events, "create", func(_ context.Context, e *Event, to Event) (Event, error) {
	if to.Seats < 1 || to.Cents < 1 {
		return Event{}, fmt.Errorf("%w: seats and cents must be positive", rpc.ErrRejected)
	}
	if *e != (Event{}) && *e != to {
		return Event{}, ErrExists
	}
	*e = to
	return to, nil
})

var GetEvent = actor.Getter(Events)
