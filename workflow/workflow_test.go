package workflow_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/syncx"
	"chainmail/internal/test/restoretest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
	"chainmail/workflow"
)

func TestRunSurvivesACrashAfterEachStep(t *testing.T) {
	run(t, chainmailtest.Options{CrashAfterEachStep: true}, func(t *testing.T, c cluster, w *world) {
		must(0, approved.Send(t.Context(), c, order, "1", "ada"))
		want(t, "output", must(order.Run(t.Context(), c, "1", "ship")), "ada")
		want(t, "calls", diary(t, c, "1"), "reserve")
		all := map[string]bool{}
		for _, step := range []string{"charge", "mail", "ship"} {
			ids := w.ids[step]
			if len(ids) < 2 || len(slices.Compact(ids)) != 1 || all[ids[0]] {
				t.Errorf("step %s ran with the IDs %q, want several attempts with one ID of its own", step, ids)
			}
			all[ids[0]] = true
		}
	}, order, parcel)
}

func TestFailedRunIsCompensatedInReverse(t *testing.T) {
	run(t, three, func(t *testing.T, c cluster, w *world) {
		ctx := t.Context()
		for _, x := range []struct {
			id     string
			act    func(id string)
			status workflow.Status
			err    error
		}{
			{"child", func(id string) { must(0, approved.Send(ctx, c, order, id, "ada")) }, workflow.Failed, errDeclined},
			{"timeout", func(string) { c.Skip(2 * day) }, workflow.Failed, workflow.ErrTimeout},
			{"cancel", func(id string) { must(0, order.Cancel(ctx, c, id)) }, workflow.Canceled, workflow.ErrCanceled},
		} {
			must(0, order.Start(ctx, c, x.id, "lost"))
			wantStatus(t, c, order, x.id, workflow.Waiting, `step "approval" waits for the signal approved until`)
			x.act(x.id)
			_, err := result(t, c, order, x.id)
			wantError(t, err, x.err)
			want(t, "calls", diary(t, c, x.id), "reserve apologize release")
			var undone []string
			for _, s := range wantStatus(t, c, order, x.id, x.status, x.err.Error()).Steps {
				if s.IsCompensation && s.Status == workflow.Succeeded {
					undone = append(undone, s.Name)
				}
			}
			want(t, "compensations", fmt.Sprint(undone), "[undo:charge undo:mail undo:hold undo:reserve]")
		}
		want(t, "refunds", len(w.ids["refund"]), 3)
		want(t, "calls of the UndoFunc", len(w.ids["unhold"]), 3)
	}, order, parcel)
}

func TestSleepingRunHasNoActivation(t *testing.T) {
	monthly := workflow.New("monthly", func(ctx workflow.Context, bills string) (string, error) {
		must(visit(ctx, "bill"))
		workflow.Sleep(ctx, "month", 30*day)
		if len(bills) < 2 {
			return "", workflow.ContinueAsNew(bills + "x")
		}
		return bills, nil
	}, workflow.Options{Retention: day})
	run(t, three, func(t *testing.T, c cluster, w *world) {
		ctx := t.Context()
		must(0, monthly.Start(ctx, c, "1", ""))
		time.Sleep(5 * time.Second)
		for _, m := range c.Any().Admin().Members(ctx) {
			want(t, "activations", m.Activations, 0)
		}
		c.Skip(89 * day)
		want(t, "steps", len(wantStatus(t, c, monthly, "1", workflow.Waiting, "sleeps until").Steps), 2)
		c.Skip(day)
		want(t, "output", must(monthly.Run(ctx, c, "1", "")), "xx")
		want(t, "distinct IDs", len(slices.Compact(w.ids["bill"])), 3)
		c.Skip(day)
		_, err := result(t, c, monthly, "1")
		wantError(t, err, rpc.ErrNotFound)
	}, monthly)
}

