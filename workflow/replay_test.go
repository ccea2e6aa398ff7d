package workflow_test

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/upgrade"
	"chainmail/rpc"
	"chainmail/workflow"
)

// paddedCodec never encodes a value in the same way twice.
type paddedCodec struct{}

const paddingBytes = 16

func (paddedCodec) Marshal(v any) ([]byte, error) {
	b, err := json.Marshal(v)
	return append([]byte(rand.Text()[:paddingBytes]), b...), err
}

func (paddedCodec) Unmarshal(b []byte, v any) error { return json.Unmarshal(b[paddingBytes:], v) }

// payroll returns a program that sends m in a Call and to a Child, and then waits.
func payroll[M any](m M) (*flow, []actor.Registered) {
	banks := actor.NewType("bank", actor.Options[none]{Codec: paddedCodec{}})
	pay := actor.Handle(banks, "pay", func(context.Context, *none, M) (none, error) { return none{}, nil })
	child := workflow.New("child", func(workflow.Context, M) (none, error) { return none{}, nil }, options)
	w := workflow.New("payroll", func(ctx workflow.Context, kind string) (string, error) {
		if kind == "call" {
			must(workflow.Call(ctx, "pay", pay, "1", m))
		} else {
			must(workflow.Child(ctx, "pay", child, "", m))
		}
		return workflow.Await(ctx, "wait", approved, 0)
	}, options)
	return w, []actor.Registered{w, child, banks}
}

func TestReplayComparesMessages(t *testing.T) {
	type before struct{ To string }
	type after struct{ To, Currency string }
	w, first := payroll(before{"ada"})
	_, changed := payroll(after{"eve", "EUR"})
	_, extended := payroll(after{"ada", "EUR"})
	var d deployment
	run(t, d.options(), func(t *testing.T, c cluster, _ *world) {
		wantAll := func(status workflow.Status, why string) {
			t.Helper()
			for _, kind := range []string{"call", "child"} {
				must(0, w.Start(t.Context(), c, kind, kind))
				must(0, w.Resume(t.Context(), c, kind))
				wantStatus(t, c, w, kind, status, why)
			}
		}
		wantAll(workflow.Waiting, "the signal approved")
		d.deploy(c, changed...)
		wantAll(workflow.Paused, `step "pay" was sent with another value of message.To`)
		d.deploy(c, extended...)
		wantAll(workflow.Waiting, "the signal approved")
	}, first...)
}

// Workers take items from a shared list, with steps that end in different ways. The runs differ in
// the duration of a Step, so that in some of them it returns just after a reply has come.
func TestReplayResumesBranchesInTheRecordedOrder(t *testing.T) {
	const items = 12
	w := workflow.New("pool", func(ctx workflow.Context, delay string) (string, error) {
		d := must(time.ParseDuration(delay))
		next := 0
		var mismatches string
		work := func(worker string, handle func(name, item string) string) *workflow.Future[none] {
			return workflow.Go(ctx, func() (none, error) {
				for i := 0; next < items; i++ {
					item := fmt.Sprint(next)
					next++
					if got := handle(fmt.Sprint(worker, i), item); got != item {
						mismatches += fmt.Sprintf("%s for %s; ", got, item)
					}
				}
				return none{}, nil
			})
		}
		step := func(name, item string) string {
			return must(workflow.Step(ctx, name, func(context.Context) (string, error) {
				time.Sleep(d)
				return item, nil
			}))
		}
		fail := func(name, item string) string {
			_, err := workflow.Step(ctx, name, func(context.Context) (string, error) {
				time.Sleep(d - time.Microsecond)
				return "", fmt.Errorf("%w %s", errDeclined, item)
			})
			return strings.Fields(err.Error())[3]
		}
		call := func(name, item string) string {
			must(workflow.Call(ctx, name, note, delay, item))
			return item
		}
		for _, f := range []*workflow.Future[none]{work("step", step), work("fail", fail), work("call", call)} {
			f.Wait()
		}
		workflow.Sleep(ctx, "replay", time.Second)
		return mismatches, nil
	}, options)
	run(t, chainmailtest.Options{Latency: time.Millisecond}, func(t *testing.T, c cluster, _ *world) {
		var wg sync.WaitGroup
		for i := range 12 {
			wg.Go(func() {
				delay := fmt.Sprint(1+i, "ms")
				must(0, w.Start(t.Context(), c, delay, delay))
				if out, err := result(t, c, w, delay); out != "" || err != nil {
					t.Errorf("run %s: got %q, %v, want each step to return its own item", delay, out, err)
				}
			})
		}
		wg.Wait()
	}, w)
}

