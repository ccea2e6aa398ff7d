package actor_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/cron"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/internal/machine"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// alarm is a reminder that makes a mailer take a text.
type alarm struct {
	Name, Text   string
	After, Every time.Duration
}

// handleAlarms defines a method that sets reminders, and makes its key expire after an hour.
func handleAlarms(m *mailer) *actor.Method[[]alarm, actor.None] {
	return actor.Handle(m.typ, "set", func(ctx context.Context, s *inboxState, all []alarm) (actor.None, error) {
		var err error
		s.Texts = []string{"set"}
		actor.ExpireAt(ctx, actor.Now(ctx).Add(time.Hour))
		for _, a := range all {
			err = errors.Join(err, actor.Remind(ctx, a.Name, actor.Now(ctx).Add(a.After), a.Every, m.take, a.Text))
		}
		return actor.None{}, err
	})
}

func deadLetterIDs(t *testing.T, c *chainmailtest.Cluster) (ids []string) {
	for _, m := range messagesOf(t, c, true) {
		ids = append(ids, m.ID)
	}
	return ids
}

// jumpingClock is a time of day that a test moves without stopping at what is due, as after an
// outage.
type jumpingClock struct{ offset atomic.Int64 }

func (c *jumpingClock) Now() time.Time  { return time.Now() }
func (c *jumpingClock) Wall() time.Time { return time.Now().Add(time.Duration(c.offset.Load())) }

// Whatever reaches an expired key first, its earlier reminders run or become dead letters, and
// nobody else sees its state. A later reminder becomes a dead letter, unless it repeats.
func TestExpiryWaitsForEarlierReminders(t *testing.T) {
	m := newMailer()
	set := handleAlarms(m)
	testenv.VirtualTime(t, func(t *testing.T) {
		clock := new(jumpingClock)
		c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{m.typ},
			Config: func(_ int, c *chainmail.Config) { machine.Of(c).Clock = clock }})
		for name, find := range map[string]func() []string{
			"a call":  func() []string { return must(m.look.Ask(t.Context(), c, "k", actor.None{})) },
			"a list":  func() []string { return listed(t, c.Any(), "mailer") },
			"nothing": func() []string { time.Sleep(3 * time.Second); return nil },
		} {
			must(set.Ask(t.Context(), c, "k", []alarm{
				{Name: "once", Text: "once", After: time.Minute},
				{Name: "repeated", Text: "repeated", After: 2 * time.Minute, Every: time.Minute},
				{Name: "busy", Text: "busy", After: 3 * time.Minute},
				{Name: "last", Text: "last", After: time.Hour},
				{Name: "too late", Text: "too late", After: time.Hour + time.Second},
			}))
			clock.offset.Add(int64(2 * time.Hour))
			if got := find(); len(got) > 0 {
				t.Errorf("%s has found %q, want nothing", name, got)
			}
			m.attempts.want(t, "after "+name, "once", "repeated", "busy", "busy", "busy", "last")
			if got := deadLetterIDs(t, c); !slices.Equal(got, []string{"reminder:busy", "reminder:too late"}) {
				t.Errorf("after %s: got the dead letters %q, want those of the busy and the late reminder", name, got)
			}
			for _, id := range deadLetterIDs(t, c) {
				must(0, c.Any().Admin().Messages().Discard(t.Context(), admin.Address{Type: "mailer", Key: "k"}, id))
			}
		}
	})
}

func TestRemindersWithOneNameKeepTheirDeadLetters(t *testing.T) {
	m := newMailer()
	set := handleAlarms(m)
	bubble(t, 1, []actor.Registered{m.typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		for _, text := range []string{"declined", "plain", "declined", "plain"} {
			must(set.Ask(t.Context(), c, "k", []alarm{{Name: "r", Text: text}}))
			c.Skip(time.Minute)
		}
		if got := deadLetterIDs(t, c); len(got) != 4 {
			t.Errorf("got the dead letters %q, want one for each of the four reminders", got)
		}
	})
}

func TestRemindFailsAfterDelete(t *testing.T) {
	m := newMailer()
	reset := actor.Handle(m.typ, "reset", func(ctx context.Context, _ *inboxState, text string) (actor.None, error) {
		actor.Current(ctx).Delete()
		return actor.None{}, actor.Remind(ctx, "r", actor.Now(ctx), 0, m.take, text)
	})
	bubble(t, 1, []actor.Registered{m.typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		if _, err := reset.Ask(t.Context(), c, "k", "lost"); !errors.Is(err, rpc.ErrFailed) {
			t.Errorf("got %v, want ErrFailed", err)
		}
	})
}

// newTicker returns a type with an hourly schedule, which each activation sets again.
func newTicker[Message any](ticks *journal) (actor.Registered, *actor.Method[Message, actor.None]) {
	var tick *actor.Method[Message, actor.None]
	typ := actor.NewType("ticker", actor.Options[steps]{OnActivate: func(ctx context.Context, _ *steps) error {
		return actor.Cron(ctx, "tick", "@hourly", "UTC", tick, *new(Message))
	}})
	tick = actor.Handle(typ, "tick", func(context.Context, *steps, Message) (actor.None, error) {
		ticks.note("tick")
		if ticks.len() == 2 {
			return actor.None{}, rpc.ErrUnavailable
		}
		return actor.None{}, nil
	})
	return typ, tick
}