func TestOneRunForEachID(t *testing.T) {
	run(t, three, func(t *testing.T, c cluster, w *world) {
		var wg sync.WaitGroup
		for range 8 {
			wg.Go(func() { want(t, "output", must(parcel.Run(t.Context(), c, "1", "a")), "a") })
		}
		wg.Wait()
		wantError(t, parcel.Start(t.Context(), c, "1", "b"), workflow.ErrConflict)
		wantError(t, parcel.Start(t.Context(), c, "2", strings.Repeat("x", 1<<20)), rpc.ErrRejected)
		wantError(t, parcel.Cancel(t.Context(), c, "2"), rpc.ErrNotFound)
		wantError(t, approved.Send(t.Context(), c, parcel, "1", ""), workflow.ErrEnded)
		want(t, "steps", w.String(), "a")
		for x, err := range parcel.List(t.Context(), c.Any(), "") {
			want(t, "listed", must(x, err).ID+" "+string(x.Status), "1 succeeded")
		}
	}, parcel)
}

func TestSignalsAreTakenInOrder(t *testing.T) {
	gather := workflow.New("gather", func(ctx workflow.Context, all string) (string, error) {
		for i := range 2 {
			text, err := workflow.Await(ctx, fmt.Sprint(i), approved, map[bool]time.Duration{true: -1}[len(all) > 2])
			if all += fmt.Sprintf("%.1s", text); err != nil {
				return all, nil
			}
		}
		return "", workflow.ContinueAsNew(all)
	}, options)
	run(t, one, func(t *testing.T, c cluster, _ *world) {
		ctx := t.Context()
		send := func(id, text string) error {
			return approved.Send(ctx, c, gather, id, text, rpc.WithIdempotencyKey(text[:1]))
		}
		must(0, errors.Join(send("1", "a"), send("1", "a"), send("1", "b"), send("1", "c"), send("never", "a")))
		wantStatus(t, c, gather, "1", workflow.Pending, "")
		c.Skip(6 * day)
		must(0, gather.Start(ctx, c, "1", ""))
		want(t, "output", must(result(t, c, gather, "1")), "abc")
		c.Skip(2 * day)
		wantStatus(t, c, gather, "1", workflow.Succeeded, "")
		wantError(t, gather.Resume(ctx, c, "never"), rpc.ErrNotFound)

		var err error
		for i := 0; err == nil; i++ {
			err = approved.Send(ctx, c, gather, "full", strings.Repeat("x", 300<<10))
		}
		wantError(t, err, rpc.ErrOverloaded)
		want(t, "output", must(gather.Run(ctx, c, "full", "")), "xxxxxx")
	}, gather)
}

func TestRetryPolicy(t *testing.T) {
	var began time.Time
	var times []time.Duration
	flaky := workflow.New("flaky", func(ctx workflow.Context, how string) (string, error) {
		return workflow.Step(ctx, "try", func(ctx context.Context) (string, error) {
			times = append(times, time.Since(began).Truncate(10*time.Second))
			if how == "slow" {
				<-ctx.Done()
			}
			return "", map[string]error{"declined": errDeclined, "down": errors.New("down"), "slow": ctx.Err()}[how]
		}, workflow.Retry{MaxAttempts: 4, FirstPause: 10 * time.Second, MaxPause: 20 * time.Second, Timeout: 100 * time.Second})
	}, options)
	run(t, one, func(t *testing.T, c cluster, _ *world) {
		for how, attempts := range map[string]string{"declined": "[0s]", "down": "[0s 10s 30s 50s]", "slow": "[0s 1m50s 3m50s 5m50s]"} {
			began, times = time.Now(), nil
			_, err := flaky.Run(t.Context(), c, how, how)
			if _, ok := errors.AsType[*workflow.Error](err); !ok || errors.Is(err, errDeclined) != (how == "declined") {
				t.Errorf("%s: got %v", how, err)
			}
			want(t, how, fmt.Sprint(times), attempts)
		}
	}, flaky)
}

