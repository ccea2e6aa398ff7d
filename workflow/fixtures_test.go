package workflow_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
	"chainmail/workflow"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

type (
	cluster = *chainmailtest.Cluster
	none    = actor.None
	flow    = workflow.Workflow[string, string]
)

const day = 24 * time.Hour

var errDeclined = errors.New("declined")

// A diary lists the texts that it was sent. It declines those that begin with "!".
var (
	diaries = actor.NewType("diary", actor.Options[struct{ Texts []string }]{Errors: map[uint16]error{7: errDeclined}})
	note    = actor.Handle(diaries, "note", func(ctx context.Context, d *struct{ Texts []string }, text string) (int, error) {
		if strings.HasPrefix(text, "!") && !actor.Dependency[*world](ctx).isFixed.Load() {
			return 0, errDeclined
		}
		d.Texts = append(d.Texts, fmt.Sprintf("%.20s", text))
		return len(d.Texts), nil
	})
	read = actor.Query(diaries, "read", func(_ context.Context, d *struct{ Texts []string }, _ none) ([]string, error) {
		return d.Texts, nil
	})
	approved = workflow.NewSignal[string]("approved")
	doubled  = workflow.NewUpdate[int, int]("doubled")
	// undoVisit notes its text as visit does. It declines those that begin with "!".
	undoVisit = workflow.NewUndoFunc("undo", func(ctx context.Context, _, text string) error {
		w := actor.Dependency[*world](ctx)
		if strings.HasPrefix(text, "!") && !w.isFixed.Load() {
			return errDeclined
		}
		w.add(ctx, text)
		return nil
	})
	options = workflow.Options{Signals: []workflow.AnySignal{approved, doubled}, UndoFuncs: []workflow.AnyUndoFunc{undoVisit},
		Errors: map[uint16]error{1: errDeclined}}
)

// world is what steps change outside the cluster.
type world struct {
	mu      sync.Mutex
	steps   []string
	ids     map[string][]string // by step
	isFixed atomic.Bool
}

// visit is a Step that notes its attempt, and returns its name.
func visit(ctx workflow.Context, name string, opts ...workflow.StepOption) (string, error) {
	return workflow.Step(ctx, name, func(ctx context.Context) (string, error) {
		actor.Dependency[*world](ctx).add(ctx, name)
		return name, nil
	}, opts...)
}

func (w *world) add(ctx context.Context, name string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.steps, w.ids[name] = append(w.steps, name), append(w.ids[name], workflow.StepID(ctx))
}

func (w *world) String() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return strings.Join(w.steps, " ")
}

func run(t *testing.T, o chainmailtest.Options, f func(t *testing.T, c cluster, w *world), types ...actor.Registered) {
	t.Helper()
	testenv.VirtualTime(t, func(t *testing.T) {
		w := &world{ids: map[string][]string{}}
		o.Types, o.Dependencies = append(types, diaries), []any{w}
		f(t, chainmailtest.New(t, o), w)
	})
}

// deployment is a cluster of one member, whose program a test can replace.
type deployment struct{ types []actor.Registered }

func (d *deployment) options() chainmailtest.Options {
	return chainmailtest.Options{Members: 1, Durable: true, Config: func(_ int, c *chainmail.Config) {
		if d.types != nil {
			c.Types = append(d.types, diaries)
		}
	}}
}

func (d *deployment) deploy(c cluster, types ...actor.Registered) {
	d.types = types
	c.Restart(0)
	c.Settle()
}

var small = chainmailtest.Options{Members: 1, Config: func(_ int, c *chainmail.Config) { c.Limits.State = 64 << 10 }}

var one, three = chainmailtest.Options{Members: 1}, chainmailtest.Options{}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func want[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func wantError(t *testing.T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("got the error %v, want %v", err, want)
	}
}

func diary(t *testing.T, c cluster, key string) string {
	return strings.Join(must(read.Ask(t.Context(), c, key, none{})), " ")
}

// wantStatus waits until the cluster is idle, and checks the status of a run and why it has that status.
func wantStatus(t *testing.T, c cluster, w *flow, id string, status workflow.Status, why string) workflow.History {
	t.Helper()
	c.Skip(0)
	h := must(w.Describe(t.Context(), c, id))
	if got := h.Error + strings.Join(h.WaitsFor, "; "); h.Status != status || !strings.Contains(got, why) {
		t.Errorf("run %s is %s (%s), want %s (%s)", id, h.Status, got, status, why)
	}
	return h
}

// awaitSteps waits until a run has the given status, and that many steps that have not ended.
func awaitSteps(t *testing.T, c cluster, w *flow, id string, status workflow.Status, open int) {
	t.Helper()
	testenv.Eventually(t, fmt.Sprintf("run %s is %s with %d open steps", id, status, open), func() bool {
		h, _ := w.Describe(t.Context(), c, id) // a child may not exist yet
		return h.Status == status && len(h.WaitsFor) == open
	})
}

// awaitWait waits until the description of one of a run's open steps contains a text.
func awaitWait(t *testing.T, c cluster, w *flow, id, text string) {
	t.Helper()
	testenv.Eventually(t, fmt.Sprintf("a step of run %s %s", id, text), func() bool {
		h, _ := w.Describe(t.Context(), c, id) // a child may not exist yet
		return strings.Contains(fmt.Sprint(h.WaitsFor), text)
	})
}

// result is Result with a timeout.
func result(t *testing.T, c cluster, w *flow, id string) (string, error) {
	ctx, done := context.WithTimeout(t.Context(), 10*time.Minute)
	defer done()
	return w.Result(ctx, c, id)
}

// order takes each kind of step. Its input says where it fails.
var (
	parcel = workflow.New("parcel", func(ctx workflow.Context, text string) (string, error) {
		if text == "lost" {
			return "", errDeclined
		}
		return visit(ctx, text)
	}, options)
	order = workflow.New("order", func(ctx workflow.Context, failAt string) (string, error) {
		id := workflow.ID(ctx)
		must(workflow.Call(ctx, "reserve", note, id, "reserve", workflow.Undo(note, id, "release")))
		must(visit(ctx, "hold", undoVisit.With("unhold")))
		charge := workflow.Go(ctx, func() (string, error) { return visit(ctx, "charge", workflow.Undo(parcel, "", "refund")) })
		must(visit(ctx, "mail", workflow.Undo(note, id, "apologize")))
		must(charge.Wait())
		by, err := workflow.Await(ctx, "approval", approved, 2*day)
		if err == nil {
			workflow.Sleep(ctx, "pack", time.Second)
			_, err = workflow.Child(ctx, "ship", parcel, "", failAt)
		}
		return by, err
	}, options)
)