func TestCronKeepsDueTickAfterFieldWasAdded(t *testing.T) {
	var ticks journal
	typ, tick := newTicker[struct{ A int }](&ticks)
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 1, Durable: true,
			Config: func(_ int, c *chainmail.Config) { c.Types = []actor.Registered{typ} }})
		must(tick.Ask(t.Context(), c, "k", struct{ A int }{}))
		c.Stop(0)
		typ, _ = newTicker[struct{ A, B int }](&ticks)
		time.Sleep(time.Hour)
		c.Restart(0)
		c.Settle()
		c.Skip(time.Minute)
		ticks.want(t, "the call, a failed attempt and its retry", "tick", "tick", "tick")
	})
}

func TestDiscardedDelayedMessageGoesToOnFailure(t *testing.T) {
	m := newMailer()
	bubble(t, 1, []actor.Registered{m.typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		must(m.post.Ask(t.Context(), c, "a", letter{To: "b", Texts: []string{"x"}, Delay: time.Hour, OnFailure: true}))
		from, to := admin.Address{Type: "mailer", Key: "a"}, admin.Address{Type: "mailer", Key: "b"}
		must(0, c.Any().Admin().Messages().DiscardQueue(t.Context(), from, to))
		c.Skip(2 * time.Hour)
		m.attempts.want(t, "the receiver")
		if got := must(m.look.Ask(t.Context(), c, "a", actor.None{})); len(got) != 1 {
			t.Errorf("the sender got %q, want one failure", got)
		}
	})
}

func TestDeadLettersStay(t *testing.T) {
	m := newMailer()
	bubble(t, 1, []actor.Registered{m.typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		must(m.post.Ask(t.Context(), c, "deleted", letter{To: "b", Texts: []string{"declined"}, ThenDelete: true}))
		must(m.post.Ask(t.Context(), c, "kept", letter{To: "b", Texts: []string{"declined"}}))
		must(m.post.Ask(t.Context(), c, "kept", letter{To: "b", Texts: []string{"wakes it"}, Delay: 365 * 24 * time.Hour}))
		c.Skip(400 * 24 * time.Hour)
		if got := deadLetterIDs(t, c); len(got) != 2 {
			t.Errorf("got the dead letters %q, want two", got)
		}
		if got := fmt.Sprint(listed(t, c.Any(), "mailer")); got != "[b kept]" {
			t.Errorf("got the keys %s, want [b kept]", got)
		}
	})
}

func TestFailedTicksShareDeadLetterOnlyWithEqualMessage(t *testing.T) {
	m := newMailer()
	set := handleAlarms(m)
	bubble(t, 1, []actor.Registered{m.typ, cron.Type}, func(t *testing.T, c *chainmailtest.Cluster) {
		for _, text := range []string{"declined", "plain"} {
			must(set.Ask(t.Context(), c, "k", []alarm{{Name: "r", Text: text, Every: time.Minute}}))
			must(0, cron.Schedule(t.Context(), c, "job", "* * * * *", "", m.take, "other", text))
			c.Skip(3*time.Minute + 15*time.Second)
		}
		if got := deadLetterIDs(t, c); len(got) != 4 {
			t.Errorf("got the dead letters %q, want one for each message of the reminder and of the job", got)
		}
	})
}

// The clock passes the tick while the handler that changes the schedule runs, so the tick is overdue.
func TestChangedCronKeepsOverdueTick(t *testing.T) {
	const atOne, alsoAtNoon, atNoon, stop = "0 1 * * *", "0 1,12 * * *", "0 12 * * *", ""
	var ticks journal
	clock := new(jumpingClock)
	typ := actor.NewType("schedule", actor.Options[struct{}]{})
	var tick *actor.Method[string, actor.None]
	tick = actor.Handle(typ, "tick", func(ctx context.Context, _ *struct{}, text string) (actor.None, error) {
		ticks.note("%s", text)
		if text == "sets itself" {
			return actor.None{}, actor.Cron(ctx, "tick", alsoAtNoon, "", tick, "again")
		}
		return actor.None{}, nil
	})
	type change struct {
		Jump        time.Duration
		Expressions []string
		Text        string
	}
	set := actor.Handle(typ, "set", func(ctx context.Context, _ *struct{}, x change) (_ actor.None, err error) {
		clock.offset.Add(int64(x.Jump))
		for _, expression := range x.Expressions {
			if expression == stop {
				actor.StopReminder(ctx, "tick")
			} else {
				err = errors.Join(err, actor.Cron(ctx, "tick", expression, "", tick, x.Text))
			}
		}
		return actor.None{}, err
	})
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 1, Types: []actor.Registered{typ},
			Config: func(_ int, c *chainmail.Config) { machine.Of(c).Clock = clock }})
		for _, x := range []struct {
			text        string
			expressions []string
			want        []string
		}{
			{"first", []string{alsoAtNoon}, []string{"first"}},
			{"other message", []string{atOne}, []string{"other message"}},
			{"set twice", []string{alsoAtNoon, alsoAtNoon}, []string{"set twice"}},
			{"sets itself", []string{atOne}, []string{"sets itself"}},
			{"not due", []string{atNoon}, nil},
			{"stopped", []string{stop, atOne}, nil},
		} {
			now := clock.Wall()
			toMidnight := now.Truncate(24 * time.Hour).Add(24 * time.Hour).Sub(now)
			must(set.Ask(t.Context(), c, x.text, change{toMidnight, []string{atOne}, "first"}))
			must(set.Ask(t.Context(), c, x.text, change{2 * time.Hour, x.expressions, x.text}))
			time.Sleep(3 * time.Second) // in virtual time
			ticks.want(t, x.text, x.want...)
			must(set.Ask(t.Context(), c, x.text, change{Expressions: []string{stop}}))
		}
	})
}
