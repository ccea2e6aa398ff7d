package actor_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/engine/core"
	"chainmail/rpc"
)

// However a local read ends, the key takes further messages.
func TestQueryReleasesItsKey(t *testing.T) {
	typ, get, inc := edgeType("edge", actor.Options[edge]{LocalReads: true})
	bubble(t, 1, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		for name, ctx := range map[string]context.Context{"answered": t.Context(), "canceled": canceled, "late": within(t, -time.Second)} {
			must(inc.Ask(t.Context(), c.Node(0), name, actor.None{}))
			if _, err := get.Ask(ctx, c.Node(0), name, actor.None{}); (err == nil) != (ctx.Err() == nil) {
				t.Errorf("%s: the query returns %v", name, err)
			}
			if _, err := inc.Ask(t.Context(), c.Node(0), name, actor.None{}); err != nil {
				t.Errorf("%s: the next message fails: %v", name, err)
			}
		}
	})
}

// An owner that is cut off from its replicas answers local reads until its read lease expires.
func TestLocalReadsEndWithTheLease(t *testing.T) {
	typ, get, inc := edgeType("edge", actor.Options[edge]{LocalReads: true})
	bubble(t, 3, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		n := c.Node(0)
		key := keyOwnedBy(c, "edge", 0)
		must(inc.Ask(t.Context(), n, key, actor.None{}))
		c.Cut(0, 1)
		c.Cut(0, 2)
		if _, err := get.Ask(within(t, time.Millisecond), n, key, actor.None{}); err != nil {
			t.Errorf("a recent state is not read: %v", err)
		}
		time.Sleep(core.LocalFor)
		if _, err := get.Ask(within(t, time.Millisecond), n, key, actor.None{}); err == nil {
			t.Errorf("a state is read %s after it was confirmed", core.LocalFor)
		}
		c.Heal()
	})
}

// Close treats a query in the same way, whether it is a local read or not.
func TestQueriesAndClose(t *testing.T) {
	for _, local := range []bool{false, true} {
		typ, get, inc := edgeType("edge", actor.Options[edge]{LocalReads: local})
		wait := actor.Handle(typ, "wait", func(context.Context, *edge, actor.None) (int, error) {
			time.Sleep(time.Second / 2)
			return 0, nil
		})
		hang := actor.Query(typ, "hang", func(ctx context.Context, _ *edge, _ actor.None) (int, error) {
			<-ctx.Done()
			return 0, ctx.Err()
		})
		bubble(t, 3, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
			var keys []string
			for i := 0; len(keys) < 3; i++ {
				if key := fmt.Sprint(i); c.Owner("edge", key) == 0 {
					keys = append(keys, key)
					must(inc.Ask(t.Context(), c.Node(0), key, actor.None{}))
				}
			}
			n, closed := c.Node(0), make(chan error)
			go wait.Ask(t.Context(), n, keys[0], actor.None{})
			go hang.Ask(within(t, time.Hour), n, keys[1], actor.None{})
			synctest.Wait()
			go func() { closed <- n.Close() }()
			synctest.Wait()
			if _, err := get.Ask(t.Context(), n, keys[2], actor.None{}); !errors.Is(err, rpc.ErrClosed) {
				t.Errorf("LocalReads %t: a query that begins after Close returns %v", local, err)
			}
			if err := <-closed; err != nil {
				t.Errorf("LocalReads %t: Close does not end a query: %v", local, err)
			}
		})
	}
}
