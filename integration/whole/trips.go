package whole

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"sync"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/admin"
	"chainmail/rpc"
	"chainmail/workflow"
)

// tripPlan is the input of the workflow trip.
type tripPlan struct {
	Account   string
	Fails     bool
	Continues bool // it continues as new once, before its first call
}

// logbook has the calls that one trip has made, in the order of their effects.
type logbook struct{ Text string }

// stepIDs is what steps change outside the cluster: the IDs with which each has run.
type stepIDs struct {
	mu  sync.Mutex
	all map[string]map[string]bool
}

func (s *stepIDs) note(step, id string) (count int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.all == nil {
		s.all = map[string]map[string]bool{}
	}
	if s.all[step] == nil {
		s.all[step] = map[string]bool{}
	}
	if id != "" {
		s.all[step][id] = true
	}
	return len(s.all[step])
}

var (
	logbooks = actor.NewType("logbook", actor.Options[logbook]{Idle: 2 * time.Second})
	enter    = actor.Handle(logbooks, "enter", func(_ context.Context, j *logbook, text string) (string, error) {
		j.Text += text
		return j.Text, nil
	})
	confirmed   = workflow.NewSignal[actor.None]("confirmed")
	agencyLimit = workflow.NewLimit("agency", 2)
	refundTrip  = workflow.NewUndoFunc("refund", func(ctx context.Context, stepID, trip string) error {
		actor.Dependency[*stepIDs](ctx).note("refund "+trip, stepID)
		return nil
	}, agencyLimit)
	// An errand makes one call for a trip.
	errands = workflow.New("errand", func(ctx workflow.Context, call [2]string) (string, error) {
		return workflow.Call(ctx, "enter", enter, call[0], call[1])
	}, workflow.Options{})
	// trips has the programs by schema version. The later one adds, removes and reorders steps.
	trips = [...]*workflow.Workflow[tripPlan, actor.None]{newTrip("a", "old", "pay", "b", "wait"), newTrip("new", "b", "wait", "a", "pay")}
)

// newTrip returns a program that takes the given steps. Step a enters "a" into the logbook, and its
// compensation "A". The same holds for b.
func newTrip(steps ...string) *workflow.Workflow[tripPlan, actor.None] {
	take := func(ctx workflow.Context, name string, p tripPlan) (err error) {
		switch id := workflow.ID(ctx); name {
		case "a":
			_, err = workflow.Call(ctx, name, enter, id, "a", workflow.Undo(errands, "", [2]string{id, "A"}))
		case "b":
			_, err = workflow.Call(ctx, name, enter, id, "b", workflow.Undo(enter, id, "B"))
		case "pay":
			child := workflow.Go(ctx, func() (string, error) { return workflow.Child(ctx, "child", errands, "", [2]string{id, ""}) })
			_, err = workflow.Step(ctx, name, func(ctx context.Context) (int, error) {
				time.Sleep(100 * time.Millisecond)
				return actor.Dependency[*stepIDs](ctx).note(id, workflow.StepID(ctx)), nil
			}, agencyLimit, refundTrip.With(id))
			_, childErr := child.Wait()
			err = errors.Join(err, childErr)
		case "wait":
			if _, err = workflow.Await(ctx, name, confirmed, 3*time.Second); errors.Is(err, workflow.ErrTimeout) {
				err = nil
			}
		default:
			_, err = workflow.Call(ctx, name, accounts[0].get, p.Account, actor.None{})
		}
		return err
	}
	return workflow.New("trip", func(ctx workflow.Context, p tripPlan) (none actor.None, err error) {
		if p.Continues {
			p.Continues = false
			return none, workflow.ContinueAsNew(p)
		}
		for _, name := range steps {
			if err := take(ctx, name, p); err != nil {
				return none, err
			}
		}
		if p.Fails {
			err = errDeclined
		}
		return none, err
	}, workflow.Options{Signals: []workflow.AnySignal{confirmed}, UndoFuncs: []workflow.AnyUndoFunc{refundTrip},
		Errors: map[uint16]error{1: errDeclined}})
}

// startedTrip is what a worker knows of one of its runs.
type startedTrip struct {
	id         string
	plan       tripPlan
	began      phase
	saved      map[string][]byte // its pages at some time
	isCanceled bool
	isRestored bool
}

