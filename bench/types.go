package main

import (
	"context"
	"time"

	"chainmail/actor"
)

// types are the actor types of all members.
var types = []actor.Registered{sums, alarms, relays, threeSteps, naps, events, totals, tagged, histories}

// sum is the smallest useful actor.
type sum struct{ N int64 }

var sums = actor.NewType("sum", actor.Options[sum]{})

// alarm is an actor with one reminder. Its times are Unix nanoseconds.
type alarm struct{ Due, Fired int64 }

var (
	alarms   = actor.NewType("alarm", actor.Options[alarm]{Idle: time.Second})
	setAlarm = actor.Handle(alarms, "set", func(ctx context.Context, a *alarm, delay time.Duration) (actor.None, error) {
		due := time.Now().Add(delay)
		a.Due = due.UnixNano()
		return actor.None{}, actor.Remind(ctx, "alarm", due, 0, fireAlarm, actor.None{})
	})
	fireAlarm = actor.Handle(alarms, "fire", func(_ context.Context, a *alarm, _ actor.None) (actor.None, error) {
		a.Fired = time.Now().UnixNano()
		return actor.None{}, nil
	})
)