// Each mistake pauses the run. The corrected program then finishes it, and repeats no step.
func TestMistakesPauseTheRun(t *testing.T) {
	mistakes := map[string]func(ctx workflow.Context){
		"function panicked: boom": func(workflow.Context) { panic("boom") },
		`step "bad" panicked`: func(ctx workflow.Context) {
			workflow.Step(ctx, "bad", func(context.Context) (int, error) { panic("boom") })
		},
		"panicked: in a branch": func(ctx workflow.Context) { workflow.Go(ctx, func() (int, error) { panic("in a branch") }).Wait() },
		"used for two steps":    func(ctx workflow.Context) { visit(ctx, "first") },
		"1 to 256":              func(ctx workflow.Context) { visit(ctx, "") },
		"may be negative":       func(ctx workflow.Context) { visit(ctx, "x", workflow.Retry{MaxAttempts: -1}) },
		"has no signal":         func(ctx workflow.Context) { workflow.Await(ctx, "x", workflow.NewSignal[int]("approved"), 0) },
		"not known on any":      func(ctx workflow.Context) { visit(ctx, "x", workflow.NewLimit("unknown", 1)) },
		"workflow_test.go:":     func(workflow.Context) { (*workflow.Request[int, int])(nil).Answer(0) },
		"is reserved":           func(ctx workflow.Context) { visit(ctx, "undo:x") },
		"two Retry options":     func(ctx workflow.Context) { visit(ctx, "x", workflow.Retry{}, workflow.Retry{}) },
		"above its MaxPause":    func(ctx workflow.Context) { visit(ctx, "x", workflow.Retry{FirstPause: 2, MaxPause: 1}) },
		"one Limit":             func(ctx workflow.Context) { visit(ctx, "x", workflow.NewLimit("a", 1), workflow.NewLimit("b", 9)) },
		"two compensations":     func(ctx workflow.Context) { visit(ctx, "x", undoVisit.With(""), undoVisit.With("")) },
		"the zero value":        func(ctx workflow.Context) { visit(ctx, "x", workflow.Compensation{}) },
		`"parcel" is not known`: func(ctx workflow.Context) { visit(ctx, "x", workflow.Undo(parcel, "", "")) },
		"Options.UndoFuncs":     func(ctx workflow.Context) { visit(ctx, "x", workflow.NewUndoFunc[int]("undo", nil).With(0)) },
		"has no case":           func(ctx workflow.Context) { workflow.First(ctx, "x") },
		"and the result is a int": func(ctx workflow.Context) {
			workflow.Call(ctx, "x", note, "undone", "x", workflow.UndoWithResult(note, "undone"))
		},
		"Secret": func(ctx workflow.Context) {
			type lossy struct {
				Name   string
				Secret string `json:"-"`
			}
			workflow.Step(ctx, "x", func(context.Context) (lossy, error) { return lossy{}, nil })
		},
		"and is now for note of diary": func(ctx workflow.Context) { workflow.Call(ctx, "x", note, rand.Text(), "") },
		"inside a Step": func(ctx workflow.Context) {
			workflow.Step(ctx, "outer", func(context.Context) (string, error) { return visit(ctx, "inner") })
		},
		"in a goroutine": func(ctx workflow.Context) {
			var wg sync.WaitGroup
			for _, name := range []string{"a", "b"} {
				wg.Go(func() {
					workflow.Step(ctx, name, func(context.Context) (int, error) { time.Sleep(time.Second); return 0, nil })
				})
			}
			wg.Wait()
		},
		"cannot be stored": func(ctx workflow.Context) {
			workflow.Step(ctx, "large", func(context.Context) ([]byte, error) { return make([]byte, 1<<20), nil })
		},
		"wait for each other": func(ctx workflow.Context) {
			var f *workflow.Future[int]
			f = workflow.Go(ctx, func() (int, error) { return f.Wait() })
			f.Wait()
		},
		"use ContinueAsNew": func(ctx workflow.Context) {
			for i := range 6 {
				workflow.Step(ctx, fmt.Sprint(i), func(context.Context) ([]byte, error) { return make([]byte, 900<<10), nil })
			}
		},
	}
	var isFixed atomic.Bool
	w := workflow.New("wrong", func(ctx workflow.Context, mistake string) (string, error) {
		must(visit(ctx, "first", workflow.Undo(note, "undone", mistake)))
		if !isFixed.Load() {
			mistakes[mistake](ctx)
		}
		return "done", nil
	}, options)
	run(t, one, func(t *testing.T, c cluster, steps *world) {
		for why := range mistakes {
			must(0, w.Start(t.Context(), c, why, why))
		}
		for why := range mistakes {
			wantStatus(t, c, w, why, workflow.Paused, why)
		}
		want(t, "attempts of steps with wrong options", len(steps.ids["x"]), 0)
		isFixed.Store(true)
		for why := range mistakes {
			want(t, why, must(result(t, c, w, why)), "done")
		}
		want(t, "steps", len(steps.ids["first"]), len(mistakes))
		want(t, "compensations", diary(t, c, "undone"), "")
	}, w)
}