// quoting returns a workflow that stores the result of a step, and returns it after a day.
func quoting[Quote any](quote Quote) *flow {
	return workflow.New("quote", func(ctx workflow.Context, _ string) (string, error) {
		quotes, err := workflow.Step(ctx, "quote", func(context.Context) ([]Quote, error) { return []Quote{quote}, nil })
		workflow.Sleep(ctx, "wait", day)
		return fmt.Sprint(quotes), err
	}, options)
}

func TestReplayNoticesARenamedFieldOfAResult(t *testing.T) {
	type stored struct{ Cents, Tax int }
	w := quoting(stored{Cents: 7})
	var d deployment
	run(t, d.options(), func(t *testing.T, c cluster, _ *world) {
		must(0, w.Start(t.Context(), c, "a", ""))
		wantStatus(t, c, w, "a", workflow.Waiting, "sleeps")
		d.deploy(c, quoting(struct{ Amount, Tax int }{}))
		c.Skip(day)
		wantStatus(t, c, w, "a", workflow.Paused, `sets the field "[].Cents"`)
		d.deploy(c, quoting(struct{ Cents int }{}))
		must(0, w.Resume(t.Context(), c, "a"))
		want(t, "the output", must(w.Result(t.Context(), c, "a")), "[{7}]")
	}, w)
}

// pool returns a workflow whose two workers share a counter. With hasLog, one of them first takes another step.
func pool(hasLog bool) *flow {
	return workflow.New("pool", func(ctx workflow.Context, _ string) (string, error) {
		next := 0
		work := func(name string) *workflow.Future[none] {
			return workflow.Go(ctx, func() (none, error) {
				if hasLog && name == "a" {
					must(workflow.Step(ctx, "log", func(context.Context) (int, error) { return 0, nil }))
				}
				for i := 0; next < 8; i++ {
					item := fmt.Sprint(next)
					next++
					must(workflow.Step(ctx, fmt.Sprint(name, i), func(ctx context.Context) (int, error) {
						actor.Dependency[*world](ctx).add(ctx, item)
						return 0, nil
					}))
					workflow.Sleep(ctx, fmt.Sprint("pause", name, i), time.Hour)
				}
				return none{}, nil
			})
		}
		a, b := work("a"), work("b")
		must(a.Wait())
		must(b.Wait())
		return "", nil
	}, options)
}

func TestStepAddedBesideOtherBranchesPausesTheRun(t *testing.T) {
	w := pool(false)
	var d deployment
	run(t, d.options(), func(t *testing.T, c cluster, world *world) {
		must(0, w.Start(t.Context(), c, "a", ""))
		c.Skip(90 * time.Minute)
		d.deploy(c, pool(true))
		c.Skip(time.Hour)
		wantStatus(t, c, w, "a", workflow.Paused, `step "log" is new`)
		d.deploy(c, w)
		c.Skip(day)
		wantStatus(t, c, w, "a", workflow.Succeeded, "")
		want(t, "the items", strings.Join(slices.Sorted(slices.Values(world.steps)), ""), "01234567")
	}, w)
}

// scripted returns a workflow that takes the steps which scripts has for the ID of a run. The first letter
// of a name is the kind of its step.
func scripted(scripts map[string]string) *flow {
	return workflow.New("scripted", func(ctx workflow.Context, _ string) (string, error) {
		id := workflow.ID(ctx)
		for name := range strings.FieldsSeq(scripts[id]) {
			step := func() (int, error) {
				return workflow.Step(ctx, name, func(ctx context.Context) (int, error) {
					return note.Ask(ctx, actor.Node(ctx), id, name)
				})
			}
			switch name[0] {
			case 's':
				must(step())
			case 'p':
				must(workflow.Go(ctx, step).Wait())
			case 'c':
				must(workflow.Call(ctx, name, note, id, "call"))
			case 'k':
				must(workflow.Child(ctx, name, parcel, "", "child"))
			case 'z':
				workflow.Sleep(ctx, name, time.Second)
			case 'a':
				must(workflow.Await(ctx, name, approved, 0))
			case 'l': // its result is lost until the world is fixed, so Resume repeats it
				must(workflow.Step(ctx, name, func(ctx context.Context) ([]byte, error) {
					if actor.Dependency[*world](ctx).isFixed.Load() {
						return nil, nil
					}
					return make([]byte, 1<<20), nil
				}))
			}
		}
		return "", nil
	}, options)
}

