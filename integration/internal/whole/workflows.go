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
	internalmember "chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/rpc"
	"chainmail/workflow"
)

// sagaPlan is the input of the workflow saga.
type sagaPlan struct {
	VersionedKey string
	Fails        bool
	Continues    bool // it continues as new once, before its first call
	IsSlow       bool // the first attempt to pay outlasts its timeout
}

// callLog has the calls that one saga has made, in the order of their effects.
type callLog struct{ Text string }

// stepIDs is what steps change outside the cluster: the IDs with which each has run.
type stepIDs struct {
	mu  sync.Mutex
	all map[string]map[string]bool

	// payments has the saga of each attempt to pay that is running.
	payments sync.Map // *payment -> string
}

// payment is an attempt to pay.
type payment struct{ process context.Context }

const (
	payTime     = 100 * time.Millisecond
	payTimeout  = time.Second
	slowPayTime = 4 * time.Second
)

// pay is the external step of a saga. It ignores its context.
func (s *stepIDs) pay(ctx context.Context, saga string, p sagaPlan) int {
	attempt := &payment{internalmember.Of(actor.Node(ctx).(*chainmail.Node)).Caller.Closed}
	s.payments.Store(attempt, saga)
	defer s.payments.Delete(attempt)
	if p.IsSlow && s.note("slow "+saga, "") == 0 {
		s.note("slow "+saga, "begun")
		time.Sleep(slowPayTime)
	}
	time.Sleep(payTime)
	return s.note(saga, workflow.StepID(ctx))
}

// refund is the compensation of pay.
func (s *stepIDs) refund(saga, id string) {
	s.note("refund "+saga, id)
	for attempt, of := range s.payments.Range {
		// The goroutines of a killed member go on, unlike those of a real process.
		if of == saga && attempt.(*payment).process.Err() == nil {
			s.note("early refund "+saga, id)
		}
	}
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
	callLogs = actor.NewType("calllog", actor.Options[callLog]{Idle: 2 * time.Second})
	logCall  = actor.Handle(callLogs, "log", func(_ context.Context, j *callLog, text string) (string, error) {
		j.Text += text
		return j.Text, nil
	})
	confirmed   = workflow.NewSignal[actor.None]("confirmed")
	stepLimit   = workflow.NewLimit("steps", 2)
	undoPayment = workflow.NewUndoFunc("refund", func(ctx context.Context, stepID, saga string) error {
		actor.Dependency[*stepIDs](ctx).refund(saga, stepID)
		return nil
	}, stepLimit)
	// childWorkflow makes one call for a saga.
	childWorkflow = workflow.New("child", func(ctx workflow.Context, call [2]string) (string, error) {
		return workflow.Call(ctx, "log", logCall, call[0], call[1])
	}, workflow.Options{})
	// sagas has the programs by schema version.
	sagas = [...]*workflow.Workflow[sagaPlan, actor.None]{newSaga(0), newSaga(1)}
	// sagaSteps has the steps by workflow.Version. The later one adds, removes and reorders some.
	sagaSteps = [...][]string{{"a", "old", "pay", "b", "wait"}, {"new", "b", "wait", "a", "pay"}}
)

// newSaga returns the program with a version. Step a enters "a" into the call log, and its
// compensation "A". The same holds for b.
func newSaga(version int) *workflow.Workflow[sagaPlan, actor.None] {
	take := func(ctx workflow.Context, name string, p sagaPlan) (err error) {
		switch id := workflow.ID(ctx); name {
		case "a":
			_, err = workflow.Call(ctx, name, logCall, id, "a", workflow.Undo(childWorkflow, "", [2]string{id, "A"}))
		case "b":
			_, err = workflow.Call(ctx, name, logCall, id, "b", workflow.Undo(logCall, id, "B"))
		case "pay":
			child := workflow.Go(ctx, func() (string, error) {
				return workflow.Child(ctx, "child", childWorkflow, "", [2]string{id, ""})
			})
			_, err = workflow.Step(ctx, name, func(ctx context.Context) (int, error) {
				return actor.Dependency[*stepIDs](ctx).pay(ctx, id, p), nil
			}, workflow.Retry{Timeout: payTimeout}, stepLimit, undoPayment.With(id))
			_, childErr := child.Wait()
			err = errors.Join(err, childErr)
		case "wait":
			if _, err = workflow.Await(ctx, name, confirmed, 3*time.Second); errors.Is(err, workflow.ErrTimeout) {
				err = nil
			}
		default:
			_, err = workflow.Call(ctx, name, versionedPrograms[0].get, p.VersionedKey, actor.None{})
		}
		return err
	}
	return workflow.New("saga", func(ctx workflow.Context, p sagaPlan) (none actor.None, err error) {
		if p.Continues {
			p.Continues = false
			return none, workflow.ContinueAsNew(p)
		}
		for _, name := range sagaSteps[workflow.Version(ctx)] {
			if err := take(ctx, name, p); err != nil {
				return none, err
			}
		}
		if p.Fails {
			err = errDeclined
		}
		return none, err
	}, workflow.Options{Signals: []workflow.AnySignal{confirmed}, UndoFuncs: []workflow.AnyUndoFunc{undoPayment},
		Errors: map[uint16]error{1: errDeclined}, Version: version})
}

// startedSaga is what a worker knows of one of its runs.
type startedSaga struct {
	id         string
	plan       sagaPlan
	began      phase
	saved      map[string][]byte // its pages at some time
	isCanceled bool
	isRestored bool
}