func TestFailedCompensationPausesTheRun(t *testing.T) {
	w := workflow.New("undo", func(ctx workflow.Context, _ string) (string, error) {
		visit(ctx, "a", workflow.Undo(note, "1", "a"))
		visit(ctx, "b", workflow.Undo(note, "1", "!b"))
		visit(ctx, "c", workflow.Undo(note, "1", "c"))
		_, err := workflow.Call(ctx, "call", note, "1", "!")
		return "", err
	}, options)
	run(t, one, func(t *testing.T, c cluster, world *world) {
		must(0, w.Start(t.Context(), c, "1", ""))
		c.Skip(time.Hour)
		wantStatus(t, c, w, "1", workflow.Paused, `compensation "undo:b" has failed, and is retried unless it is skipped: declined`)
		world.isFixed.Store(true)
		must(0, w.Resume(t.Context(), c, "1"))
		wantStatus(t, c, w, "1", workflow.Failed, `step "call": declined`)
		want(t, "calls", diary(t, c, "1"), "c !b a")
	}, w)
}

// A new program removes and reorders steps. Another one cannot decode a result, and is rolled back.
func TestNewProgramFinishesOldRuns(t *testing.T) {
	program := func(version int, steps string) *flow {
		o := options
		o.Version = version
		return workflow.New("order", func(ctx workflow.Context, fail string) (out string, _ error) {
			for _, name := range strings.Fields(steps) {
				switch name {
				case "await":
					workflow.Await(ctx, name, approved, 0)
				case "undo":
					visit(ctx, name, workflow.Undo(note, workflow.ID(ctx), "undone"))
				case "number":
					workflow.Step(ctx, "a", func(context.Context) (int, error) { return 1, nil })
				case "sleep":
					workflow.Sleep(ctx, "a", 0)
				default:
					out += must(visit(ctx, name))
				}
			}
			return fmt.Sprint(out, workflow.Version(ctx)), map[string]error{"fail": errDeclined}[fail]
		}, o)
	}
	w := program(1, "a undo b c await")
	o := chainmailtest.Options{Members: 1, Durable: true,
		Config: func(_ int, c *chainmail.Config) { c.Types = []actor.Registered{w, diaries} }}
	run(t, o, func(t *testing.T, c cluster, world *world) {
		ctx := t.Context()
		must(0, errors.Join(w.Start(ctx, c, "1", ""), w.Start(ctx, c, "2", "fail")))
		deploy := func(next *flow) {
			c.Skip(0)
			w = next
			c.Restart(0)
			c.Settle()
			must(0, errors.Join(w.Resume(ctx, c, "1"), w.Resume(ctx, c, "2")))
		}
		for why, wrong := range map[string]*flow{"the result of step": program(1, "number"), "another kind": program(1, "sleep"),
			"has only version 0": program(0, "")} {
			deploy(wrong)
			wantStatus(t, c, w, "1", workflow.Paused, why)
		}
		deploy(program(2, "c a"))
		want(t, "output", must(result(t, c, w, "1")), "ca1")
		wantStatus(t, c, w, "2", workflow.Failed, "declined")
		want(t, "compensations", diary(t, c, "2"), "undone")
		for step, ids := range world.ids {
			want(t, "attempts of "+step, len(ids), 2)
		}
	}, w)
}

