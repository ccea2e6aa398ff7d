package actor_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/test/restoretest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

type wallet struct {
	Owner   string
	Balance int
}

// wallets is an actor type with a method for each way to use a key.
type wallets struct {
	*actor.Type[wallet]
	set          *actor.Method[int, actor.None]
	fail, remove *actor.Method[actor.None, actor.None]
	get, getter  *actor.Method[actor.None, wallet]
}

func newWallets(o actor.Options[wallet]) *wallets {
	w := &wallets{Type: actor.NewType("wallet", o)}
	w.set = actor.Handle(w.Type, "set", func(_ context.Context, s *wallet, n int) (actor.None, error) {
		s.Balance = n
		return actor.None{}, nil
	})
	w.fail = actor.Handle(w.Type, "fail", func(context.Context, *wallet, actor.None) (actor.None, error) {
		return actor.None{}, errOwn
	})
	w.remove = actor.Handle(w.Type, "remove", func(ctx context.Context, _ *wallet, _ actor.None) (actor.None, error) {
		actor.Current(ctx).Delete()
		return actor.None{}, nil
	})
	w.get = actor.Query(w.Type, "read", func(_ context.Context, s *wallet, _ actor.None) (wallet, error) { return *s, nil })
	w.getter = actor.Getter(w.Type)
	return w
}

// wantExists checks that a watcher, a list and a Getter agree on whether a key exists.
func (w *wallets) wantExists(t *testing.T, c *chainmailtest.Cluster, key string, want bool, when string) {
	t.Helper()
	watched := !must(testenv.First(w.Watch(t.Context(), c, key))).Deleted
	listed := len(must(member.Of(c.Any()).List(t.Context(),
		raw.ListQuery{Type: "wallet", Prefix: key, Limit: 1})).Items) > 0
	if watched != want || listed != want {
		t.Errorf("%s: got exists %t for a watcher and %t for a list, want %t", when, watched, listed, want)
	}
	for _, opts := range [][]rpc.Option{nil, {rpc.ReadLocal()}} {
		_, err := w.getter.Ask(t.Context(), c, key, actor.None{}, opts...)
		if (err == nil) != want || errors.Is(err, rpc.ErrNotFound) == want {
			t.Errorf("%s: got %v from the Getter, want exists %t", when, err, want)
		}
	}
}

func TestZeroStateExists(t *testing.T) {
	w := newWallets(actor.Options[wallet]{})
	bubble(t, 1, []actor.Registered{w}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx := t.Context()
		must(w.set.Ask(ctx, c, "new", 0))
		w.wantExists(t, c, "new", true, "after a first write of zero")

		must(w.set.Ask(ctx, c, "emptied", 100))
		saved := must(member.Of(c.Any()).List(ctx, raw.ListQuery{Type: "wallet", Limit: 10, Backup: true})).Items[0]
		must(w.set.Ask(ctx, c, "emptied", 0))
		time.Sleep(time.Minute) // a key without a state would be forgotten by now
		w.wantExists(t, c, "emptied", true, "after a write of zero")
		if got := must(restoretest.Key(ctx, c.Any(), "wallet", "emptied", saved.Pages, false)); got != kinds.Kept {
			t.Errorf("restore without overwrite: got result %d, want the newer state to be kept", got)
		}
		must(w.set.Ask(ctx, c, "emptied", 100))
		if got := must(restoretest.Key(ctx, c.Any(), "wallet", "emptied", saved.Pages, false)); got != kinds.Same {
			t.Errorf("restore of an equal state: got result %d, want the same state", got)
		}

		must(w.remove.Ask(ctx, c, "new", actor.None{}))
		w.wantExists(t, c, "new", false, "after a delete")
	})
}

