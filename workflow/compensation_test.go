package workflow_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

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

// A compensation that is a workflow has a fallback, a child, and a step that fails for an hour.
func TestRetriedCompensationRepeatsNothing(t *testing.T) {
	o := options
	o.Retention = time.Second // shorter than the pauses between its retries
	pay := func(ctx workflow.Context, who string) error {
		_, cardErr := workflow.Call(ctx, "card", note, who, "!card")
		if cardErr != nil {
			must(workflow.Call(ctx, "cash", note, who, "cash"))
		}
		if _, err := workflow.Call(ctx, "mail", note, who, "!mail"); err != nil {
			if who == "inner" {
				must(visit(ctx, "alert"))
			}
			return errors.Join(cardErr, err)
		}
		return nil
	}
	inner := workflow.New("inner", func(ctx workflow.Context, _ string) (string, error) { return "", pay(ctx, "inner") }, o)
	refund := workflow.New("refund", func(ctx workflow.Context, _ string) (string, error) {
		child := workflow.Go(ctx, func() (string, error) { return workflow.Child(ctx, "child", inner, "1", "") })
		if err := pay(ctx, "outer"); err != nil {
			return "", err
		}
		return child.Wait()
	}, o)
	w := workflow.New("order", func(ctx workflow.Context, _ string) (string, error) {
		must(visit(ctx, "pay", workflow.Undo(refund, "", "")))
		return "", errDeclined
	}, options)
	run(t, one, func(t *testing.T, c cluster, world *world) {
		must(0, w.Start(t.Context(), c, "1", ""))
		c.Skip(time.Hour)
		world.isFixed.Store(true)
		c.Skip(time.Hour)
		wantStatus(t, c, inner, "1", workflow.Paused, `resume it to retry step "mail"`)
		must(0, inner.Resume(t.Context(), c, "1"))
		wantStatus(t, c, w, "1", workflow.Failed, "declined")
		want(t, "calls of the compensation", diary(t, c, "outer"), "cash !mail")
		want(t, "calls of its child", diary(t, c, "inner"), "cash !mail")
		want(t, "steps", world.String(), "pay alert")
	}, w, refund, inner)
}

// The program changes while a run waits for a child. The new one fails at once, and lacks the UndoFunc.
func TestNewProgramLosesNoCompensation(t *testing.T) {
	payment := workflow.New("payment", func(ctx workflow.Context, _ string) (string, error) {
		workflow.Sleep(ctx, "bank", day)
		return "receipt", nil
	}, options)
	older := workflow.New("order", func(ctx workflow.Context, _ string) (string, error) {
		must(visit(ctx, "hold", undoVisit.With("release")))
		return workflow.Child(ctx, "pay", payment, "", "", workflow.UndoWithResult(note, "refunds"))
	}, options)
	newer := workflow.New("order", func(workflow.Context, string) (string, error) { return "", errDeclined }, workflow.Options{})
	var d deployment
	run(t, d.options(), func(t *testing.T, c cluster, world *world) {
		must(0, older.Start(t.Context(), c, "1", ""))
		c.Skip(0)
		d.deploy(c, newer, payment)
		c.Skip(day)
		wantStatus(t, c, newer, "1", workflow.Paused, `needs "undo" in Options.UndoFuncs`)
		want(t, "refunds", diary(t, c, "refunds"), "receipt")
		d.deploy(c, older, payment)
		c.Skip(time.Minute)
		wantStatus(t, c, older, "1", workflow.Failed, "declined")
		want(t, "steps", world.String(), "hold release")
	}, older, payment)
}

func TestUndoFuncGetsTheIDOfItsStep(t *testing.T) {
	var undone []string
	refund := workflow.NewUndoFunc("refund", func(_ context.Context, stepID string, _ none) error {
		undone = append(undone, stepID)
		return nil
	})
	w := workflow.New("order", func(ctx workflow.Context, _ string) (string, error) {
		must(visit(ctx, "charge", refund.With(none{})))
		return visit(ctx, "never", workflow.Undo(note, "", "its key is invalid"))
	}, workflow.Options{UndoFuncs: []workflow.AnyUndoFunc{refund}})
	run(t, chainmailtest.Options{Members: 1, CrashAfterEachStep: true}, func(t *testing.T, c cluster, world *world) {
		_, err := w.Run(t.Context(), c, "1", "")
		want(t, "the error names the invalid compensation", strings.Contains(fmt.Sprint(err), "its compensation"), true)
		want(t, "steps", world.String(), "charge charge")
		want(t, "undone steps", fmt.Sprint(undone), fmt.Sprint(world.ids["charge"]))
	}, w)
}