// Work that has begun is interrupted and compensated, whether the run is canceled or a branch is left behind.
func TestInterruptedBranchesAreCompensated(t *testing.T) {
	child := workflow.New("child", func(ctx workflow.Context, key string) (string, error) {
		workflow.Call(ctx, "call", read, key, none{}, workflow.Undo(note, key, "child"))
		workflow.Sleep(ctx, "long", day)
		return "", nil
	}, options)
	w := workflow.New("parent", func(ctx workflow.Context, how string) (string, error) {
		workflow.Go(ctx, func() (string, error) { return workflow.Child(ctx, "child", child, how, how) })
		workflow.Go(ctx, func() (string, error) {
			workflow.Step(ctx, "slow", func(ctx context.Context) (none, error) {
				<-ctx.Done()
				return none{}, nil
			}, workflow.Undo(note, how, "slow"))
			return visit(ctx, "too late")
		})
		workflow.Sleep(ctx, "wait", 10*time.Second)
		return "", errDeclined
	}, options)
	run(t, three, func(t *testing.T, c cluster, world *world) {
		ctx := t.Context()
		must(0, errors.Join(w.Start(ctx, c, "fail", "fail"), w.Start(ctx, c, "cancel", "cancel"), w.Start(ctx, c, "end", "end")))
		for _, id := range []string{"fail", "cancel", "end"} {
			awaitSteps(t, c, w, id, workflow.Running, 3)
			awaitWait(t, c, child, id, "sleeps")
		}
		must(0, errors.Join(w.Cancel(ctx, c, "cancel"), w.Terminate(ctx, c, "end")))
		for id, status := range map[string]workflow.Status{"fail": workflow.Failed, "cancel": workflow.Canceled,
			"end": workflow.Terminated} {
			wantStatus(t, c, w, id, status, "")
			wantStatus(t, c, child, id, workflow.Canceled, "")
			want(t, id, diary(t, c, id), map[bool]string{true: "child", false: "child slow"}[id == "end"])
		}
		want(t, "steps", world.String(), "")
		events := map[string]float64{}
		for i := range c.Len() {
			for _, m := range c.Node(i).Admin().Metrics() {
				if m.Name == "chainmail_workflow_events_total" && m.Labels["type"] == "parent" && m.Value > 0 {
					events[m.Labels["event"]] += m.Value
				}
			}
		}
		want(t, "metrics", fmt.Sprint(events), "map[canceled:1 failed:1 started:3 step_succeeded:2 terminated:1]")
	}, w, child)
}

func TestLimitBoundsAttempts(t *testing.T) {
	limit := workflow.NewLimit("service", 3)
	var now, most, attempts atomic.Int32
	w := workflow.New("limited", func(ctx workflow.Context, _ string) (string, error) {
		return workflow.Step(ctx, "use", func(ctx context.Context) (string, error) {
			now.Add(1)
			defer now.Add(-1)
			// A slot is free at the instant at which its attempt is canceled, so count a moment later.
			if syncx.Sleep(ctx, time.Microsecond) && now.Load() > most.Load() {
				most.Store(now.Load())
			}
			syncx.Sleep(ctx, time.Second)
			return "", map[bool]error{true: errors.New("down")}[attempts.Add(1)%4 == 0]
		}, limit)
	}, options)
	run(t, three, func(t *testing.T, c cluster, _ *world) {
		ctx := t.Context()
		for i := range 20 {
			must(0, w.Start(ctx, c, fmt.Sprint(i), ""))
		}
		testenv.Eventually(t, "3 runs have a slot, and 17 wait", func() bool {
			return must(limit.Usage(ctx, c)) == workflow.Usage{Slots: 3, Used: 3, Waiting: 17}
		})
		saved := must(member.Of(c.Any()).List(ctx, raw.ListQuery{Type: "service", Backup: true})).Items[0]
		must(0, errors.Join(w.Terminate(ctx, c, "0"), w.Cancel(ctx, c, "10"), w.Resume(ctx, c, "11")))
		c.Restart(c.Owner("service", "all"))
		c.Settle()
		for i := range 20 {
			if _, err := result(t, c, w, fmt.Sprint(i)); (err != nil) != (i%10 == 0) {
				t.Errorf("run %d: got %v", i, err)
			}
		}
		want(t, "most attempts at once", most.Load(), 3)
		c.Skip(0)
		must(restoretest.Key(ctx, c.Any(), "service", "all", saved.Pages, true)) // its holders have ended
		c.Skip(2 * time.Minute)
		want(t, "usage", must(limit.Usage(ctx, c)), workflow.Usage{Slots: 3})
	}, w, limit)
}