// The first commit of an activation has the changes of OnActivate, and then those of the handler.
func TestZeroStateExistsAfterOnActivate(t *testing.T) {
	w := newWallets(actor.Options[wallet]{OnActivate: func(_ context.Context, s *wallet) error { s.Balance = 5; return nil }})
	bubble(t, 1, []actor.Registered{w}, func(t *testing.T, c *chainmailtest.Cluster) {
		must(w.set.Ask(t.Context(), c, "k", 0))
		w.wantExists(t, c, "k", true, "after a handler has undone what OnActivate did")
	})
}

// Only a handler that succeeds creates a key, whatever the hooks of its type do.
func TestObservingCreatesNoKey(t *testing.T) {
	for name, o := range map[string]actor.Options[wallet]{
		"OnActivate": {OnActivate: func(_ context.Context, s *wallet) error { s.Owner = "somebody"; return nil }},
		"Run":        {Run: func(ctx context.Context, _ *actor.Self[wallet]) error { <-ctx.Done(); return ctx.Err() }},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWallets(o)
			bubble(t, 1, []actor.Registered{w}, func(t *testing.T, c *chainmailtest.Cluster) {
				ctx := t.Context()
				observe := func(when string) {
					w.wantExists(t, c, "k", false, when)
					for range 2 {
						if got := must(w.get.Ask(ctx, c, "k", actor.None{})); (got.Owner != "") != (o.OnActivate != nil) {
							t.Errorf("%s: got %+v from a query, want what OnActivate sets", when, got)
						}
					}
					w.wantExists(t, c, "k", false, when+" and a query")
					if _, err := w.fail.Ask(ctx, c, "k", actor.None{}); !errors.Is(err, rpc.ErrFailed) {
						t.Errorf("got %v, want ErrFailed", err)
					}
					w.wantExists(t, c, "k", false, when+" and a failed handler")
				}
				observe("at first")
				must(w.set.Ask(ctx, c, "k", 5, rpc.WithIdempotencyKey("create")))
				if got := must(testenv.First(w.Watch(ctx, c, "k"))).State; (got.Owner != "") != (o.OnActivate != nil) {
					t.Errorf("got %+v, want the first write to commit what OnActivate sets", got)
				}
				must(w.remove.Ask(ctx, c, "k", actor.None{}))
				must(w.set.Ask(ctx, c, "k", 5, rpc.WithIdempotencyKey("create")))
				observe("after a delete and a repeat of an earlier write")
			})
		})
	}
}

// A watcher may be the first to reach a key at its new owner. The key's reminders must still run.
func TestWatcherDoesNotDelayReminders(t *testing.T) {
	w := newWallets(actor.Options[wallet]{})
	plan := actor.Handle(w.Type, "plan", func(ctx context.Context, _ *wallet, _ actor.None) (actor.None, error) {
		return actor.None{}, actor.Remind(ctx, "r", time.Now().Add(20*time.Second), 0, w.set, 7)
	})
	bubble(t, 3, []actor.Registered{w}, func(t *testing.T, c *chainmailtest.Cluster) {
		key := keyOwnedBy(c, "wallet", 0)
		must(plan.Ask(t.Context(), c, key, actor.None{}))
		for e, err := range w.Watch(within(t, time.Minute), c.Node(1), key) {
			if must(e, err).State.Balance == 7 {
				return
			}
			c.Kill(0)
		}
	})
}

func TestProgressShowsThatAWatcherIsConnected(t *testing.T) {
	bubble(t, 3, nil, func(t *testing.T, c *chainmailtest.Cluster) {
		kv := c.Node(0).KV()
		must(kv.Put(t.Context(), "k", nil))
		var events []rpc.Event[[]byte]
		for e, err := range kv.Watch(within(t, time.Minute), "k", rpc.WithProgress()) {
			if err != nil {
				break
			}
			if events = append(events, e); len(events) == 3 {
				c.Pause(0)
			}
		}
		if len(events) != 3 || events[0].Progress || !events[2].Progress || !events[1].Progress {
			t.Errorf("got %+v, want the value, two notifications, and none after the member was cut off", events)
		}
	})
}