func TestSkipIsRecorded(t *testing.T) {
	w := workflow.New("order", func(ctx workflow.Context, _ string) (string, error) {
		visit(ctx, "a", workflow.Undo(note, "1", "a"))
		visit(ctx, "b", undoVisit.With("!b"))
		visit(ctx, "c", workflow.Undo(parcel, "c", "lost"))
		return "", errDeclined
	}, options)
	run(t, one, func(t *testing.T, c cluster, _ *world) {
		ctx := t.Context()
		must(0, w.Start(ctx, c, "1", ""))
		wantStatus(t, c, parcel, "c", workflow.Paused, "declined")
		must(0, parcel.Terminate(ctx, c, "c"))
		c.Skip(8 * day) // a new run with that ID would repeat its steps
		must(0, w.Resume(ctx, c, "1"))
		wantStatus(t, c, w, "1", workflow.Paused, "was stopped")
		wantError(t, w.Skip(ctx, c, "1", "undo:a"), rpc.ErrRejected)
		for range 2 {
			must(0, w.Skip(ctx, c, "1", "undo:c"))
			wantStatus(t, c, w, "1", workflow.Paused, `"undo:b" has failed`)
		}
		must(0, w.Skip(ctx, c, "1", "undo:b"))
		h := wantStatus(t, c, w, "1", workflow.Failed, "declined")
		want(t, "skipped", h.Skipped, 2)
		want(t, "status of undo:b", statusOf(h, "undo:b"), workflow.Skipped)
		want(t, "calls", diary(t, c, "1"), "a")
	}, w, parcel)
}

// Nobody knows whether a discarded call has taken effect, so an operator decides about its compensation.
func TestUnknownOutcomeWaitsForTheOperator(t *testing.T) {
	w := workflow.New("order", func(ctx workflow.Context, _ string) (string, error) {
		_, err := workflow.Call(ctx, "pay", note, "1", "pay", workflow.Undo(note, "1", "refund"))
		return "", err
	}, options)
	run(t, one, func(t *testing.T, c cluster, _ *world) {
		ctx, messages := t.Context(), c.Any().Admin().Messages()
		must(0, errors.Join(messages.Pause(ctx), w.Start(ctx, c, "1", "")))
		awaitSteps(t, c, w, "1", workflow.Waiting, 1)
		must(0, messages.DiscardQueue(ctx, admin.Address{Type: "order", Key: "1"}, admin.Address{Type: "diary", Key: "1"}))
		must(0, messages.Resume(ctx))
		c.Skip(day)
		wantStatus(t, c, w, "1", workflow.Paused, "not known whether")
		want(t, "calls", diary(t, c, "1"), "")
		must(0, w.Resume(ctx, c, "1"))
		wantStatus(t, c, w, "1", workflow.Failed, "discarded")
		want(t, "calls", diary(t, c, "1"), "refund")
	}, w)
}

// Each run is stuck in another way, and ignores the errors of its steps.
func TestCancelEndsEveryRun(t *testing.T) {
	var testEnded chan struct{}
	busy := actor.NewType("busy", actor.Options[none]{})
	refuse := actor.Handle(busy, "refuse", func(context.Context, *none, none) (none, error) { return none{}, rpc.ErrUnavailable })
	once := func(ctx workflow.Context, f func() string) {
		id := workflow.ID(ctx)
		workflow.Step(ctx, "x", func(ctx context.Context) (string, error) {
			actor.Dependency[*world](ctx).add(ctx, id)
			return f(), nil
		}, workflow.Retry{MaxAttempts: 1})
	}
	ways := map[string]func(workflow.Context){
		"function panicked":       func(workflow.Context) { panic("boom") },
		"outside a step":          func(workflow.Context) { <-testEnded },
		"no attempt is left":      func(ctx workflow.Context) { once(ctx, func() string { panic("boom") }) },
		"result cannot be stored": func(ctx workflow.Context) { once(ctx, func() string { return strings.Repeat("x", 1<<20) }) },
		"is in attempt 1":         func(ctx workflow.Context) { once(ctx, func() string { <-testEnded; return "" }) },
		"waits for refuse of busy/": func(ctx workflow.Context) {
			workflow.Call(ctx, "x", refuse, "1", none{}, workflow.Undo(note, workflow.ID(ctx), "wrong"))
		},
		"has no room": func(ctx workflow.Context) {
			once(ctx, func() string { return strings.Repeat("x", 64<<10) })
			visit(ctx, "next")
		},
	}
	w := workflow.New("order", func(ctx workflow.Context, way string) (string, error) {
		must(workflow.Call(ctx, "pay", note, way, "pay", workflow.Undo(note, way, "refund")))
		ways[way](ctx)
		return "", nil
	}, options)
	run(t, small, func(t *testing.T, c cluster, world *world) {
		testEnded = make(chan struct{})
		defer close(testEnded)
		for way := range ways {
			must(0, w.Start(t.Context(), c, way, way))
		}
		time.Sleep(32 * time.Second) // the watchdog fires, and paused runs are retried
		for way := range ways {
			if h := must(w.Describe(t.Context(), c, way)); !strings.Contains(fmt.Sprint(h.Error, h.WaitsFor), way) {
				t.Errorf("got %+v, want %q", h.Info, way)
			}
			must(0, w.Cancel(t.Context(), c, way))
		}
		must(0, w.Skip(t.Context(), c, "is in attempt 1", "x")) // the refund would wait for it
		for way := range ways {
			_, err := result(t, c, w, way)
			wantError(t, err, workflow.ErrCanceled)
			want(t, way, diary(t, c, way), "pay refund")
		}
		for way, attempts := range world.ids {
			want(t, "attempts of "+way, len(attempts), 1)
		}
	}, w, busy)
}

