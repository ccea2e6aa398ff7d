package workflow_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/actor/cron"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
	"chainmail/workflow"
)

// All steps of a fan-out fail once with a long error. They do not even fit the history at the same time.
func TestOutageRepeatsNoStep(t *testing.T) {
	const readers = 120
	var failed sync.Map
	w := workflow.New("newsletter", func(ctx workflow.Context, _ string) (string, error) {
		var all []*workflow.Future[none]
		for i := range readers {
			all = append(all, workflow.Go(ctx, func() (none, error) {
				return workflow.Step(ctx, fmt.Sprint(i), func(ctx context.Context) (none, error) {
					if _, hasFailed := failed.LoadOrStore(i, true); !hasFailed {
						return none{}, errors.New(strings.Repeat("x", 1500))
					}
					actor.Dependency[*world](ctx).add(ctx, "mail")
					return none{}, nil
				})
			}))
		}
		for _, f := range all {
			must(f.Wait())
		}
		return "", nil
	}, options)
	run(t, small, func(t *testing.T, c cluster, world *world) {
		must(0, w.Start(t.Context(), c, "1", ""))
		must(result(t, c, w, "1"))
		want(t, "mails", len(world.ids["mail"]), readers)
	}, w)
}

// The answers of parallel calls exceed all that a key can store. Each call is still undone.
func TestAnswersOverflowTheHistory(t *testing.T) {
	testenv.SkipIfShort(t)
	type shop struct{ Reserved int }
	shops := actor.NewType("shop", actor.Options[shop]{})
	reserve := actor.Handle(shops, "reserve", func(_ context.Context, s *shop, _ none) (string, error) {
		s.Reserved++
		return strings.Repeat("x", 500<<10), nil
	})
	release := actor.Handle(shops, "release", func(_ context.Context, s *shop, _ string) (none, error) {
		s.Reserved--
		return none{}, nil
	})
	w := workflow.New("order", func(ctx workflow.Context, _ string) (string, error) {
		for i := range 40 {
			key := fmt.Sprint(i % 7)
			var undo workflow.CallOption = workflow.Undo(release, key, "")
			if i >= 38 {
				undo = workflow.UndoWithResult(release, key)
			}
			workflow.Go(ctx, func() (string, error) { return workflow.Call(ctx, fmt.Sprint(i), reserve, key, none{}, undo) })
		}
		return workflow.Await(ctx, "wait", approved, 0)
	}, options)
	run(t, one, func(t *testing.T, c cluster, _ *world) {
		must(0, w.Start(t.Context(), c, "1", ""))
		wantStatus(t, c, w, "1", workflow.Paused, "has taken effect, but its result cannot be stored")
		must(0, w.Resume(t.Context(), c, "1")) // it must not send a call again
		wantStatus(t, c, w, "1", workflow.Paused, "remove the step from the program")
		must(0, w.Cancel(t.Context(), c, "1"))
		wantStatus(t, c, w, "1", workflow.Canceled, "")
		for s, err := range shops.List(t.Context(), c.Any(), "") {
			want(t, "reservations", must(s, err).State.Reserved, 0)
		}
	}, w, shops)
}

func TestResumeJoinsNoForeignRun(t *testing.T) {
	w := workflow.New("parent", func(ctx workflow.Context, _ string) (string, error) {
		return workflow.Child(ctx, "child", parcel, "shared", "b")
	}, options)
	run(t, chainmailtest.Options{Latency: time.Millisecond}, func(t *testing.T, c cluster, _ *world) {
		ctx, messages := t.Context(), c.Any().Admin().Messages()
		must(parcel.Run(ctx, c, "shared", "a"))
		must(0, messages.Pause(ctx))
		for i := range 10 {
			must(0, w.Start(ctx, c, fmt.Sprint(i), ""))
			awaitSteps(t, c, w, fmt.Sprint(i), workflow.Waiting, 1)
			must(0, w.Resume(ctx, c, fmt.Sprint(i)))
		}
		must(0, messages.Resume(ctx))
		for i := range 10 {
			_, err := result(t, c, w, fmt.Sprint(i))
			wantError(t, err, workflow.ErrConflict)
		}
	}, w, parcel)
}

// The workflow lists an error, and the actor and the child that return it do so only in the next program.
func TestErrorThatOnlyTheCallerListsPausesTheRun(t *testing.T) {
	program := func(listed map[uint16]error) (w, child *flow, _ actor.Registered) {
		banks := actor.NewType("bank", actor.Options[none]{Errors: listed})
		pay := actor.Handle(banks, "pay", func(ctx context.Context, _ *none, _ none) (string, error) {
			actor.Dependency[*world](ctx).add(ctx, "pay")
			return "", errDeclined
		})
		child = workflow.New("child", func(workflow.Context, string) (string, error) { return "", errDeclined },
			workflow.Options{Errors: listed})
		return workflow.New("order", func(ctx workflow.Context, id string) (string, error) {
			if id == "call" {
				return workflow.Call(ctx, "pay", pay, id, none{})
			}
			return workflow.Child(ctx, "pay", child, id, "")
		}, options), child, banks
	}
	w, child, banks := program(nil)
	var d deployment
	run(t, d.options(), func(t *testing.T, c cluster, world *world) {
		must(0, errors.Join(w.Start(t.Context(), c, "call", "call"), w.Start(t.Context(), c, "child", "child")))
		wantStatus(t, c, w, "call", workflow.Paused, "add it to the Options.Errors of bank, and resume the run: declined")
		wantStatus(t, c, child, "child", workflow.Paused, "add it to the Options.Errors of child, and resume the run: declined")
		want(t, "attempts", world.String(), "pay")
		w, child, banks := program(map[uint16]error{9: errDeclined})
		d.deploy(c, w, child, banks)
		must(0, w.Resume(t.Context(), c, "call"))
		for _, id := range []string{"call", "child"} {
			_, err := result(t, c, w, id)
			wantError(t, err, errDeclined)
		}
	}, w, child, banks)
}

