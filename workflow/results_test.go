package workflow_test

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
	"chainmail/workflow"
)

type (
	oldPlan struct{ Amount int }
	newPlan struct {
		Amount int
		Limit  *int
		Token  [4]byte // no test sets it, although its encoding looks set
	}
)

// planning returns a program whose workflow gets a plan from a step of the given kind, and returns
// after a minute whether that has a limit.
func planning[Plan any](kind workflow.Kind, plan Plan) (*flow, []actor.Registered) {
	planners := actor.NewType("planner", actor.Options[none]{})
	ask := actor.Handle(planners, "plan", func(context.Context, *none, none) (Plan, error) { return plan, nil })
	child := workflow.New("child", func(workflow.Context, none) (Plan, error) { return plan, nil }, options)
	w := workflow.New("order", func(ctx workflow.Context, key string) (string, error) {
		var got any
		switch kind {
		case workflow.KindStep:
			got = must(workflow.Step(ctx, "plan", func(context.Context) (Plan, error) { return plan, nil }))
		case workflow.KindCall:
			got = must(workflow.Call(ctx, "plan", ask, key, none{}))
		default:
			got = must(workflow.Child(ctx, "plan", child, key, none{}))
		}
		workflow.Sleep(ctx, "wait", time.Minute)
		p, _ := got.(newPlan)
		return fmt.Sprint(p.Limit != nil), nil
	}, options)
	if kind == workflow.KindStep { // so nothing registers the fields of the plan
		return w, []actor.Registered{w}
	}
	return w, []actor.Registered{w, planners, child}
}

// rollout is a cluster of three members, whose programs a test can replace one at a time.
type rollout struct{ types []actor.Registered }

func (r *rollout) options() chainmailtest.Options {
	return chainmailtest.Options{Config: func(_ int, c *chainmail.Config) { c.Types = r.types }}
}

func (r *rollout) deploy(c cluster, types []actor.Registered, members ...int) {
	r.types = types
	for _, i := range members {
		c.Stop(i)
		c.Restart(i)
		c.Settle()
	}
}

// ownedBy returns a key of a type that a member owns.
func ownedBy(c cluster, typ string, member int) string {
	for i := 0; ; i++ {
		if c.Owner(typ, fmt.Sprint(i)) == member {
			return fmt.Sprint(i)
		}
	}
}

// Only member 0 has the field. It stores the result, and is rolled back. Then the field returns.
func TestRunWaitsForAProgramWithTheFieldsOfAResult(t *testing.T) {
	testenv.SkipIfShort(t)
	for name, x := range map[string]struct {
		kind  workflow.Kind
		limit *int
	}{
		"step":    {workflow.KindStep, new(0)},
		"call":    {workflow.KindCall, new(0)},
		"child":   {workflow.KindChild, new(0)},
		"not set": {workflow.KindStep, nil},
	} {
		t.Run(name, func(t *testing.T) {
			w, without := planning(x.kind, oldPlan{1})
			_, with := planning(x.kind, newPlan{Amount: 1, Limit: x.limit})
			r := rollout{without}
			run(t, r.options(), func(t *testing.T, c cluster, _ *world) {
				r.deploy(c, with, 0)
				id := ownedBy(c, "order", 0)
				receiver := map[workflow.Kind]string{workflow.KindCall: "planner", workflow.KindChild: "child"}[x.kind]
				must(0, w.Start(t.Context(), c, id, ownedBy(c, cmp.Or(receiver, "order"), 0)))
				awaitWait(t, c, w, id, "sleeps")
				r.deploy(c, without, 0)
				c.Skip(time.Minute)
				if x.limit != nil {
					awaitSteps(t, c, w, id, workflow.Paused, 0)
					wantStatus(t, c, w, id, workflow.Paused, `sets the field "Limit"`)
					r.deploy(c, with, 0)
				}
				want(t, "has a limit", must(result(t, c, w, id)), fmt.Sprint(x.limit != nil))
			})
		})
	}
}

func TestOldOwnerReturnsNoOutputWithoutAField(t *testing.T) {
	old := workflow.New("plan", func(workflow.Context, none) (oldPlan, error) { return oldPlan{}, nil }, options)
	w := workflow.New("plan", func(workflow.Context, none) (newPlan, error) { return newPlan{Limit: new(0)}, nil }, options)
	r := rollout{[]actor.Registered{old}}
	run(t, r.options(), func(t *testing.T, c cluster, _ *world) {
		r.deploy(c, []actor.Registered{w}, 0)
		id := ownedBy(c, "plan", 0)
		must(w.Run(t.Context(), c, id, none{}))
		r.deploy(c, []actor.Registered{old}, 0)
		ctx, done := context.WithTimeout(t.Context(), time.Second)
		defer done()
		_, err := w.Result(ctx, c, id)
		wantError(t, err, context.DeadlineExceeded)
		want(t, fmt.Sprintf("%q names the field", err), strings.Contains(fmt.Sprint(err), `the field "Limit"`), true)
		r.deploy(c, []actor.Registered{w}, 0)
		want(t, "has a limit", must(w.Result(t.Context(), c, id)).Limit != nil, true)
	})
}
