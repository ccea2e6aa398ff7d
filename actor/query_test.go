package actor_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/rpc"
)

// A query fails if it asks for a timer, a reminder, Delete or Stop, in whatever way it is answered.
// A handler that has already returned gets an error, too. None of the requests has an effect.
func TestQueriesAskForNothing(t *testing.T) {
	for name, o := range map[string]actor.Options[steps]{"usual": {}, "local": {LocalReads: true}} {
		t.Run(name, func(t *testing.T) { queriesAskForNothing(t, o) })
	}
}

func queriesAskForNothing(t *testing.T, o actor.Options[steps]) {
	var late context.Context
	typ := actor.NewType("quiet", o)
	tick := actor.Handle(typ, "tick", func(_ context.Context, s *steps, _ actor.None) (int, error) { s.N++; return s.N, nil })
	ask := func(ctx context.Context, how int) error {
		switch how {
		case 1:
			return actor.After(ctx, "a", time.Second, tick, actor.None{})
		case 2:
			return actor.Every(ctx, "a", time.Second, tick, actor.None{})
		case 3:
			return actor.Remind(ctx, "a", time.Now().Add(time.Second), 0, tick, actor.None{})
		case 4:
			actor.StopTimer(ctx, "a")
		case 5:
			actor.StopReminder(ctx, "a")
		case 6:
			actor.Current(ctx).Delete()
		case 7:
			actor.Current(ctx).Stop()
		}
		return nil
	}
	query := actor.Query(typ, "query", func(ctx context.Context, s *steps, how int) (int, error) { return s.N, ask(ctx, how) })
	keep := actor.Handle(typ, "keep", func(ctx context.Context, s *steps, _ actor.None) (int, error) { late = ctx; return s.N, nil })
	keepQuery := actor.Query(typ, "keepQuery", func(ctx context.Context, s *steps, _ actor.None) (int, error) {
		late = ctx
		return s.N, nil
	})
	bubble(t, 2, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx := within(t, time.Hour)
		key := keyOwnedBy(c, "quiet", 0)
		must(tick.Ask(ctx, c, key, actor.None{}))
		for how := 1; how <= 7; how++ {
			for m := range 2 {
				if _, err := query.Ask(ctx, c.Node(m), key, how); !errors.Is(err, rpc.ErrFailed) ||
					!strings.Contains(err.Error(), "in a query") {
					t.Errorf("query %d from member %d gives %v", how, m, err)
				}
			}
		}
		if n, err := query.Ask(ctx, c, key, 0); n != 1 || err != nil {
			t.Errorf("a query that asks for nothing: %d, %v", n, err)
		}
		for _, m := range []*actor.Method[actor.None, int]{keep, keepQuery} {
			must(m.Ask(ctx, c.Node(0), key, actor.None{}))
			for how := 1; how <= 7; how++ {
				if err := ask(late, how); how <= 3 && (err == nil || !strings.Contains(err.Error(), "has already returned")) {
					t.Errorf("%d after the return of %s: %v", how, m.Name(), err)
				}
			}
		}
		time.Sleep(time.Minute)
		if n := must(query.Ask(ctx, c, key, 0)); n != 1 {
			t.Errorf("then the state is %d", n)
		}
	})
}