// The calls together exceed the outbox.
func TestLargeFanOut(t *testing.T) {
	w := workflow.New("fan", func(ctx workflow.Context, _ string) (string, error) {
		var all []*workflow.Future[int]
		for i := range 120 {
			all = append(all, workflow.Go(ctx, func() (int, error) {
				return workflow.Call(ctx, fmt.Sprint(i), note, "1", strings.Repeat("x", 100<<10))
			}))
		}
		sum := 0
		for _, f := range all {
			sum += must(f.Wait())
		}
		return fmt.Sprint(sum), nil
	}, options)
	run(t, one, func(t *testing.T, c cluster, _ *world) {
		must(0, w.Start(t.Context(), c, "1", ""))
		want(t, "sum", must(result(t, c, w, "1")), fmt.Sprint(120*121/2))
	}, w)
}

// A run continues within a second of each crash, until it looks like the cause of the crashes.
func TestRunThatKillsItsMembersIsPaused(t *testing.T) {
	testenv.SkipIfShort(t)
	var running chan string
	w := workflow.New("fatal", func(ctx workflow.Context, _ string) (string, error) {
		return workflow.Step(ctx, "kill", func(ctx context.Context) (string, error) {
			if !actor.Dependency[*world](ctx).isFixed.Load() {
				select {
				case running <- actor.Current(ctx).Member():
				case <-ctx.Done():
				}
				<-ctx.Done()
			}
			return "done", nil
		})
	}, options)
	run(t, three, func(t *testing.T, c cluster, world *world) {
		running = make(chan string)
		must(0, w.Start(t.Context(), c, "1", ""))
		// A commit needs only a majority. For a next owner that has missed it, see core.TestMarkOutlivesItsOwner.
		testenv.Eventually(t, "all replicas have the run", func() bool {
			replicas := must(c.Any().Admin().Explain(t.Context(), "fatal", "1"))
			return !slices.ContainsFunc(replicas, func(x admin.Explanation) bool { return x.Pages == 0 })
		})
		for <-running; must(w.Describe(t.Context(), c, "1")).Status != workflow.Paused; c.Settle() {
			owner := c.Owner("fatal", "1")
			c.Kill(owner)
			select {
			case <-running:
			case <-time.After(time.Second):
				wantStatus(t, c, w, "1", workflow.Paused, "interrupted 10 times")
			}
			c.Restart(owner)
		}
		world.isFixed.Store(true)
		c.Skip(time.Hour)
		wantStatus(t, c, w, "1", workflow.Paused, "interrupted 10 times")
		must(0, w.Resume(t.Context(), c, "1"))
		want(t, "output", must(result(t, c, w, "1")), "done")
	}, w)
}

func TestInternalMethodsAreHidden(t *testing.T) {
	run(t, one, func(t *testing.T, c cluster, _ *world) {
		for _, a := range []actor.Asker{c, c.Client()} {
			for _, method := range []string{"@reply", "@due", "@grant"} {
				_, err := a.Invoke(t.Context(), rpc.Request{Type: "parcel", Key: "1", Method: method})
				wantError(t, err, rpc.ErrRejected)
			}
		}
	}, parcel)
}

