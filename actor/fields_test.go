package actor_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/internal/test/testenv"
	"chainmail/internal/upgrade"
	"chainmail/rpc"
	"chainmail/topic"
	"chainmail/workflow"
)

// The message of a payment in two programs. A dry run takes no money.
type (
	oldPayment struct{ Amount int }
	newPayment struct {
		Amount int
		DryRun *bool // a pointer to false looks like a field that is not set
	}
)

func (p oldPayment) cost() int { return p.Amount }

func (p newPayment) cost() int {
	if p.DryRun != nil {
		return 0
	}
	return p.Amount
}

var dryRun = newPayment{Amount: 100, DryRun: new(false)}

type till struct{ Taken, Payments int }

// tillProgram has each way in which a payment P can reach a till.
type tillProgram[P interface{ cost() int }] struct {
	types           []actor.Registered
	get             *actor.Method[actor.None, till]
	pay             *actor.Method[P, int]
	remind, forward *actor.Method[P, actor.None]
	events          *topic.Topic[P]
	subscriber      *topic.Handler
	flow            *workflow.Workflow[P, int]
	signal          workflow.Signal[P]
}

// paymentDelay is when reminders, delayed messages and runs pay. A rollout takes less.
const paymentDelay = 30 * time.Second

func newTillProgram[P interface{ cost() int }]() *tillProgram[P] {
	tills := actor.NewType("till", actor.Options[till]{})
	p := &tillProgram[P]{get: actor.Getter(tills), signal: workflow.NewSignal[P]("pay")}
	pay := func(_ context.Context, s *till, m P) (int, error) {
		s.Taken += m.cost()
		s.Payments++
		return s.Payments, nil
	}
	p.pay = actor.Handle(tills, "pay", pay)
	p.remind = actor.Handle(tills, "remind", func(ctx context.Context, _ *till, m P) (actor.None, error) {
		return actor.None{}, actor.Remind(ctx, "pay", actor.Now(ctx).Add(paymentDelay), 0, p.pay, m)
	})
	p.forward = actor.Handle(tills, "forward", func(ctx context.Context, _ *till, m P) (actor.None, error) {
		return actor.None{}, actor.Send(ctx, p.pay, "receiver", m, actor.Delay(paymentDelay))
	})
	p.events = topic.New[P]("payments", topic.Options{Partitions: 1})
	p.subscriber = topic.Handle(p.events, tills, func(ctx context.Context, s *till, e topic.Event[P]) error {
		_, err := pay(ctx, s, e.Value)
		return err
	})
	p.flow = workflow.New("flow", func(ctx workflow.Context, input P) (int, error) {
		workflow.Sleep(ctx, "wait", paymentDelay)
		signal, err := workflow.Await(ctx, "signal", p.signal, time.Hour)
		return input.cost() + signal.cost(), err
	}, workflow.Options{Signals: []workflow.AnySignal{p.signal}})
	p.types = []actor.Registered{tills, p.events, p.flow}
	return p
}

// tillCluster is a cluster whose members start with the types that it has at that time.
type tillCluster struct {
	*chainmailtest.Cluster
	types []actor.Registered
}

func newTillCluster(t *testing.T, types []actor.Registered) *tillCluster {
	c := &tillCluster{types: types}
	c.Cluster = chainmailtest.New(t, chainmailtest.Options{Config: func(_ int, cfg *chainmail.Config) { cfg.Types = c.types }})
	return c
}

func (c *tillCluster) deploy(types []actor.Registered, members ...int) {
	c.types = types
	for _, i := range members {
		c.Stop(i)
		c.Restart(i)
		c.Settle()
	}
}

func TestOwnerRunsNoCallWithFieldThatItLacks(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		before, after := newTillProgram[oldPayment](), newTillProgram[newPayment]()
		c := newTillCluster(t, before.types)
		if _, err := after.pay.Ask(t.Context(), c.Client(), "early", dryRun); !errors.Is(err, rpc.ErrRejected) {
			t.Errorf("a field that no member has: got %v, want ErrRejected", err)
		}
		c.deploy(after.types, 0)
		var refused []string
		for i := range 12 {
			key := fmt.Sprint(i)
			if _, err := after.pay.Ask(t.Context(), c.Node(0), key, newPayment{Amount: 1}); err != nil {
				t.Errorf("a call that sets nothing new: got %v, want no error", err)
			}
			_, err := after.pay.Ask(t.Context(), c.Node(0), key, dryRun, rpc.WithIdempotencyKey("try"))
			if errors.Is(err, rpc.ErrUnavailable) {
				refused = append(refused, key)
			} else if err != nil {
				t.Errorf("a dry run: got %v, want ErrUnavailable or no error", err)
			}
			if s, err := after.get.Ask(t.Context(), c, key, actor.None{}); s.Taken != 1 {
				t.Errorf("till %s: got %+v, %v, want 1 taken", key, s, err)
			}
		}
		if len(refused) == 0 {
			t.Fatal("got no refusal, want some from the old owners")
		}
		c.deploy(after.types, 1, 2)
		for _, key := range refused { // a refusal is no outcome
			if n, err := after.pay.Ask(t.Context(), c, key, dryRun, rpc.WithIdempotencyKey("try")); n != 2 || err != nil {
				t.Errorf("the repeat at till %s: got %d, %v, want the second payment", key, n, err)
			}
		}
	})
}

