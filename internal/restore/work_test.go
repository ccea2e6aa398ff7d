package restore_test

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/actor/cron"
	"chainmail/chainmailtest"
	"chainmail/internal/restore"
	"chainmail/internal/test/restoretest"
	"chainmail/internal/test/testenv"
	"chainmail/internal/upgrade"
	"chainmail/topic"
	"chainmail/workflow"
)

var (
	onlyAda      = restore.Options{Type: "account", Key: "ada"}
	overwriteAda = restore.Options{Type: "account", Key: "ada", Overwrite: true}
)

func TestMessageThatMayHaveRunWaits(t *testing.T) {
	inBank(t, func(s *scene) {
		ask(s, deposit, "ada", 100)
		ask(s, closeTo, "ada", "bob")
		in := s.save()
		s.restore(in, overwriteAda, counts{}) // the key still has the message
		s.Skip(2 * time.Hour)
		s.restore(in, onlyAda, counts{written: 1, deadLetters: 1})
		s.restore(in, onlyAda, counts{deadLetters: 1})
		s.Skip(time.Hour)
		s.wantBalance("bob", 100)
		s.decide(s.messages().Retry)
		s.wantBalance("bob", 200)
	})
}

func TestWorkThatCannotHaveRunGoesOn(t *testing.T) {
	inBank(t, func(s *scene) {
		ask(s, payLater, "ada", 0)
		ask(s, deposit, "eve", 5)
		ask(s, closeTo, "eve", "bob")
		s.ok(payout.Start(s.ctx, s, "order", "bob"))
		s.Skip(0)
		in := s.save()
		ask(s, deposit, "ada", 1)
		other := newScene(s.t, accounts)
		other.restore(in, restore.Options{Type: "account"}, counts{written: 2, deadLetters: 1})
		other.Skip(2 * time.Hour)
		other.wantBalance("bob", 100)

		s.restore(in, everything, counts{written: 1})
		s.Skip(2 * time.Hour)
		s.wantBalance("bob", 205)
	})
}

// The cluster time may have been later, and the message may have run then.
func TestDelayedMessageWaitsAndKeepsItsDelay(t *testing.T) {
	inBank(t, func(old *scene) {
		ask(old, deposit, "ada", 100)
		ask(old, closeTo, "ada", "bob")
		s := newScene(old.t, accounts)
		ask(s, deposit, "bob", 1)
		s.restore(old.save(), onlyAda, counts{written: 1, deadLetters: 1})
		s.decide(s.messages().Retry)
		s.wantBalance("bob", 1)
		s.Skip(2 * time.Hour)
		s.wantBalance("bob", 101)
	})
}

// An owner whose clock was a little ahead may have run the reminder.
func TestReminderThatIsAlmostDueWaits(t *testing.T) {
	inBank(t, func(old *scene) {
		ask(old, payLater, "ada", 0)
		s := newScene(old.t, accounts)
		s.Skip(time.Hour - 20*time.Second)
		s.restore(old.save(), onlyAda, counts{written: 1, deadLetters: 1})
	})
}

func TestPastTicksDoNotRunAgain(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		s := newScene(t, accounts, cron.Type)
		ask(s, payLater, "ada", 0)
		ask(s, payLater, "eve", 24*time.Hour)
		daily := s.Now().UTC().Add(time.Hour).Format("4 15 * * *")
		s.ok(cron.Schedule(s.ctx, s, "interest", daily, "UTC", deposit, "bob", 1))
		in := s.save()
		s.Skip(2 * time.Hour)
		s.wantBalance("bob", 201)
		if r := s.restore(in, everything, counts{written: 3, deadLetters: 1}); r.SkippedTicks != 2 {
			t.Errorf("got %d reminders that skip a tick, want 2", r.SkippedTicks)
		}
		s.Skip(time.Hour)
		s.wantBalance("bob", 201)
		s.Skip(24 * time.Hour)
		s.wantBalance("bob", 302)
		s.decide(s.messages().Retry)
		s.wantBalance("bob", 402)
	})
}

func TestRunThatHasEndedComesBackPaused(t *testing.T) {
	inBank(t, func(s *scene) {
		s.ok(payout.Start(s.ctx, s, "order", "bob"))
		s.Skip(0)
		in := s.save()
		s.Skip(8 * 24 * time.Hour)
		s.restore(in, restore.Options{}, counts{written: 1, pausedRuns: 1})
		s.Skip(24 * time.Hour)
		s.wantBalance("bob", 100)
		s.ok(payout.Resume(s.ctx, s, "order"))
		s.Skip(0)
		s.wantBalance("bob", 200)
	})
}