func TestDefinitionErrors(t *testing.T) {
	f := func(workflow.Context, int) (int, error) { return 0, nil }
	for why, typ := range map[string]actor.Registered{
		"no function":             workflow.New[int, int]("w", nil, workflow.Options{}),
		"negative":                workflow.New("w", f, workflow.Options{Retention: -1}),
		"must be below":           workflow.New("w", f, workflow.Options{Errors: map[uint16]error{64500: errDeclined}}),
		"defined twice":           workflow.New("w", f, workflow.Options{Signals: []workflow.AnySignal{approved, approved}}),
		"cannot be sent":          workflow.New("w", func(workflow.Context, int) (chan int, error) { return nil, nil }, workflow.Options{}),
		"Timeout -1ns":            workflow.New("w", f, workflow.Options{Timeout: -1}),
		`"undo" is defined twice`: workflow.New("w", f, workflow.Options{UndoFuncs: []workflow.AnyUndoFunc{undoVisit, undoVisit}}),
		"at least 1":              workflow.NewLimit("l", 0),
		"cannot be a Pivot": workflow.New("w", f, workflow.Options{UndoFuncs: []workflow.AnyUndoFunc{
			workflow.NewUndoFunc("u", undoOutside, workflow.Pivot{})}}),
	} {
		if err := actor.Check(typ); err == nil || !strings.Contains(err.Error(), why) {
			t.Errorf("got %v, want %q", err, why)
		}
	}
}

// A step that a new program has removed releases its slot, which a later step needs.
func TestRemovedStepFreesItsSlot(t *testing.T) {
	limit := workflow.NewLimit("service", 1)
	program := func(version string) *flow {
		return workflow.New("order", func(ctx workflow.Context, _ string) (string, error) {
			if version == "old" {
				workflow.Go(ctx, func() (none, error) {
					return workflow.Step(ctx, "old", func(ctx context.Context) (none, error) {
						<-ctx.Done()
						return none{}, ctx.Err()
					}, limit)
				})
			}
			workflow.Sleep(ctx, "wait", time.Minute)
			return visit(ctx, "new", limit)
		}, options)
	}
	w := program("old")
	o := chainmailtest.Options{Members: 1, Durable: true,
		Config: func(_ int, c *chainmail.Config) { c.Types = []actor.Registered{w, limit} }}
	run(t, o, func(t *testing.T, c cluster, _ *world) {
		must(0, w.Start(t.Context(), c, "1", ""))
		testenv.Eventually(t, "the old step has its slot", func() bool {
			return slices.Contains(must(w.Describe(t.Context(), c, "1")).WaitsFor, `step "old" is in attempt 1`)
		})
		w = program("new")
		c.Restart(0)
		want(t, "output", must(result(t, c, w, "1")), "new")
	})
}

// The key of a start that was refused becomes idle.
func TestRefusedStartLeavesNothing(t *testing.T) {
	o := chainmailtest.Options{Members: 1, Config: func(_ int, c *chainmail.Config) { c.Limits.State = 20_000 }}
	run(t, o, func(t *testing.T, c cluster, _ *world) {
		wantError(t, parcel.Start(t.Context(), c, "1", strings.Repeat("x", 19_950)), rpc.ErrRejected)
		time.Sleep(5 * time.Second)
		want(t, "activations", c.Any().Admin().Members(t.Context())[0].Activations, 0)
	}, parcel)
}

// A compensation that is a workflow is retried after an error, and keeps the ID of its step.
func TestFailedCompensationKeepsItsStepID(t *testing.T) {
	refund := workflow.New("refund", func(ctx workflow.Context, _ string) (string, error) {
		return workflow.Step(ctx, "refund", func(ctx context.Context) (string, error) {
			w := actor.Dependency[*world](ctx)
			w.add(ctx, "refund")
			return "", map[bool]error{false: errDeclined}[w.isFixed.Load()]
		})
	}, options)
	w := workflow.New("order", func(ctx workflow.Context, _ string) (string, error) {
		workflow.Call(ctx, "pay", note, "1", "", workflow.Undo(refund, "refund", ""))
		_, err := workflow.Call(ctx, "invalid key", note, "", "")
		return "", err
	}, options)
	run(t, one, func(t *testing.T, c cluster, world *world) {
		must(0, w.Start(t.Context(), c, "1", ""))
		wantStatus(t, c, refund, "refund", workflow.Paused, "declined")
		wantStatus(t, c, w, "1", workflow.Compensating, "waits for the run refund/refund")
		world.isFixed.Store(true)
		c.Skip(time.Minute)
		wantStatus(t, c, w, "1", workflow.Failed, "key of type")
		want(t, "attempts", world.String(), "refund refund")
		want(t, "IDs", len(slices.Compact(world.ids["refund"])), 1)
	}, w, refund)
}