// quoting returns a program in which a till asks another for a payment, and takes it when the answer comes.
func quoting[P interface{ cost() int }](answer P) (
	[]actor.Registered, *actor.Method[string, actor.None], *actor.Method[actor.None, till]) {
	tills := actor.NewType("till", actor.Options[till]{})
	quote := actor.Handle(tills, "quote", func(context.Context, *till, actor.None) (P, error) { return answer, nil })
	pay := actor.Handle(tills, "pay", func(_ context.Context, s *till, m P) (actor.None, error) {
		s.Taken += m.cost()
		s.Payments++
		return actor.None{}, nil
	})
	return []actor.Registered{tills}, actor.Handle(tills, "ask", func(ctx context.Context, _ *till, key string) (actor.None, error) {
		return actor.None{}, actor.Send(ctx, quote, key, actor.None{}, actor.ReplyTo(pay))
	}), actor.Getter(tills)
}

func TestReplyWaitsForItsField(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		before, _, _ := quoting(oldPayment{100})
		after, ask, get := quoting(dryRun)
		c := newTillCluster(t, before)
		c.deploy(after, 0)
		keys := map[int]string{} // by their owners
		for i := 0; len(keys) < 3; i++ {
			keys[c.Owner("till", fmt.Sprint(i))] = fmt.Sprint(i)
		}
		if _, err := ask.Ask(t.Context(), c, keys[1], keys[0]); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Second) // an old owner that did not wait would run the reply meanwhile
		c.deploy(after, 1, 2)
		testenv.Eventually(t, "the answer has run as a dry run", func() bool {
			s, _ := get.Ask(t.Context(), c, keys[1], actor.None{})
			return s == till{Payments: 1}
		})
	})
}

// storeDryRuns leaves a dry run in a reminder, a delayed message, an event, an input and a signal.
func storeDryRuns(t *testing.T, c actor.Asker, p *tillProgram[newPayment]) {
	ctx, plain := t.Context(), newPayment{Amount: 1}
	_, remindErr := p.remind.Ask(ctx, c, "reminded", dryRun)
	_, sendErr := p.forward.Ask(ctx, c, "sender", dryRun)
	if err := errors.Join(remindErr, sendErr,
		p.events.PublishBatch(ctx, c, []topic.Record[newPayment]{{Value: plain}, {Value: dryRun}}),
		p.flow.Start(ctx, c, "input", dryRun), p.signal.Send(ctx, c, p.flow, "input", plain),
		p.flow.Start(ctx, c, "signal", plain), p.signal.Send(ctx, c, p.flow, "signal", dryRun),
	); err != nil {
		t.Fatal(err)
	}
}

// After a rollback, a stored message waits if some member still has its field. Otherwise it becomes a dead
// letter. It runs with its meaning once the field is back.
func TestStoredMessagesKeepTheirMeaningInRollback(t *testing.T) {
	testenv.SkipIfShort(t)
	for name, wantDead := range map[string]int{"a standby has the field": 0, "no member has it": 2} {
		t.Run(name, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				before, after := newTillProgram[oldPayment](), newTillProgram[newPayment]()
				c, ctx := newTillCluster(t, after.types), t.Context()
				began := time.Now()
				storeDryRuns(t, c, after)
				if wantDead == 0 {
					c.Standby(1)
				}
				c.deploy(before.types, 0, 1, 2)
				if time.Since(began) >= paymentDelay {
					t.Fatal("the payments were due before the rollback had ended")
				}
				if err := before.subscriber.Subscribe(ctx, c.Node(0), "subscriber"); err != nil {
					t.Fatal(err)
				}
				if err := before.flow.Start(ctx, c.Node(0), "input", oldPayment{100}); !errors.Is(err, workflow.ErrConflict) {
					t.Errorf("a start that is no dry run: got %v, want ErrConflict", err)
				}
				time.Sleep(paymentDelay + 5*time.Second - time.Since(began))
				dead, err := c.Node(0).Admin().Messages().List(ctx, admin.MessageQuery{Dead: true, Limit: 10})
				if len(dead.Messages) != wantDead || err != nil {
					t.Errorf("got the dead letters %+v, %v, want %d", dead.Messages, err, wantDead)
				}
				c.deploy(after.types, 0, 1, 2)
				for _, m := range dead.Messages {
					if err := c.Node(0).Admin().Messages().Retry(ctx, m.From, m.ID); err != nil {
						t.Fatal(err)
					}
				}
				c.Skip(time.Minute)
				for key, want := range map[string]till{"reminded": {0, 1}, "receiver": {0, 1}, "subscriber": {1, 2}} {
					if got, err := after.get.Ask(ctx, c, key, actor.None{}); got != want {
						t.Errorf("till %s: got %+v, %v, want %+v", key, got, err, want)
					}
				}
				for _, id := range []string{"input", "signal"} {
					if cost, err := after.flow.Result(ctx, c, id); cost != 1 || err != nil {
						t.Errorf("run %s: got the cost %d, %v, want 1", id, cost, err)
					}
				}
			})
		})
	}
}