func TestEachCronTickHasARun(t *testing.T) {
	run(t, one, func(t *testing.T, c cluster, world *world) {
		ctx := t.Context()
		must(0, cron.Schedule(ctx, c, "typed", "@daily", "UTC", parcel.Starter, "a", "night"))
		must(cron.Set.Ask(ctx, c, "json", cron.Job{Expression: "@daily", Zone: "Europe/Oslo",
			Type: "parcel", Key: "b", Method: "start", Message: []byte(`"night"`)}))
		c.Skip(2 * day)
		var ids []string
		for x, err := range parcel.List(ctx, c.Any(), "") {
			ids = append(ids, must(x, err).ID)
		}
		want(t, "runs", fmt.Sprint(ids),
			"[a/2000-01-02T00:00:00Z a/2000-01-03T00:00:00Z b/2000-01-01T23:00:00Z b/2000-01-02T23:00:00Z]")
		must(cron.Run.Ask(ctx, c, "typed", none{}))
		c.Skip(day)
		want(t, "steps after a manual run and another day", len(world.ids["night"]), 7)
	}, parcel, cron.Type)
}

// The first attempts of a Step and of its UndoFunc ignore their contexts, and have the only slot.
func TestAttemptEndsAtItsTimeout(t *testing.T) {
	limit, retry := workflow.NewLimit("one", 1), workflow.Retry{Timeout: 10 * time.Second, MaxAttempts: 2}
	var testEnded <-chan struct{}
	var attempts atomic.Int32
	work := func(ctx context.Context, what string) {
		actor.Dependency[*world](ctx).add(ctx, what)
		switch attempts.Add(1) {
		case 1, 2:
			time.Sleep(30 * time.Second) // the compensation waits for these
		case 3:
			<-testEnded
		}
	}
	undo := workflow.NewUndoFunc("undo", func(ctx context.Context, _ string, _ none) error {
		work(ctx, "undo")
		return nil
	}, limit, retry)
	w := workflow.New("job", func(ctx workflow.Context, _ string) (string, error) {
		return workflow.Step(ctx, "work", func(ctx context.Context) (string, error) {
			work(ctx, "work")
			return "", nil
		}, limit, retry, undo.With(none{}))
	}, workflow.Options{UndoFuncs: []workflow.AnyUndoFunc{undo}})
	run(t, one, func(t *testing.T, c cluster, world *world) {
		testEnded = t.Context().Done()
		must(0, w.Start(t.Context(), c, "1", ""))
		result(t, c, w, "1")
		want(t, "attempts", world.String(), "work work undo undo")
		wantStatus(t, c, w, "1", workflow.Failed, "attempt 2 has not returned within its Timeout of 10s")
		want(t, "used slots", must(limit.Usage(t.Context(), c)).Used, 0)
	}, w, limit)
}

// One result is too large, or all together are. Only Resume repeats the steps that have lost theirs.
func TestResumeRepeatsStepsWithLostResults(t *testing.T) {
	for _, x := range []struct{ steps, size, lost int }{{1, 2 << 20, 1}, {10, 1000 << 10, 2}} {
		w := workflow.New("report", func(ctx workflow.Context, _ string) (string, error) {
			var all []*workflow.Future[string]
			for i := range x.steps {
				all = append(all, workflow.Go(ctx, func() (string, error) {
					return workflow.Step(ctx, fmt.Sprint(i), func(ctx context.Context) (string, error) {
						world := actor.Dependency[*world](ctx)
						world.add(ctx, "fetch")
						if world.isFixed.Load() {
							return "short", nil
						}
						return strings.Repeat("x", x.size), nil
					})
				}))
			}
			repeated := 0
			for _, f := range all {
				if must(f.Wait()) == "short" {
					repeated++
				}
			}
			return fmt.Sprint(repeated), nil
		}, options)
		run(t, one, func(t *testing.T, c cluster, world *world) {
			must(0, w.Start(t.Context(), c, "1", ""))
			awaitSteps(t, c, w, "1", workflow.Paused, 0)
			world.isFixed.Store(true)
			c.Skip(6 * time.Second) // the paused run is retried
			wantStatus(t, c, w, "1", workflow.Paused, "resume the run to repeat the step")
			must(0, w.Resume(t.Context(), c, "1"))
			want(t, "repeated steps", must(result(t, c, w, "1")), fmt.Sprint(x.lost))
			ids := slices.Sorted(slices.Values(world.ids["fetch"]))
			want(t, "attempts", len(ids), x.steps+x.lost)
			want(t, "distinct IDs", len(slices.Compact(ids)), x.steps)
		}, w)
	}
}

func TestResumeRepeatsNoStepOfACanceledRun(t *testing.T) {
	w := workflow.New("order", func(ctx workflow.Context, _ string) (string, error) {
		return workflow.Step(ctx, "fetch", func(context.Context) (string, error) {
			return strings.Repeat("x", 1<<20), nil
		}, undoVisit.With("!undo"))
	}, options)
	run(t, one, func(t *testing.T, c cluster, world *world) {
		must(0, w.Start(t.Context(), c, "1", ""))
		c.Skip(0)
		must(0, w.Cancel(t.Context(), c, "1"))
		wantStatus(t, c, w, "1", workflow.Paused, "undo:fetch")
		world.isFixed.Store(true)
		must(0, w.Resume(t.Context(), c, "1"))
		h := wantStatus(t, c, w, "1", workflow.Canceled, "")
		want(t, "status of the step", statusOf(h, "fetch"), workflow.Succeeded)
	}, w)
}