// Many parents share a child with a large output. A parent whose start has failed does not cancel it.
func TestSharedChild(t *testing.T) {
	child := workflow.New("child", func(ctx workflow.Context, _ string) (string, error) {
		workflow.Sleep(ctx, "wait", time.Hour)
		return strings.Repeat("x", 1000<<10), nil
	}, options)
	w := workflow.New("parent", func(ctx workflow.Context, input string) (string, error) {
		f := workflow.Go(ctx, func() (string, error) { return workflow.Child(ctx, "child", child, "shared", input) })
		if input != "" {
			return visit(ctx, "leave")
		}
		out, err := f.Wait()
		return fmt.Sprint(len(out)), err
	}, options)
	run(t, one, func(t *testing.T, c cluster, _ *world) {
		for i := range 12 {
			must(0, w.Start(t.Context(), c, fmt.Sprint(i), ""))
		}
		c.Skip(0)
		must(0, c.Any().Admin().Messages().Pause(t.Context()))
		must(0, w.Start(t.Context(), c, "other", "another input"))
		awaitSteps(t, c, w, "other", workflow.Waiting, 1)
		must(0, c.Any().Admin().Messages().Resume(t.Context()))
		c.Skip(2 * time.Hour)
		for i := range 12 {
			want(t, "output", must(result(t, c, w, fmt.Sprint(i))), fmt.Sprint(1000<<10))
		}
	}, w, child)
}

// A run ends although an operator discards its call, and although it ignores a cancellation and continues as new.
func TestRunsEndAfterDiscardAndCancel(t *testing.T) {
	w := workflow.New("loop", func(ctx workflow.Context, key string) (string, error) {
		if _, err := workflow.Call(ctx, "call", note, key, ""); errors.Is(err, rpc.ErrUnknownOutcome) {
			return "", err
		}
		workflow.Sleep(ctx, "wait", day)
		return "", workflow.ContinueAsNew(key)
	}, options)
	run(t, one, func(t *testing.T, c cluster, _ *world) {
		ctx, messages := t.Context(), c.Any().Admin().Messages()
		must(0, errors.Join(messages.Pause(ctx), w.Start(ctx, c, "1", "a"), w.Start(ctx, c, "2", "b")))
		awaitSteps(t, c, w, "1", workflow.Waiting, 1)
		awaitSteps(t, c, w, "2", workflow.Waiting, 1)
		must(0, messages.DiscardQueue(ctx, admin.Address{Type: "loop", Key: "1"}, admin.Address{Type: "diary", Key: "a"}))
		must(0, errors.Join(w.Cancel(ctx, c, "2"), messages.Resume(ctx)))
		wantStatus(t, c, w, "1", workflow.Failed, "discarded")
		wantStatus(t, c, w, "2", workflow.Canceled, "canceled")
	}, w)
}

// A member refuses an input with a field that it does not know, and a start with an unset new field is a repeat.
func TestInputGainsAField(t *testing.T) {
	type before struct{ A int }
	type after struct{ A, B int }
	older := workflow.New("order", func(ctx workflow.Context, _ before) (int, error) {
		workflow.Sleep(ctx, "s", day)
		return 0, nil
	}, options)
	newer := workflow.New("order", func(_ workflow.Context, in after) (int, error) { return in.B, nil }, options)
	var deployed actor.Registered = older
	o := chainmailtest.Options{Members: 1, Durable: true,
		Config: func(_ int, c *chainmail.Config) { c.Types = []actor.Registered{deployed} }}
	run(t, o, func(t *testing.T, c cluster, _ *world) {
		must(0, older.Start(t.Context(), c, "1", before{1}))
		want(t, "unknown field", errors.Is(newer.Start(t.Context(), c, "2", after{1, 2}), rpc.ErrRejected), true)
		c.Skip(0)
		deployed = newer
		c.Restart(0)
		c.Skip(day)
		want(t, "repeated start", must(newer.Run(t.Context(), c, "1", after{A: 1})), 0)
		want(t, "known field", must(newer.Run(t.Context(), c, "2", after{1, 2})), 2)
	})
}