// travel starts a trip, or does something to the last one.
func (w *worker) travel(n *chainmail.Node) {
	if len(w.trips) == 0 || w.rnd.IntN(2) == 0 {
		w.n++
		t := &startedTrip{id: fmt.Sprint(w.key, "/", w.n, "."), plan: tripPlan{w.key, w.rnd.IntN(2) == 0, w.rnd.IntN(4) == 0},
			began: w.f.phase()}
		if w.call(n, "start", func(ctx context.Context, a actor.Asker) error { return trips[0].Start(ctx, a, t.id, t.plan) }) != nil {
			return
		}
		w.trips = append(w.trips, t)
		time.Sleep(time.Duration(w.rnd.IntN(300)) * time.Millisecond)
	}
	t := w.trips[len(w.trips)-1]
	w.call(n, "steer the trip of", func(ctx context.Context, a actor.Asker) (err error) {
		switch w.rnd.IntN(6) {
		case 0:
			return trips[0].Start(ctx, a, t.id, t.plan)
		case 1:
			return confirmed.Send(ctx, a, trips[0], t.id, actor.None{})
		case 2:
			t.isCanceled = true
			return trips[0].Cancel(ctx, a, t.id)
		case 3:
			return trips[0].Resume(ctx, a, t.id)
		}
		if t.saved != nil {
			t.isRestored = true
			n.Admin().Restore(ctx, "trip", t.id, t.saved, true)
		} else if page, _ := n.List(ctx, admin.ListQuery{Type: "trip", Prefix: t.id, Backup: true}); len(page.Items) > 0 {
			t.saved = page.Items[0].Pages
		}
		return nil
	})
}

// isValidLogbook reports whether a trip that has ended may have entered a text.
func isValidLogbook(h workflow.History, text string) bool {
	valid, ok := map[workflow.Status]string{
		workflow.Succeeded: `ab|ba`, workflow.Failed: `abBA|baAB`, workflow.Canceled: `|aA|bB|abBA|baAB`,
	}[h.Status]
	return ok && regexp.MustCompile(`^(`+valid+`)$`).MatchString(text)
}

// checkTrip waits until a run has ended, and checks its effects. A run whose history has gone back must end too,
// after an operator has resumed it.
func (w *worker) checkTrip(t *startedTrip) {
	ctx, n := context.Background(), w.f.node(0)
	hasGoneBack := t.isRestored || w.f.lostSince(t.began)
	var h workflow.History
	for end := time.Now().Add(dueTimeout); !h.Status.HasEnded(); time.Sleep(time.Second) {
		var err error
		if h, err = trips[0].Describe(ctx, n, t.id); hasGoneBack && (errors.Is(err, rpc.ErrNotFound) || h.Status == workflow.Pending) {
			return
		}
		if h.Status.HasEnded() {
			break
		}
		if time.Now().After(end) || h.Status == workflow.Paused && !hasGoneBack {
			w.f.found.add("workflow", "trip %s does not end: %+v, %v", t.id, h.Info, err)
			return
		}
		if hasGoneBack {
			trips[0].Resume(ctx, n, t.id)
			time.Sleep(5 * time.Second)
		}
	}
	text, err := enter.Ask(ctx, n, t.id, "")
	want := map[bool]workflow.Status{false: workflow.Succeeded, true: workflow.Failed}[t.plan.Fails]
	isRefunded := w.f.stepIDs.note("refund "+t.id, "") > 0
	switch ids := w.f.stepIDs.note(t.id, ""); {
	case hasGoneBack || err != nil:
	case h.Status != want && !(t.isCanceled && h.Status == workflow.Canceled) || !isValidLogbook(h, text):
		w.f.found.add("workflow", "trip %s with the plan %+v has entered %q: %+v", t.id, t.plan, text, h.Info)
	case ids > 1 || ids == 0 && h.Status != workflow.Canceled:
		w.f.found.add("workflow", "the external step of trip %s has run with %d IDs", t.id, ids)
	case ids > 0 && isRefunded == (h.Status == workflow.Succeeded):
		w.f.found.add("workflow", "trip %s was paid and has %s; refunded: %t", t.id, h.Status, isRefunded)
	}
}