// A run waits in the step "a" when the program changes. If that pauses it, it goes on by itself after a rollback.
func TestRunPausesAtAStepThatItsHistoryLacks(t *testing.T) {
	cases := map[string]struct{ before, after, pausesAt, effects string }{
		"renamed step":            {"s1 a", "s2 a", "s2", "s1"},
		"renamed call":            {"c1 a", "c2 a", "c2", "call"},
		"renamed child":           {"k1 a", "k2 a", "k2", ""},
		"renamed sleep":           {"z1 a", "z2 a", "z2", ""},
		"renamed open await":      {"s1 a", "s1 a2", "a2", "s1"},
		"renamed branch":          {"p1 a", "p2 a", "p2", "p1"},
		"renamed before a repeat": {"s1 l a", "s2 l a", "s2", "s1"},
		"added before a repeat":   {"s1 l a", "s1 c1 l a", "c1", "s1"},
		"added":                   {"s1 a", "s2 s1 a", "s2", "s1"},
		"moved before the wait":   {"s1 a s2", "s1 s2 a", "s2", "s1 s2"},
		"added after the wait":    {"s1 a", "s1 a s2", "", "s1 s2"},
		"removed":                 {"s1 s2 a s3", "s2 a s3", "", "s1 s2 s3"},
		"reordered":               {"s1 c1 s2 a s3", "s2 s1 a c1 s3", "", "s1 call s2 s3"},
	}
	before, after := map[string]string{}, map[string]string{}
	for id, x := range cases {
		before[id], after[id] = x.before, x.after
	}
	w := scripted(before)
	var d deployment
	run(t, d.options(), func(t *testing.T, c cluster, world *world) {
		for id := range cases {
			must(0, w.Start(t.Context(), c, id, ""))
		}
		c.Skip(2 * time.Second)
		world.isFixed.Store(true)
		d.deploy(c, scripted(after), parcel)
		for id, x := range cases {
			must(0, approved.Send(t.Context(), c, w, id, ""))
			must(0, w.Resume(t.Context(), c, id))
			if x.pausesAt != "" {
				wantStatus(t, c, w, id, workflow.Paused, fmt.Sprintf("step %q is new", x.pausesAt))
			} else {
				wantStatus(t, c, w, id, workflow.Succeeded, "")
			}
		}
		d.deploy(c, w, parcel)
		for id, x := range cases {
			must(result(t, c, w, id))
			want(t, "the effects of "+id, diary(t, c, id), x.effects)
		}
		want(t, "the steps of children", world.String(), "child")
	}, w, parcel)
}

// The binaries that begin the runs do not support upgrade.FrozenStepIDs, so the runs are like those of 0.6.1.
func TestOperatorChoosesAmbiguousStepIDs(t *testing.T) {
	const emoji = "\U0001fae9" // Go 1.26 does not know it
	w := workflow.New("order", func(ctx workflow.Context, how string) (string, error) {
		if how == "ahead" {
			return workflow.StepIDOf(ctx, "charge"), nil
		}
		return workflow.Step(ctx, "charge", func(ctx context.Context) (string, error) { return workflow.StepID(ctx), nil })
	}, options)
	released := upgrade.Features
	defer func() { upgrade.Features = released }()
	upgrade.Features = released[:upgrade.FrozenStepIDs]
	var d deployment
	run(t, d.options(), func(t *testing.T, c cluster, _ *world) {
		ctx := t.Context()
		must(w.Run(ctx, c, "plain", ""))
		choices := map[string]string{"step": "1.26", "ahead": "1.27"}
		for how := range choices {
			must(0, w.Start(ctx, c, how+emoji, how))
		}
		c.Stop(0)
		upgrade.Features = released
		d.deploy(c, w)
		must(w.Run(ctx, c, "new"+emoji, ""))
		wantError(t, w.Skip(ctx, c, "new"+emoji, "keep:go1.26"), rpc.ErrRejected)
		for how, version := range choices {
			id := how + emoji
			must(0, w.Resume(ctx, c, id))
			reason := wantStatus(t, c, w, id, workflow.Paused, "keep:go1.26").Error
			must(0, w.Skip(ctx, c, id, "keep:go"+version))
			must(0, w.Resume(ctx, c, id))
			if got := must(result(t, c, w, id)); len(got) != 32 || !strings.Contains(reason, got+" with Go "+version) {
				t.Errorf("got the StepID %q, want that of Go %s in: %s", got, version, reason)
			}
			must(0, w.Skip(ctx, c, id, "keep:go"+version))
		}
	}, w)
}

func TestSignalNameMayContainAWideSpace(t *testing.T) {
	signal := workflow.NewSignal[string]("承認\u3000済み")
	w := workflow.New("order", func(ctx workflow.Context, _ string) (string, error) {
		return workflow.Await(ctx, "approval", signal, 0)
	}, workflow.Options{Signals: []workflow.AnySignal{signal}})
	run(t, one, func(t *testing.T, c cluster, _ *world) {
		must(0, signal.Send(t.Context(), c, w, "1", "Ada"))
		must(0, w.Start(t.Context(), c, "1", ""))
		wantStatus(t, c, w, "1", workflow.Succeeded, "")
	}, w)
}