// Version 0.1.0 let a program remove a field at any time, and ran stored messages without it.
func TestStoredMessagesLoseFieldThatWasRemovedBeforeUpgrade(t *testing.T) {
	testenv.SkipIfShort(t)
	testenv.SkipIfRace(t) // it changes upgrade.Features while members run
	for name, isFinal := range map[string]bool{"version 1": false, "finalized": true} {
		t.Run(name, func(t *testing.T) {
			released := upgrade.Features
			defer func() { upgrade.Features = released }()
			testenv.VirtualTime(t, func(t *testing.T) {
				with, without := newTillProgram[newPayment](), newTillProgram[oldPayment]()
				upgrade.Features = released[:2]
				c, ctx := newTillCluster(t, with.types), t.Context()
				storeDryRuns(t, c, with)
				upgrade.Features = released
				c.deploy(without.types, 0, 1, 2)
				if isFinal {
					if _, err := coordinator.Of(c.Node(0)).FinalizeUpgrade(ctx); err != nil {
						t.Fatal(err)
					}
				}
				if err := without.subscriber.Subscribe(ctx, c, "subscriber"); err != nil {
					t.Fatal(err)
				}
				if _, err := with.pay.Ask(ctx, c.Client(), "called", dryRun); !errors.Is(err, rpc.ErrRejected) {
					t.Errorf("a call: got %v, want ErrRejected", err)
				}
				time.Sleep(paymentDelay + 5*time.Second)
				for key, want := range map[string]till{"reminded": {100, 1}, "receiver": {100, 1}, "subscriber": {101, 2}} {
					if got, err := without.get.Ask(ctx, c, key, actor.None{}); got != want {
						t.Fatalf("till %s: got %+v, %v, want %+v", key, got, err, want)
					}
				}
				ctx, cancel := context.WithTimeout(ctx, time.Minute) // Result waits for a paused run
				defer cancel()
				for _, id := range []string{"input", "signal"} {
					if cost, err := without.flow.Result(ctx, c, id); cost != 101 || err != nil {
						t.Errorf("run %s: got the cost %d, %v, want 101", id, cost, err)
					}
				}
			})
		})
	}
}

func TestRepeatMustSetTheSameFields(t *testing.T) {
	before, after := newTillProgram[oldPayment](), newTillProgram[newPayment]()
	for owner, types := range map[string][]actor.Registered{"old": before.types, "new": after.types} {
		testenv.VirtualTime(t, func(t *testing.T) {
			c := chainmailtest.New(t, chainmailtest.Options{Members: 1, Types: types})
			client, once := c.Client(), rpc.WithIdempotencyKey("order-17")
			fromOld := func(key string, m oldPayment) (int, error) { return before.pay.Ask(t.Context(), client, key, m, once) }
			fromNew := func(key string, m newPayment) (int, error) { return after.pay.Ask(t.Context(), client, key, m, once) }
			isFirst := func(n int, err error) {
				t.Helper()
				if n != 1 || err != nil {
					t.Errorf("%s owner: got %d, %v, want the first payment", owner, n, err)
				}
			}
			isRefused := func(n int, err error) {
				t.Helper()
				if !errors.Is(err, rpc.ErrKeyReused) {
					t.Errorf("%s owner: got %d, %v, want ErrKeyReused", owner, n, err)
				}
			}
			isFirst(fromOld("a", oldPayment{100}))
			isFirst(fromNew("a", newPayment{Amount: 100}))
			isRefused(fromNew("a", newPayment{Amount: 9999}))
			isRefused(fromNew("a", dryRun))
			isFirst(fromNew("b", newPayment{Amount: 100}))
			isFirst(fromOld("b", oldPayment{100}))
			isRefused(fromOld("b", oldPayment{9999}))
		})
	}
}
