package workflow_test

import (
	"context"
	"errors"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/internal/machine"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/test/restoretest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
	"chainmail/workflow"
)

// hang returns a function for a Step whose first attempt ignores its context, and takes effect once
// *release is closed. The later ones succeed at once, without an effect.
func hang(release *chan struct{}, hasBegun *atomic.Bool) func(context.Context) (string, error) {
	return func(ctx context.Context) (string, error) {
		if !hasBegun.Swap(true) {
			<-*release
			actor.Dependency[*world](ctx).add(ctx, "charge")
		}
		return "", nil
	}
}

// others returns the indexes of three members without the given one.
func others(member int) []int { return []int{(member + 1) % 3, (member + 2) % 3} }

// startOrder starts the run "1" of the workflow "order", and returns its owner once a step has begun.
func startOrder(t *testing.T, c cluster, w *flow, hasBegun *atomic.Bool) (owner int) {
	must(0, w.Start(t.Context(), c, "1", ""))
	testenv.Eventually(t, "the step has begun", hasBegun.Load)
	return c.Owner("order", "1")
}

// chargingOrder returns a workflow that charges, and waits to be canceled.
func chargingOrder(charge func(context.Context) (string, error), retry workflow.Retry) *flow {
	return workflow.New("order", func(ctx workflow.Context, _ string) (string, error) {
		if _, err := workflow.Step(ctx, "charge", charge, retry, undoVisit.With("refund")); err != nil {
			return "", err
		}
		return workflow.Await(ctx, "wait", approved, 0)
	}, options)
}

func TestCompensationWaitsForARunningAttempt(t *testing.T) {
	testenv.SkipIfShort(t)
	awaitRetry := func(t *testing.T, c actor.Asker, w *flow) {
		testenv.Eventually(t, "a later attempt has succeeded", func() bool {
			h, _ := w.Describe(t.Context(), c, "1")
			return statusOf(h, "charge") == workflow.Succeeded
		})
	}
	for name, x := range map[string]struct {
		cluster chainmailtest.Options
		retry   workflow.Retry
		disturb func(t *testing.T, c cluster, w *flow, owner int)
	}{
		"canceled": {one, workflow.Retry{}, func(*testing.T, cluster, *flow, int) {}},
		"failed by its timeout": {one, workflow.Retry{Timeout: time.Second, MaxAttempts: 1},
			func(t *testing.T, c cluster, w *flow, _ int) { awaitWait(t, c, w, "1", "may still be running") }},
		"retried and evicted": {one, workflow.Retry{Timeout: time.Second}, func(t *testing.T, c cluster, w *flow, _ int) {
			awaitRetry(t, c, w)
			time.Sleep(10 * time.Second) // beyond the idle time of a run
		}},
		"moved": {one, workflow.Retry{}, func(t *testing.T, c cluster, w *flow, owner int) {
			for c.Owner("order", "1") == owner {
				c.Add(1)
			}
			awaitRetry(t, c, w)
		}},
		"closed": {three, workflow.Retry{}, func(t *testing.T, c cluster, w *flow, owner int) {
			c.Stop(owner)
			awaitRetry(t, c, w)
		}},
		"closed and started in the same process": {chainmailtest.Options{Members: 1, Durable: true}, workflow.Retry{},
			func(t *testing.T, c cluster, w *flow, owner int) {
				c.Stop(owner)
				c.Restart(owner)
				awaitRetry(t, c, w)
			}},
		"left": {three, workflow.Retry{}, func(t *testing.T, c cluster, w *flow, owner int) {
			c.Change(1, owner)
			awaitRetry(t, c, w)
		}},
		"cut off": {three, workflow.Retry{}, func(t *testing.T, c cluster, w *flow, owner int) {
			c.Partition([]int{owner}, others(owner))
			awaitRetry(t, c.Node(others(owner)[0]), w)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			var release chan struct{}
			var hasBegun atomic.Bool
			w := chargingOrder(hang(&release, &hasBegun), x.retry)
			run(t, x.cluster, func(t *testing.T, c cluster, world *world) {
				release = make(chan struct{})
				owner := startOrder(t, c, w, &hasBegun)
				x.disturb(t, c, w, owner)
				node := c.Node((owner + 1) % c.Len())
				must(0, w.Cancel(t.Context(), node, "1"))
				time.Sleep(70 * time.Second)
				waits := strings.Join(must(w.Describe(t.Context(), node, "1")).WaitsFor, "; ")
				if !strings.Contains(waits, `step "charge"`) || !strings.Contains(waits, "compensations wait") {
					t.Errorf("got the waits %q, want that for the attempt", waits)
				}
				close(release)
				c.Heal()
				result(t, c, w, "1")
				want(t, "steps", world.String(), "charge refund")
			}, w)
		})
	}
}