// A step without a compensation succeeds although the run is canceled. If it is the last, so does the run.
func TestCancelDuringTheLastStepIsTooLate(t *testing.T) {
	w := workflow.New("order", func(ctx workflow.Context, id string) (string, error) {
		must(visit(ctx, "pay", workflow.Undo(note, id, "refund")))
		workflow.Step(ctx, "ship", func(ctx context.Context) (none, error) { <-ctx.Done(); return none{}, nil })
		if id == "more" {
			visit(ctx, "more")
		} else if id == "loop" {
			return "", workflow.ContinueAsNew(id)
		}
		return "", nil
	}, options)
	run(t, one, func(t *testing.T, c cluster, world *world) {
		for id, status := range map[string]workflow.Status{"last": workflow.Succeeded, "more": workflow.Canceled,
			"loop": workflow.Canceled} {
			must(0, w.Start(t.Context(), c, id, id))
			awaitWait(t, c, w, id, "ship")
			must(0, w.Cancel(t.Context(), c, id))
			result(t, c, w, id)
			wantStatus(t, c, w, id, status, "")
			want(t, "is refunded", diary(t, c, id) != "", id == "more")
		}
		want(t, "steps", world.String(), "pay pay pay")
	}, w)
}

func TestDeadlineOutlastsContinueAsNew(t *testing.T) {
	o := options
	o.Timeout = 150 * time.Minute
	w := workflow.New("loop", func(ctx workflow.Context, _ string) (string, error) {
		must(visit(ctx, "hold", undoVisit.With("release")))
		workflow.Sleep(ctx, "hour", time.Hour)
		return "", workflow.ContinueAsNew("")
	}, o)
	run(t, one, func(t *testing.T, c cluster, world *world) {
		must(0, w.Start(t.Context(), c, "1", ""))
		c.Skip(o.Timeout)
		wantStatus(t, c, w, "1", workflow.Canceled, "deadline")
		_, err := result(t, c, w, "1")
		wantError(t, err, workflow.ErrDeadline)
		want(t, "steps", world.String(), "hold hold hold release")
	}, w)
}

func TestCancelOfASharedChild(t *testing.T) {
	child := workflow.New("child", func(ctx workflow.Context, _ string) (string, error) {
		return workflow.Await(ctx, "wait", approved, 0)
	}, options)
	w := workflow.New("parent", func(ctx workflow.Context, id string) (string, error) {
		if id == "undone" {
			return workflow.Child(ctx, "child", child, id, "", workflow.Undo(note, id, ""))
		}
		return workflow.Child(ctx, "child", child, id, "")
	}, options)
	run(t, one, func(t *testing.T, c cluster, _ *world) {
		ctx := t.Context()
		must(0, child.Start(ctx, c, "foreign", ""))
		for id, end := range map[string]workflow.Status{"foreign": workflow.Waiting, "own": workflow.Canceled} {
			must(0, errors.Join(w.Start(ctx, c, id+"1", id), w.Start(ctx, c, id+"2", id)))
			for _, parent := range []string{id + "1", id + "2"} {
				wantStatus(t, c, child, id, workflow.Waiting, "")
				must(0, w.Cancel(ctx, c, parent))
				wantStatus(t, c, w, parent, workflow.Canceled, "")
			}
			wantStatus(t, c, child, id, end, "")
		}
		// If this child continued for the others, nobody would undo it.
		must(0, w.Start(ctx, c, "starter", "undone"))
		c.Skip(0)
		must(0, errors.Join(child.Start(ctx, c, "undone", ""), w.Cancel(ctx, c, "starter")))
		wantStatus(t, c, child, "undone", workflow.Canceled, "")
	}, w, child)
}