// Neither a step that was running nor a deadline makes a restored run go on. Its child and its call wait too.
func TestRestoredRunsBeginNothing(t *testing.T) {
	var attempts atomic.Int64
	order := workflow.New("order", func(ctx workflow.Context, kind string) (int, error) {
		switch kind {
		case "child":
			return workflow.Child(ctx, "child", payout, "", "eve")
		case "call":
			return workflow.Call(ctx, "call", deposit, "ada", 1)
		}
		if _, err := workflow.Call(ctx, "lend", deposit, "bob", 10, workflow.Undo(deposit, "bob", -10)); err != nil {
			return 0, err
		}
		_, err := workflow.Step(ctx, "slow", func(context.Context) (int, error) {
			attempts.Add(1)
			time.Sleep(3 * time.Second)
			return 0, nil
		})
		workflow.Sleep(ctx, "wait", 100*time.Hour)
		return 0, err
	}, workflow.Options{Timeout: 3 * time.Hour})
	testenv.VirtualTime(t, func(t *testing.T) {
		s := newScene(t, accounts, payout, order)
		s.ok(order.Start(s.ctx, s, "child", "child"))
		s.ok(order.Start(s.ctx, s, "step", "step"))
		time.Sleep(time.Second)
		in := s.saveUndelivered(func() {
			s.ok(order.Start(s.ctx, s, "call", "call"))
			time.Sleep(100 * time.Millisecond)
		})
		time.Sleep(5 * time.Second) // the step ends
		s.Skip(4 * time.Hour)
		s.wantBalance("bob", 0)
		s.restore(in, everything, counts{written: 5, pausedRuns: 4, deadLetters: 1})
		s.Skip(24 * time.Hour)
		s.wantBalance("ada", 1)
		s.wantBalance("bob", 10)
		s.wantBalance("eve", 100)
		if got := attempts.Load(); got != 1 {
			t.Errorf("got %d attempts of the step, want 1", got)
		}

		s.decide(s.messages().Discard)
		s.ok(errors.Join(order.Resume(s.ctx, s, "call"), order.Resume(s.ctx, s, "step")))
		time.Sleep(5 * time.Second)
		s.Skip(4 * time.Hour)
		s.wantBalance("bob", 0) // the new deadline has passed
		for id, want := range map[string]workflow.Status{"call": workflow.Failed, "child": workflow.Paused} {
			if got, err := order.Describe(s.ctx, s, id); got.Status != want {
				t.Errorf("run %s: got %s, %v, want %s", id, got.Status, err, want)
			}
		}
	})
}

func TestFeedHasEachChangeOnce(t *testing.T) {
	feed := topic.NewKVFeed("changes", topic.Options{Partitions: 1})
	for name, c := range map[string]struct {
		only restore.Options
		want counts
	}{
		"type":       {restore.Options{Type: "kv", Overwrite: true}, counts{written: 1}},
		"everything": {everything, counts{written: 1, feeds: 1}},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				s := newScene(t, feed)
				put := func(value string) {
					_, err := s.Any().KV().Put(s.ctx, "k", []byte(value))
					s.ok(err)
				}
				put("0")
				s.Skip(0)
				in := s.saveUndelivered(func() { put("1") })
				put("2")
				s.Skip(0)
				s.ok(s.messages().Pause(s.ctx))
				put("3")
				s.restore(in, c.only, c.want)
				s.ok(s.messages().Resume(s.ctx))
				put("end")
				var got []string
				for e, err := range feed.Read(s.ctx, s, topic.Offsets{0: 0}) {
					s.ok(err)
					got = append(got, string(e.Value.State))
					if string(e.Value.State) == "end" {
						break
					}
				}
				if want := []string{"0", "1", "2", "3", "1", "end"}; !slices.Equal(got, want) {
					t.Errorf("got the states %q, want %q", got, want)
				}
			})
		})
	}
}

// newsForBob returns a topic whose subscribers pay each event to bob.
func newsForBob() (*topic.Topic[int], *topic.Handler, actor.Registered) {
	news := topic.New[int]("news", topic.Options{Partitions: 1})
	readers := actor.NewType("reader", actor.Options[account]{})
	handler := topic.Handle(news, readers, func(ctx context.Context, _ *account, e topic.Event[int]) error {
		return actor.Send(ctx, deposit, "bob", e.Value)
	})
	return news, handler, readers
}

func TestSubscriberHandlesNoEventAgain(t *testing.T) {
	news, handler, readers := newsForBob()
	testenv.VirtualTime(t, func(t *testing.T) {
		s := newScene(t, accounts, news, readers)
		publish := func(n int) { s.ok(news.PublishBatch(s.ctx, s, []topic.Record[int]{{Value: n}})) }
		s.ok(handler.Subscribe(s.ctx, s, "r"))
		in := s.saveUndelivered(func() { publish(100) })
		s.restore(in, restore.Options{Type: "news", Overwrite: true}, counts{written: 1, deadLetters: 1})
		s.Skip(time.Hour)
		s.wantBalance("bob", 100)
		s.decide(s.messages().Discard)
		s.Skip(time.Hour)
		s.wantBalance("bob", 100)
		info, err := news.Describe(s.ctx, s)
		s.ok(err)
		s.ok(handler.Seek(s.ctx, s, "r", info.End()))
		publish(1)
		s.Skip(0)
		s.wantBalance("bob", 101)
	})
}