// The member stays away, but its attempt has returned when its context ended.
func TestCloseDoesNotDelayACompensation(t *testing.T) {
	var hasBegun atomic.Bool
	w := chargingOrder(func(ctx context.Context) (string, error) {
		hasBegun.Store(true)
		<-ctx.Done()
		return "", ctx.Err()
	}, workflow.Retry{})
	run(t, three, func(t *testing.T, c cluster, world *world) {
		c.Stop(startOrder(t, c, w, &hasBegun))
		must(0, w.Cancel(t.Context(), c, "1"))
		ctx, done := context.WithTimeout(t.Context(), 20*time.Second)
		defer done()
		w.Result(ctx, c, "1")
		want(t, "steps", world.String(), "refund")
	}, w)
}

// The snapshot is older than the attempt, which runs on a former owner.
func TestRestoredRunWaitsForARunningAttempt(t *testing.T) {
	for _, name := range []string{"running", "moved", "terminated"} {
		t.Run(name, func(t *testing.T) {
			var release chan struct{}
			var hasBegun atomic.Bool
			w := workflow.New("order", func(ctx workflow.Context, _ string) (string, error) {
				workflow.Sleep(ctx, "first", time.Second)
				must(workflow.Step(ctx, "charge", hang(&release, &hasBegun), undoVisit.With("refund")))
				workflow.Sleep(ctx, "pack", time.Minute)
				return "", errDeclined
			}, options)
			run(t, one, func(t *testing.T, c cluster, world *world) {
				release = make(chan struct{})
				must(0, w.Start(t.Context(), c, "1", ""))
				saved := must(member.Of(c.Any()).List(t.Context(), raw.ListQuery{Type: "order", Limit: 1, Backup: true})).Items[0]
				testenv.Eventually(t, "the step has begun", hasBegun.Load)
				for name == "moved" && c.Owner("order", "1") == 0 {
					c.Add(1)
				}
				if name == "terminated" {
					must(0, w.Terminate(t.Context(), c, "1"))
				}
				must(restoretest.Key(t.Context(), c.Any(), "order", "1", saved.Pages, true))
				time.Sleep(70 * time.Second)
				awaitWait(t, c, w, "1", "compensations wait")
				close(release)
				result(t, c, w, "1")
				want(t, "steps", world.String(), "charge refund")
			}, w)
		})
	}
}

func TestWaitForAnAttemptEnds(t *testing.T) {
	for name, x := range map[string]struct {
		retry  workflow.Retry
		within time.Duration
		end    func(t *testing.T, c cluster, w *flow, owner int)
	}{
		"crash":   {within: 20 * time.Second, end: func(_ *testing.T, c cluster, _ *flow, i int) { c.Kill(i) }},
		"restart": {within: 20 * time.Second, end: func(_ *testing.T, c cluster, _ *flow, i int) { c.Restart(i) }},
		"silence": {within: 6 * time.Minute, end: func(_ *testing.T, c cluster, _ *flow, i int) { c.Pause(i) }},
		"skip": {within: time.Second, end: func(t *testing.T, c cluster, w *flow, _ int) {
			wantError(t, w.Skip(t.Context(), c, "1", "other"), rpc.ErrRejected)
			must(0, w.Skip(t.Context(), c, "1", "charge"))
		}},
		"skip after a timeout": {workflow.Retry{Timeout: time.Nanosecond, MaxAttempts: 1}, time.Second,
			func(t *testing.T, c cluster, w *flow, _ int) { must(0, w.Skip(t.Context(), c, "1", "charge")) }},
	} {
		t.Run(name, func(t *testing.T) {
			if x.within > time.Minute {
				testenv.SkipIfShort(t)
			}
			var release chan struct{}
			var hasBegun atomic.Bool
			w := chargingOrder(hang(&release, &hasBegun), x.retry)
			run(t, chainmailtest.Options{Durable: name == "restart"}, func(t *testing.T, c cluster, world *world) {
				release = make(chan struct{})
				defer close(release)
				owner := startOrder(t, c, w, &hasBegun)
				time.Sleep(time.Second) // beyond the Timeout
				must(0, w.Cancel(t.Context(), c, "1"))
				awaitWait(t, c, w, "1", "compensations wait")
				x.end(t, c, w, owner)
				ctx, done := context.WithTimeout(t.Context(), x.within)
				defer done()
				w.Result(ctx, c.Node(others(owner)[0]), "1")
				want(t, "steps", world.String(), "refund")
			}, w)
		})
	}
}