// A new program drops a workflow. One of its runs has the slot of a limit, and one waits for it.
func TestDroppedWorkflowBlocksNoOther(t *testing.T) {
	limit := workflow.NewLimit("one", 1)
	old := workflow.New("old", func(ctx workflow.Context, _ string) (string, error) {
		return workflow.Step(ctx, "work", func(ctx context.Context) (string, error) { <-ctx.Done(); return "", ctx.Err() }, limit)
	}, options)
	w := workflow.New("new", func(ctx workflow.Context, child string) (string, error) {
		if child != "" {
			return workflow.Child(ctx, "child", old, child, "")
		}
		return visit(ctx, "work", limit)
	}, options)
	var d deployment
	run(t, d.options(), func(t *testing.T, c cluster, _ *world) {
		ctx := t.Context()
		must(0, w.Start(ctx, c, "parent", "1"))
		awaitWait(t, c, old, "1", "attempt")
		must(0, old.Start(ctx, c, "2", ""))
		testenv.Eventually(t, "a step waits for the slot", func() bool { return must(limit.Usage(ctx, c)).Waiting == 1 })
		d.deploy(c, w, limit)
		must(0, errors.Join(w.Cancel(ctx, c, "parent"), w.Start(ctx, c, "limited", "")))
		want(t, "output", must(result(t, c, w, "limited")), "work")
		_, err := result(t, c, w, "parent")
		wantError(t, err, workflow.ErrCanceled)
	}, w, old, limit)
}

// Each order has a compensation with the same ID and input. Only the first can start that run.
func TestCompensationJoinsNoForeignRun(t *testing.T) {
	refund := workflow.New("refund", func(ctx workflow.Context, _ string) (string, error) {
		must(visit(ctx, "refund"))
		return workflow.Await(ctx, "wait", approved, 0)
	}, workflow.Options{Signals: options.Signals, Retention: time.Minute})
	w := workflow.New("order", func(ctx workflow.Context, _ string) (string, error) {
		var target workflow.Target[string] = refund
		if workflow.ID(ctx) == "starter" {
			target = refund.Starter
		}
		must(visit(ctx, "pay", workflow.Undo(target, "ada", "")))
		return "", errDeclined
	}, options)
	run(t, one, func(t *testing.T, c cluster, world *world) {
		ctx, messages := t.Context(), c.Any().Admin().Messages()
		const why = "refund/ada was not started by this compensation"
		for _, id := range []string{"first", "during"} {
			must(0, w.Start(ctx, c, id, ""))
			c.Skip(0)
		}
		wantStatus(t, c, w, "during", workflow.Paused, why)
		must(0, w.Skip(ctx, c, "during", "undo:pay"))
		must(0, approved.Send(ctx, c, refund, "ada", ""))
		wantStatus(t, c, refund, "ada", workflow.Succeeded, "")
		wantStatus(t, c, w, "first", workflow.Failed, "declined")

		must(0, errors.Join(messages.Pause(ctx), w.Start(ctx, c, "after", ""), w.Start(ctx, c, "starter", "")))
		awaitWait(t, c, w, "after", "undo:pay")
		must(0, errors.Join(w.Resume(ctx, c, "after"), messages.Resume(ctx))) // it asks for the outcome too
		wantStatus(t, c, w, "starter", workflow.Paused, why)
		wantStatus(t, c, w, "after", workflow.Paused, why)
		must(0, w.Skip(ctx, c, "starter", "undo:pay"))
		c.Skip(3 * time.Minute) // the ID is free again
		want(t, "refunds", len(world.ids["refund"]), 2)
	}, w, refund)
}

