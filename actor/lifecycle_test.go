package actor_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

type visits struct {
	N    int
	Tags []string
	M    actor.Map[string, int]
	seen int `page:"-"` // as long as the activation lives
}

// visitor defines a type that records when its activations begin and end.
func visitor(j *journal, o actor.Options[visits]) (*actor.Type[visits], *actor.Method[actor.None, int]) {
	o.OnActivate = func(ctx context.Context, v *visits) error {
		j.note("activate %s on %s at %d", actor.Current(ctx).Key(), actor.Current(ctx).Member(), v.N)
		v.seen = 100
		return nil
	}
	o.OnDeactivate = func(ctx context.Context, v *visits, reason string) {
		if ctx.Err() == nil {
			j.note("its context has not ended")
		}
		j.note("%s at %d", reason, v.N)
	}
	typ := actor.NewType("visits", o)
	visit := actor.Handle(typ, "visit", func(context.Context, *visits, actor.None) (int, error) { return 0, nil })
	*visit = *actor.Handle(typ, "count", func(_ context.Context, v *visits, _ actor.None) (int, error) {
		v.N++
		v.seen++
		return v.seen, nil
	})
	return typ, visit
}

// OnDeactivate is called when a handler has stopped the activation.
func TestStoppedActivations(t *testing.T) {
	j := &journal{}
	typ, visit := visitor(j, actor.Options[visits]{})
	stop := actor.Handle(typ, "stop", func(ctx context.Context, v *visits, _ actor.None) (int, error) {
		actor.Current(ctx).Stop()
		v.N += 10
		return v.N, nil
	})
	bubble(t, 1, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx := within(t, time.Hour)
		must(visit.Ask(ctx, c, "k", actor.None{}))
		j.take()
		must(stop.Ask(ctx, c, "k", actor.None{}))
		synctest.Wait()
		j.want(t, "after Stop", "stopped at 11")
	})
}

// OnActivate is called before the first message of an activation, and OnDeactivate once at its end,
// with the reason. The state is kept.
func TestActivations(t *testing.T) {
	testenv.SkipIfShort(t)
	j := &journal{}
	typ, visit := visitor(j, actor.Options[visits]{Idle: time.Minute})
	bubble(t, 4, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx := within(t, time.Hour)
		key := keyOwnedBy(c, "visits", 0)
		ask := func(i int, want int) {
			t.Helper()
			if got := must(visit.Ask(ctx, c.Node(i), key, actor.None{})); got != want {
				t.Errorf("seen %d, want %d", got, want)
			}
		}
		ask(1, 101)
		ask(2, 102)
		j.want(t, "two messages", "activate "+key+" on m0 at 0")
		time.Sleep(59 * time.Second)
		ask(0, 103)
		j.want(t, "within the idle time")
		time.Sleep(2 * time.Minute)
		j.want(t, "idle", "idle at 3")
		ask(0, 101)
		j.want(t, "again", "activate "+key+" on m0 at 3")
		c.Remove(0)
		j.want(t, "moved", "moved at 4")
		ask(1, 101)
		now := c.Owner("visits", key)
		j.want(t, "elsewhere", fmt.Sprintf("activate %s on m%d at 4", key, now))
		c.Kill(now)
		j.want(t, "killed", "closing at 5")
		ask(now%3+1, 101)
		c.Settle() // the members know the new owner before the placement does
		j.want(t, "after a crash", fmt.Sprintf("activate %s on m%d at 5", key, c.Owner("visits", key)))
	})
	j.want(t, "closed", "closing at 6")
}

var errOwn = errors.New("an error of the type")

// failing defines a type whose messages can fail in every way.
func failing(j *journal) (typ *actor.Type[visits], fail *actor.Method[string, int],
	look *actor.Method[actor.None, [4]int], badQuery *actor.Method[string, actor.None]) {
	typ = actor.NewType("failing", actor.Options[visits]{Errors: map[uint16]error{1: errOwn},
		OnActivate:   func(_ context.Context, v *visits) error { v.seen = 100; j.note("activate"); return nil },
		OnDeactivate: func(_ context.Context, v *visits, why string) { j.note("deactivate") },
	})
	fail = actor.Handle(typ, "fail", func(_ context.Context, v *visits, how string) (int, error) {
		v.N++
		v.seen++
		v.Tags = append(v.Tags, how)
		v.M.Set(how, v.N)
		switch how {
		case "error":
			return 0, fmt.Errorf("as asked: %w", errOwn)
		case "panic":
			panic(how)
		case "goexit":
			runtime.Goexit()
		}
		return v.N, nil
	})
	look = actor.Query(typ, "look", func(_ context.Context, v *visits, _ actor.None) ([4]int, error) {
		return [4]int{v.N, len(v.Tags), v.M.Len(), v.seen}, nil
	})
	badQuery = actor.Query(typ, "bad", func(_ context.Context, v *visits, how string) (actor.None, error) {
		v.N += 1000
		v.M.Set("query", 1)
		v.Tags = append(v.Tags, "query")
		switch how {
		case "error":
			return actor.None{}, errOwn
		case "panic":
			panic(how)
		}
		return actor.None{}, nil
	})
	return typ, fail, look, badQuery
}

// A failed message leaves the persisted fields as they were, and the activation goes on.
func TestFailuresAreUndone(t *testing.T) {
	j := &journal{}
	typ, fail, look, bad := failing(j)
	bubble(t, 1, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx := within(t, time.Hour)
		must(fail.Ask(ctx, c, "a", "not"))
		j.want(t, "first", "activate")
		check := func(what string, want [4]int) {
			t.Helper()
			for range 2 {
				if got := must(look.Ask(ctx, c, "a", actor.None{})); got != want {
					t.Errorf("after %s: %v, want %v", what, got, want)
				}
			}
		}
		for how, want := range map[string]error{"error": errOwn, "panic": rpc.ErrFailed, "": rpc.ErrFailed} {
			before := must(look.Ask(ctx, c, "a", actor.None{}))
			if _, err := bad.Ask(ctx, c, "a", how); !errors.Is(err, want) {
				t.Errorf("a query that changes things and ends with %q gives %v", how, err)
			}
			before[3] = 100 // whether the state was built again is checked below
			got := must(look.Ask(ctx, c, "a", actor.None{}))
			got[3] = 100
			if got != before {
				t.Errorf("after a query: %v, want %v", got, before)
			}
		}
		for _, x := range []struct {
			how  string
			want [4]int // N, tags, entries, seen
		}{{"error", [4]int{1, 1, 1, 102}}, {"panic", [4]int{1, 1, 1, 103}}} {
			if _, err := fail.Ask(ctx, c, "a", x.how); !errors.Is(err, rpc.ErrFailed) ||
				errors.Is(err, errOwn) != (x.how == "error") {
				t.Errorf("%s gives %v", x.how, err)
			}
			check(x.how, x.want)
		}
		synctest.Wait()
		j.want(t, "after the failures")
		if _, err := fail.Ask(ctx, c, "a", "goexit"); !errors.Is(err, rpc.ErrFailed) ||
			!strings.Contains(err.Error(), "ended its goroutine") {
			t.Errorf("a handler that ends its goroutine gives %v", err)
		}
		check("goexit", [4]int{1, 1, 1, 100}) // the state in memory is lost
	})
}