// The attempt hangs in a grandchild, which has no compensation itself.
func TestParentWaitsForTheAttemptsOfItsChildren(t *testing.T) {
	for _, name := range []string{"undone", "canceled", "never undone"} {
		t.Run(name, func(t *testing.T) {
			var release chan struct{}
			var hasBegun atomic.Bool
			payment := workflow.New("payment", func(ctx workflow.Context, _ string) (string, error) {
				if name == "canceled" {
					return workflow.Step(ctx, "charge", hang(&release, &hasBegun))
				}
				return workflow.Step(ctx, "charge", hang(&release, &hasBegun), workflow.Retry{Timeout: time.Second})
			}, options)
			checkout := workflow.New("checkout", func(ctx workflow.Context, _ string) (string, error) {
				return workflow.Child(ctx, "pay", payment, "1", "")
			}, options)
			w := workflow.New("order", func(ctx workflow.Context, _ string) (string, error) {
				var undo []workflow.CallOption
				if name == "undone" {
					undo = append(undo, undoVisit.With("refund"))
				}
				must(visit(ctx, "hold", undoVisit.With("release")))
				workflow.Child(ctx, "checkout", checkout, "", "", undo...)
				if name == "never undone" {
					return "", nil
				}
				return "", errDeclined
			}, options)
			run(t, one, func(t *testing.T, c cluster, world *world) {
				release = make(chan struct{})
				startOrder(t, c, w, &hasBegun)
				if name == "canceled" {
					must(0, w.Cancel(t.Context(), c, "1"))
				}
				time.Sleep(3 * time.Minute)
				want(t, "has ended", must(w.Describe(t.Context(), c, "1")).Status.HasEnded(), name == "never undone")
				close(release)
				result(t, c, w, "1")
				steps := map[string]string{"undone": " refund release", "canceled": " release"}[name]
				testenv.Eventually(t, "the effects are in order", func() bool { return world.String() == "hold charge"+steps })
			}, w, checkout, payment)
		})
	}
}

// The carrier ships once for each StepID, also if the request is aborted. Nothing can undo that.
func TestCancelLearnsTheOutcomeOfARunningStep(t *testing.T) {
	for name, x := range map[string]struct {
		takes          time.Duration
		ignoresContext bool
		retry          workflow.Retry
		crashes        bool
		err            error
		status         workflow.Status
	}{
		"obeys its context":    {takes: 90 * time.Second, status: workflow.Succeeded},
		"ignores its context":  {takes: 3 * time.Minute, ignoresContext: true, status: workflow.Succeeded},
		"outlasts its timeout": {time.Minute, true, workflow.Retry{Timeout: 10 * time.Second}, false, nil, workflow.Succeeded},
		"crashes":              {takes: 10 * time.Second, crashes: true, status: workflow.Succeeded},
		"is declined":          {takes: 10 * time.Second, err: errDeclined, status: workflow.Canceled},
		"never ends":           {takes: day, status: workflow.Canceled},
	} {
		t.Run(name, func(t *testing.T) {
			var hasBegun atomic.Bool
			w := workflow.New("order", func(ctx workflow.Context, _ string) (string, error) {
				must(visit(ctx, "pay", undoVisit.With("refund")))
				return workflow.Step(ctx, "ship", func(ctx context.Context) (string, error) {
					hasBegun.Store(true)
					if x.ignoresContext {
						ctx = context.WithoutCancel(ctx)
					}
					select {
					case <-time.After(x.takes):
						return "", x.err
					case <-ctx.Done():
						return "", ctx.Err()
					}
				}, x.retry)
			}, options)
			run(t, chainmailtest.Options{Members: 1, Durable: x.crashes}, func(t *testing.T, c cluster, world *world) {
				startOrder(t, c, w, &hasBegun)
				must(0, w.Cancel(t.Context(), c, "1"))
				if x.crashes {
					c.Kill(0)
					c.Restart(0)
				}
				result(t, c, w, "1")
				wantStatus(t, c, w, "1", x.status, "")
				want(t, "is refunded", world.String() == "pay refund", x.status == workflow.Canceled)
			}, w)
		})
	}
}