// A restore makes a run send its compensation again, with another tag.
func TestRepeatedCompensationJoinsItsOwnRun(t *testing.T) {
	w := workflow.New("order", func(ctx workflow.Context, _ string) (string, error) {
		must(visit(ctx, "pay", workflow.Undo(parcel, "ada", "refund")))
		workflow.Sleep(ctx, "wait", day)
		return "", nil
	}, options)
	run(t, one, func(t *testing.T, c cluster, world *world) {
		ctx := t.Context()
		must(0, w.Start(ctx, c, "1", ""))
		c.Skip(0)
		saved := must(member.Of(c.Any()).List(ctx, raw.ListQuery{Type: "order", Backup: true})).Items[0]
		must(0, w.Cancel(ctx, c, "1"))
		wantStatus(t, c, w, "1", workflow.Canceled, "")
		must(restoretest.Key(ctx, c.Any(), "order", "1", saved.Pages, true))
		must(0, approved.Send(ctx, c, w, "1", "")) // takes a number, so that the tag differs
		must(0, w.Cancel(ctx, c, "1"))
		wantStatus(t, c, w, "1", workflow.Canceled, "")
		want(t, "steps", world.String(), "pay refund")
	}, w, parcel)
}

// The run is told to stop in each way, at each time around a step that cannot be undone.
func TestRunIsNotCanceledAfterItsPivot(t *testing.T) {
	carrier := workflow.New("carrier", func(ctx workflow.Context, _ string) (string, error) {
		workflow.Sleep(ctx, "drive", 10*time.Second)
		return "", nil
	}, options)
	ship := func(ctx workflow.Context, kind string) (string, error) {
		id := workflow.ID(ctx)
		must(workflow.Call(ctx, "pay", note, id, "pay", workflow.Undo(note, id, "refund")))
		workflow.Sleep(ctx, "pack", 10*time.Second)
		if kind == "child" {
			must(workflow.Child(ctx, "ship", carrier, "", "", workflow.Pivot{}))
		} else {
			must(workflow.Step(ctx, "ship", func(ctx context.Context) (none, error) {
				syncx.Sleep(ctx, 10*time.Second)
				return none{}, ctx.Err()
			}, workflow.Pivot{}))
		}
		workflow.Sleep(ctx, "deliver", 10*time.Second)
		_, err := workflow.Call(ctx, "mail", note, id, "mail")
		return "", err
	}
	for _, x := range []struct {
		after  time.Duration
		status workflow.Status
		calls  string
	}{
		{5 * time.Second, workflow.Canceled, "pay refund"},
		{15 * time.Second, workflow.Succeeded, "pay mail"},
		{25 * time.Second, workflow.Succeeded, "pay mail"},
	} {
		w := workflow.New("order", ship, options)
		timed := workflow.New("timed", ship, workflow.Options{Timeout: x.after})
		parent := workflow.New("parent", func(ctx workflow.Context, kind string) (string, error) {
			return workflow.Child(ctx, "order", w, "left "+kind, kind)
		}, options)
		var d deployment
		run(t, d.options(), func(t *testing.T, c cluster, _ *world) {
			ctx, kinds := t.Context(), []string{"step", "child"}
			for _, kind := range kinds {
				must(0, errors.Join(w.Start(ctx, c, kind, kind), timed.Start(ctx, c, "timed "+kind, kind),
					parent.Start(ctx, c, kind, kind)))
			}
			time.Sleep(x.after)
			for _, kind := range kinds {
				must(0, errors.Join(w.Cancel(ctx, c, kind), parent.Cancel(ctx, c, kind)))
			}
			if x.status == workflow.Succeeded {
				awaitWait(t, c, w, "step", `cannot be canceled, because step "ship" has begun`)
			}
			d.deploy(c, w, timed, parent, carrier)
			for _, kind := range kinds {
				for id, w := range map[string]*flow{kind: w, "timed " + kind: timed, "left " + kind: w} {
					result(t, c, w, id)
					wantStatus(t, c, w, id, x.status, "")
					want(t, fmt.Sprint("calls of ", id, " after ", x.after), diary(t, c, id), x.calls)
				}
			}
		}, w, timed, parent, carrier)
	}
}

func TestCancelAfterThePivotEndsALoop(t *testing.T) {
	w := workflow.New("monthly", func(ctx workflow.Context, _ string) (string, error) {
		must(workflow.Call(ctx, "bill", note, "1", "bill", workflow.Pivot{}, workflow.Undo(note, "1", "refund")))
		workflow.Sleep(ctx, "month", 30*day)
		return "", workflow.ContinueAsNew("")
	}, options)
	run(t, one, func(t *testing.T, c cluster, _ *world) {
		must(0, w.Start(t.Context(), c, "1", ""))
		c.Skip(day)
		must(0, w.Cancel(t.Context(), c, "1"))
		c.Skip(30 * day)
		wantStatus(t, c, w, "1", workflow.Canceled, "canceled")
		want(t, "calls", diary(t, c, "1"), "bill")
	}, w)
}