// The message of the deleted key is the effect of a later call. Its outcomes must not confirm undone deposits.
func TestRepeatIsNotConfirmedWithoutItsEffect(t *testing.T) {
	const calls = 200 // more than an actor has room for
	inBank(t, func(s *scene) {
		ask(s, deposit, "ada", 1000)
		in := s.save()
		s.depositOnce("ada", calls)
		ask(s, closeTo, "ada", "bob")
		s.restore(in, onlyAda, counts{kept: 1})
		s.restore(in, overwriteAda, counts{written: 1})
		s.depositOnce("ada", calls)
		s.wantBalance("ada", 1000+calls)
	})
}

func TestExpiredKeyNeverReplacesLiveOne(t *testing.T) {
	inBank(t, func(s *scene) {
		in := s.saveUndelivered(func() {
			for _, key := range []string{"ada", "eve"} {
				ask(s, pay, key, "bob")
				ask(s, expireIn, key, time.Hour)
			}
		})
		ask(s, expireIn, "ada", 5*time.Hour)
		s.Skip(2 * time.Hour)
		s.restore(in, everything, counts{expired: 2})
		s.wantBalance("ada", -100)
		s.wantBalance("bob", 200)

		// In a new cluster, the messages outlive their senders.
		next := newScene(s.t, accounts)
		ask(next, deposit, "ada", 7)
		next.Skip(2 * time.Hour)
		next.restore(in, everything, counts{expired: 2})
		next.Skip(0)
		next.wantBalance("ada", 7)
		next.wantBalance("eve", 0)
		next.wantBalance("bob", 200)
	})
}

func TestOnlyNewClusterContinues(t *testing.T) {
	var steps atomic.Int64
	mail := workflow.New("mail", func(ctx workflow.Context, _ actor.None) (int64, error) {
		workflow.Sleep(ctx, "wait", time.Hour)
		return workflow.Step(ctx, "send", func(context.Context) (int64, error) { return steps.Add(1), nil })
	}, workflow.Options{})
	testenv.VirtualTime(t, func(t *testing.T) {
		old := newScene(t, accounts, mail)
		old.ok(mail.Start(old.ctx, old, "welcome", none))
		old.Skip(0)
		in := old.saveUndelivered(func() { ask(old, pay, "ada", "bob") })
		ofType := old.save("mail")

		s := newScene(t, accounts, mail)
		s.Skip(2 * time.Hour)
		ask(s, deposit, "ada", 1) // as a program does at its start
		s.interrupt(in, everything)
		time.Sleep(10 * time.Second)
		if got := steps.Load(); got != 0 {
			t.Errorf("got %d steps during the restore, want none", got)
		}
		s.restore(in, everything, counts{})
		s.Skip(time.Minute)
		s.wantBalance("bob", 100)
		s.restore(in, everything, counts{written: 2, deadLetters: 1, pausedRuns: 1})
		s.Skip(time.Minute)
		s.wantBalance("bob", 100)

		s = newScene(t, accounts, mail)
		s.restore(ofType, everything, counts{written: 1, pausedRuns: 1})
		s.Skip(2 * time.Hour)
		if got := steps.Load(); got != 1 {
			t.Errorf("the step has run %d times, want 1", got)
		}
	})
}

func TestRestoreBeforeUpgradeIsFinal(t *testing.T) {
	released := upgrade.Features
	defer func() { upgrade.Features = released }()
	testenv.VirtualTime(t, func(t *testing.T) {
		upgrade.Features = released[:upgrade.HeldWork]
		s := newSceneWith(t, chainmailtest.Options{Durable: true}, accounts)
		ask(s, deposit, "eve", 1)
		ask(s, deposit, "cy", 1)
		ask(s, expireIn, "cy", time.Second)
		in := s.saveUndelivered(func() { ask(s, pay, "ada", "bob") })
		if _, err := restore.Run(s.ctx, restoretest.On(s.Any()), in, everything); !errors.As(err, new(*restore.RefusedError)) {
			t.Errorf("with an old member: got %v, want a refusal", err)
		}
		ask(s, deposit, "eve", 1)
		s.restore(in, restore.Options{Type: "account", Key: "eve", Overwrite: true}, counts{written: 1})
		time.Sleep(time.Second)
		s.restore(in, restore.Options{Type: "account", Key: "cy", Overwrite: true}, counts{expired: 1})

		upgrade.Features = released
		s.rollOut(accounts)
		s.restore(in, everything, counts{written: 1, expired: 1, deadLetters: 1})
		s.Skip(time.Minute)
		s.wantBalance("bob", 100)
	})
}