// The first attempt has shipped, but the run is canceled while it waits to begin the second one.
func TestCancelLearnsTheOutcomeOfAnAbandonedAttempt(t *testing.T) {
	trucks := workflow.NewLimit("trucks", 1)
	timesOut := workflow.Retry{Timeout: time.Second, FirstPause: time.Hour, MaxPause: time.Hour}
	cancel := func(t *testing.T, c cluster, w *flow) {
		awaitWait(t, c, w, "1", "Timeout")
		must(0, w.Cancel(t.Context(), c, "1"))
	}
	for name, x := range map[string]struct {
		step      []workflow.StepOption
		deadline  time.Duration
		interrupt func(t *testing.T, c cluster, w *flow)
	}{
		"timeout":              {[]workflow.StepOption{timesOut}, 0, cancel},
		"timeout with a limit": {[]workflow.StepOption{timesOut, trucks}, 0, cancel},
		"deadline in an outage": {nil, time.Minute, func(_ *testing.T, c cluster, _ *flow) {
			c.Kill(0)
			time.Sleep(2 * time.Minute)
			c.Restart(0)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			var release chan struct{}
			var hasBegun atomic.Bool
			o := options
			o.Timeout = x.deadline
			w := workflow.New("order", func(ctx workflow.Context, _ string) (string, error) {
				must(visit(ctx, "pay", undoVisit.With("refund")))
				return workflow.Step(ctx, "ship", hang(&release, &hasBegun), x.step...)
			}, o)
			run(t, chainmailtest.Options{Members: 1, Durable: x.deadline != 0}, func(t *testing.T, c cluster, world *world) {
				release = make(chan struct{})
				defer close(release) // a run that succeeds does not wait for that
				startOrder(t, c, w, &hasBegun)
				x.interrupt(t, c, w)
				result(t, c, w, "1")
				wantStatus(t, c, w, "1", workflow.Succeeded, "")
				want(t, "steps", world.String(), "pay")
			}, w, trucks)
		})
	}
}

// The carrier refuses a StepID while it works on the first request, which has timed out.
func TestCancelLearnsTheOutcomeAfterARefusedRepeat(t *testing.T) {
	for status, ships := range map[workflow.Status]bool{workflow.Succeeded: true, workflow.Canceled: false} {
		t.Run(string(status), func(t *testing.T) {
			var hasBegun, hasShipped atomic.Bool
			w := workflow.New("order", func(ctx workflow.Context, _ string) (string, error) {
				must(visit(ctx, "pay", undoVisit.With("refund")))
				return workflow.Step(ctx, "ship", func(context.Context) (string, error) {
					if !hasBegun.Swap(true) {
						time.Sleep(3 * time.Minute)
						hasShipped.Store(ships)
					}
					if !hasShipped.Load() {
						return "", errors.New("try again")
					}
					return "", nil
				}, workflow.Retry{Timeout: time.Second, FirstPause: time.Minute})
			}, options)
			run(t, one, func(t *testing.T, c cluster, world *world) {
				startOrder(t, c, w, &hasBegun)
				awaitWait(t, c, w, "1", "Timeout")
				must(0, w.Cancel(t.Context(), c, "1"))
				result(t, c, w, "1")
				wantStatus(t, c, w, "1", status, "")
				want(t, "is refunded", world.String() == "pay refund", !ships)
			}, w)
		})
	}
}

// Members of 0.1.0 may run these keys, so their pages must have nothing new.
func TestCancelWaitsAtClusterVersion1(t *testing.T) {
	var release chan struct{}
	var hasBegun atomic.Bool
	payment := workflow.New("payment", func(ctx workflow.Context, _ string) (string, error) {
		// This abandons an attempt, which cluster version 2 would store.
		workflow.Step(ctx, "check", func(ctx context.Context) (string, error) {
			<-ctx.Done()
			return "", ctx.Err()
		}, workflow.Retry{Timeout: time.Second, MaxAttempts: 1})
		must(workflow.Step(ctx, "charge", hang(&release, &hasBegun), undoVisit.With("refund")))
		return workflow.Await(ctx, "wait", approved, 0)
	}, options)
	w := workflow.New("order", func(ctx workflow.Context, _ string) (string, error) {
		must(visit(ctx, "hold", undoVisit.With("release")))
		return workflow.Child(ctx, "pay", payment, "1", "", undoVisit.With("void"))
	}, options)
	sinceVersion2 := regexp.MustCompile(`Abandoned|Member|ParentCompensates|\d\^/pay`)
	version1 := chainmailtest.Options{Members: 1, Config: func(_ int, c *chainmail.Config) {
		machine.Of(c).Supports = struct{ Oldest, Newest int }{1, 1}
	}}
	run(t, version1, func(t *testing.T, c cluster, world *world) {
		release = make(chan struct{})
		want(t, "cluster version", coordinator.Of(c.Node(0)).Placement().Cluster(), 1)
		startOrder(t, c, w, &hasBegun)
		must(0, w.Cancel(t.Context(), c, "1"))
		time.Sleep(70 * time.Second)
		for _, typ := range []string{"order", "payment"} {
			list := must(member.Of(c.Node(0)).List(t.Context(), raw.ListQuery{Type: typ, Limit: 1, Backup: true}))
			for name, data := range list.Items[0].Pages {
				if found := sinceVersion2.FindString(name + string(data)); found != "" {
					t.Errorf("got %q in the page %q of %s, want only what cluster version 1 has", found, name, typ)
				}
			}
		}
		close(release)
		result(t, c, w, "1")
		want(t, "steps", world.String(), "hold charge refund release")
	}, w, payment)
}
