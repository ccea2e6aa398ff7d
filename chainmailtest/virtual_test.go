package chainmailtest_test

import (
	"context"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
)

type alarm struct{ Rang time.Time }

func newAlarm() (t *actor.Type[alarm], set *actor.Method[time.Duration, actor.None], rang *actor.Method[actor.None, time.Time]) {
	t = actor.NewType("alarm", actor.Options[alarm]{})
	ring := actor.Handle(t, "ring", func(_ context.Context, a *alarm, _ actor.None) (actor.None, error) {
		a.Rang = time.Now()
		return actor.None{}, nil
	})
	set = actor.Handle(t, "set", func(ctx context.Context, a *alarm, d time.Duration) (actor.None, error) {
		return actor.None{}, actor.Remind(ctx, "alarm", time.Now().Add(d), 0, ring, actor.None{})
	})
	rang = actor.Query(t, "rang", func(_ context.Context, a *alarm, _ actor.None) (time.Time, error) { return a.Rang, nil })
	return t, set, rang
}

func TestReminderInVirtualTime(t *testing.T) {
	testenv.SkipIfRace(t)
	testenv.SkipIfShort(t)
	real := time.Now()
	defer func() { t.Log("real", time.Since(real)) }()
	testenv.VirtualTime(t, func(t *testing.T) {
		typ, set, rang := newAlarm()
		c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{typ}})
		delay := testenv.ByTier(0, 5*time.Minute, testenv.Size(5*time.Minute, time.Hour))
		ctx, due := t.Context(), time.Now().Add(delay)
		if _, err := set.Ask(ctx, c, "a", delay); err != nil {
			t.Fatal(err)
		}
		time.Sleep(delay - time.Second)
		if at, err := rang.Ask(ctx, c, "a", actor.None{}); err != nil || !at.IsZero() {
			t.Fatal(at, err)
		}
		time.Sleep(2 * time.Second)
		at, err := rang.Ask(ctx, c, "a", actor.None{})
		if d := at.Sub(due); err != nil || d < 0 || d > time.Second {
			t.Errorf("an alarm for %s rang at %s, %v", due, at, err)
		}
	})
}