// driveSaga starts a saga, or does something to the last one.
func (w *worker) driveSaga(n *chainmail.Node) {
	if len(w.sagas) == 0 || w.rnd.IntN(2) == 0 {
		w.n++
		t := &startedSaga{id: fmt.Sprint(w.key, "/", w.n, "."), began: w.f.phase(),
			plan: sagaPlan{w.key, w.rnd.IntN(2) == 0, w.rnd.IntN(4) == 0, w.n%4 == 0}}
		if w.call(n, "start", func(ctx context.Context, a actor.Asker) error { return sagas[0].Start(ctx, a, t.id, t.plan) }) != nil {
			return
		}
		w.sagas = append(w.sagas, t)
		time.Sleep(time.Duration(w.rnd.IntN(300)) * time.Millisecond)
	}
	t := w.sagas[len(w.sagas)-1]
	w.call(n, "steer the saga of", func(ctx context.Context, a actor.Asker) (err error) {
		switch w.rnd.IntN(6) {
		case 0:
			return sagas[0].Start(ctx, a, t.id, t.plan)
		case 1:
			return confirmed.Send(ctx, a, sagas[0], t.id, actor.None{})
		case 2:
			t.isCanceled = true
			return sagas[0].Cancel(ctx, a, t.id)
		case 3:
			return sagas[0].Resume(ctx, a, t.id)
		}
		if t.saved != nil {
			t.isRestored = true
			return w.f.restoreKey(ctx, n, raw.SavedKey{Type: "saga", Key: t.id, Pages: t.saved}, true)
		} else if page, _ := internalmember.Of(n).List(ctx,
			raw.ListQuery{Type: "saga", Prefix: t.id, Backup: true}); len(page.Items) > 0 {
			t.saved = page.Items[0].Pages
		}
		return nil
	})
}

// isValidCallLog reports whether a saga that has ended may have entered a text.
func isValidCallLog(h workflow.History, text string) bool {
	valid, ok := map[workflow.Status]string{
		workflow.Succeeded: `ab|ba`, workflow.Failed: `abBA|baAB`, workflow.Canceled: `|aA|bB|abBA|baAB`,
	}[h.Status]
	return ok && regexp.MustCompile(`^(`+valid+`)$`).MatchString(text)
}

// checkSaga waits until a run has ended, and checks its effects. A run whose history has gone back must end too,
// after an operator has resumed it, and retried the calls that its restore has held.
func (w *worker) checkSaga(t *startedSaga) {
	ctx, n := context.Background(), w.f.node(0)
	hasGoneBack := t.isRestored || w.f.lostSince(t.began)
	var h workflow.History
	for end := time.Now().Add(dueTimeout); !h.Status.HasEnded(); time.Sleep(time.Second) {
		var err error
		if h, err = sagas[0].Describe(ctx, n, t.id); hasGoneBack && (errors.Is(err, rpc.ErrNotFound) || h.Status == workflow.Pending) {
			return
		}
		if h.Status.HasEnded() {
			break
		}
		if h.Version > w.f.running()[0].program.schema { // its canary was rolled back
			return
		}
		mayPause := hasGoneBack || h.Version > 0 && w.f.rollouts.anySince(t.began.rollouts)
		if time.Now().After(end) || h.Status == workflow.Paused && !mayPause {
			w.f.found.add("workflow", "saga %s does not end: %+v, %v; restored: %t; delivery: %+v",
				t.id, h.Info, err, t.isRestored, w.f.placement().Delivery)
			return
		}
		if mayPause {
			sagas[0].Resume(ctx, n, t.id)
			if t.isRestored {
				retryDeadLetters(ctx, n, admin.Address{Type: sagas[0].Name(), Key: t.id})
			}
			time.Sleep(5 * time.Second)
		}
	}
	text, err := logCall.Ask(ctx, n, t.id, "")
	want := map[bool]workflow.Status{false: workflow.Succeeded, true: workflow.Failed}[t.plan.Fails]
	isRefunded := w.f.stepIDs.note("refund "+t.id, "") > 0
	switch ids := w.f.stepIDs.note(t.id, ""); {
	case hasGoneBack || err != nil:
	case h.Status != want && !(t.isCanceled && h.Status == workflow.Canceled) || !isValidCallLog(h, text):
		w.f.found.add("workflow", "saga %s with the plan %+v has entered %q: %+v", t.id, t.plan, text, h.Info)
	case ids > 1 || ids == 0 && h.Status != workflow.Canceled:
		w.f.found.add("workflow", "the external step of saga %s has run with %d IDs", t.id, ids)
	case w.f.stepIDs.note("early refund "+t.id, "") > 0:
		w.f.found.add("workflow", "saga %s was refunded while an attempt to pay was running", t.id)
	case ids > 0 && isRefunded == (h.Status == workflow.Succeeded):
		w.f.found.add("workflow", "saga %s was paid and has %s; refunded: %t", t.id, h.Status, isRefunded)
	}
}

// retryDeadLetters makes one attempt to send the dead letters of a key again. Its caller checks the effect.
func retryDeadLetters(ctx context.Context, n *chainmail.Node, of admin.Address) {
	page, _ := n.Admin().Messages().List(ctx, admin.MessageQuery{Dead: true, Type: of.Type, Key: of.Key})
	for _, m := range page.Messages {
		_ = n.Admin().Messages().Retry(ctx, of, m.ID)
	}
}
