package actor_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
)

// rearmer is a type whose OnActivate sets a reminder. Its keys are deactivated between two attempts.
type rearmer struct {
	typ      *actor.Type[ticked]
	tick     *actor.Method[int, actor.None]
	touch    *actor.Method[actor.None, int]
	attempts journal
}

type ticked struct {
	Created     time.Time
	Activations int
	Ticks       int
}

type setReminder func(ctx context.Context, s *ticked, tick *actor.Method[int, actor.None]) error

// newRearmer returns a rearmer whose ticks succeed only at every nth attempt.
func newRearmer(n int, set setReminder) *rearmer {
	r := new(rearmer)
	r.typ = actor.NewType("rearmer", actor.Options[ticked]{Idle: 200 * time.Millisecond,
		OnActivate: func(ctx context.Context, s *ticked) error {
			if s.Activations++; s.Activations == 1 {
				s.Created = actor.Now(ctx).UTC()
			}
			return set(ctx, s, r.tick)
		}})
	r.tick = actor.Handle(r.typ, "tick", func(_ context.Context, s *ticked, message int) (actor.None, error) {
		if r.attempts.note("%d", message); r.attempts.len()%n != 0 {
			return actor.None{}, errors.New("connection refused")
		}
		s.Ticks++
		return actor.None{}, nil
	})
	r.touch = actor.Handle(r.typ, "touch", func(_ context.Context, s *ticked, _ actor.None) (int, error) { return s.Ticks, nil })
	return r
}

func TestRetryOfReminderSurvivesOnActivate(t *testing.T) {
	const every = 10 * time.Second
	type tick = *actor.Method[int, actor.None]
	periodic := func(ctx context.Context, _ *ticked, m tick) error {
		return actor.Remind(ctx, "r", actor.Now(ctx).Add(every), every, m, 0)
	}
	for name, x := range map[string]struct {
		set                       setReminder
		attempts                  int
		wantTicks, wantDeadLetter int
	}{
		"periodic":    {periodic, 2, 2, 0},
		"always fail": {periodic, 100, 0, 1},
		"stopped first": {func(ctx context.Context, s *ticked, m tick) error {
			actor.StopReminder(ctx, "r")
			return periodic(ctx, s, m)
		}, 2, 2, 0},
		"once in each activation": {func(ctx context.Context, _ *ticked, m tick) error {
			return actor.Remind(ctx, "r", actor.Now(ctx).Add(every), 0, m, 0)
		}, 2, 2, 0},
		"anchored in the past": {func(ctx context.Context, s *ticked, m tick) error {
			return actor.Remind(ctx, "r", s.Created.Add(2*every), every, m, 0)
		}, 3, 1, 0},
		"cron with another message": {func(ctx context.Context, s *ticked, m tick) error {
			return actor.Cron(ctx, "r", "10,20 * * * * *", "", m, s.Activations)
		}, 3, 2, 0},
		"replaced only during the first attempt": {func(ctx context.Context, s *ticked, m tick) error {
			if s.Activations > 2 {
				return nil
			}
			return actor.Remind(ctx, "r", actor.Now(ctx).Add(every), 0, m, s.Activations)
		}, 3, 2, 0},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRearmer(x.attempts, x.set)
			bubble(t, 1, []actor.Registered{r.typ}, func(t *testing.T, c *chainmailtest.Cluster) {
				now := time.Now()
				c.Skip(now.Truncate(time.Minute).Add(time.Minute).Sub(now))
				must(r.touch.Ask(t.Context(), c, "k", actor.None{}))
				time.Sleep(3*every - time.Second) // in virtual time
				got := fmt.Sprint(must(r.touch.Ask(t.Context(), c, "k", actor.None{})), len(deadLetterIDs(t, c)))
				if want := fmt.Sprint(x.wantTicks, x.wantDeadLetter); got != want {
					t.Errorf("got %s ticks and dead letters after the attempts %s, want %s", got, r.attempts.take(), want)
				}
			})
		})
	}
}

func TestCallBetweenAttemptsKeepsRetryOfReminder(t *testing.T) {
	r := newRearmer(3, func(ctx context.Context, s *ticked, m *actor.Method[int, actor.None]) error {
		return actor.Remind(ctx, "r", actor.Now(ctx).Add(5*time.Second), time.Hour, m, s.Activations)
	})
	bubble(t, 1, []actor.Registered{r.typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		must(r.touch.Ask(t.Context(), c, "k", actor.None{}))
		time.Sleep(5 * time.Second) // in virtual time
		for range 10 {
			time.Sleep(700 * time.Millisecond)
			must(r.touch.Ask(t.Context(), c, "k", actor.None{}))
		}
		r.attempts.want(t, "the messages of the attempts", "1", "1", "1")
	})
}

func TestActivationsDoNotPostponePeriodicReminder(t *testing.T) {
	const every = 10 * time.Second
	r := newRearmer(1, func(ctx context.Context, _ *ticked, m *actor.Method[int, actor.None]) error {
		return actor.Remind(ctx, "r", actor.Now(ctx).Add(every), every, m, 0)
	})
	bubble(t, 1, []actor.Registered{r.typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		for range 8 {
			must(r.touch.Ask(t.Context(), c, "k", actor.None{}))
			time.Sleep(3 * time.Second) // in virtual time
		}
		r.attempts.want(t, "the ticks in 24 s", "0", "0")
	})
}
