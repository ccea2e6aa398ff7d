package actor_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
)

// Every function of an actor type can find out its actor and its member.
func TestHooksKnowTheirActor(t *testing.T) {
	var mu sync.Mutex
	seen := map[string]string{}
	note := func(what string, ctx context.Context) {
		mu.Lock()
		defer mu.Unlock()
		seen[what] = "nothing"
		if turn := actor.Current(ctx); turn != nil && actor.Node(ctx) != nil {
			seen[what] = fmt.Sprint(turn.Type(), "/", turn.Key(), "@", turn.Member())
		}
	}
	var refused error
	var ring *actor.Method[string, int]
	typ := actor.NewType("hooks", actor.Options[steps]{
		OnActivate: func(ctx context.Context, _ *steps) error { note("OnActivate", ctx); return nil },
		OnDeactivate: func(ctx context.Context, _ *steps, _ string) {
			note("OnDeactivate", ctx)
			refused = actor.After(ctx, "late", time.Second, ring, "")
			actor.Current(ctx).Delete() // has no effect
		},
		Run: func(ctx context.Context, self *actor.Self[steps]) error {
			note("Run", ctx)
			err := self.Do(ctx, func(ctx context.Context, _ *steps) error { note("Do", ctx); return nil })
			<-ctx.Done() // the end of Run would end the activation and its timers
			return err
		},
	})
	ring = actor.Handle(typ, "ring", func(ctx context.Context, s *steps, what string) (int, error) {
		note(what, ctx)
		s.N++
		return s.N, nil
	})
	begin := actor.Handle(typ, "begin", func(ctx context.Context, s *steps, _ actor.None) (int, error) {
		note("Handle", ctx)
		s.N++
		return s.N, errors.Join(actor.After(ctx, "a", time.Second, ring, "After"), actor.Every(ctx, "e", time.Second, ring, "Every"),
			actor.Remind(ctx, "r", time.Now().Add(time.Second), 0, ring, "Remind"))
	})
	local := actor.NewType("hooks-local", actor.Options[steps]{LocalReads: true})
	touch := actor.Handle(local, "touch", func(_ context.Context, s *steps, _ actor.None) (int, error) { s.N++; return s.N, nil })
	look := actor.Query(local, "look", func(ctx context.Context, s *steps, _ actor.None) (int, error) {
		note("local Query", ctx)
		return s.N, nil
	})
	bubble(t, 1, []actor.Registered{typ, local}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx := within(t, time.Hour)
		must(begin.Ask(ctx, c.Node(0), "k", actor.None{}))
		must(touch.Ask(ctx, c.Node(0), "k", actor.None{}))
		must(look.Ask(ctx, c.Node(0), "k", actor.None{}))
		time.Sleep(5 * time.Second)
	})
	for _, what := range []string{"OnActivate", "OnDeactivate", "Run", "Do", "Handle", "After", "Every", "Remind"} {
		if seen[what] != "hooks/k@m0" {
			t.Errorf("%s sees %q", what, seen[what])
		}
	}
	if seen["local Query"] != "hooks-local/k@m0" {
		t.Errorf("a local query sees %q", seen["local Query"])
	}
	if refused == nil || !strings.Contains(refused.Error(), "no message is running") {
		t.Errorf("a timer that is set when the activation has ended: %v", refused)
	}
}
