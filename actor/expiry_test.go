package actor_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/cron"
	"chainmail/actor/kv"
	"chainmail/chainmailtest"
	"chainmail/internal/machine"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

func listed(t *testing.T, n *chainmail.Node, typ string) (keys []string) {
	for _, x := range must(member.Of(n).List(t.Context(), raw.ListQuery{Type: typ, Limit: 100})).Items {
		keys = append(keys, x.Key)
	}
	return keys
}

// A write renews the TTL of a type, and a query does not. A time that a handler has chosen stays.
func TestTypeTTLAndExpireAt(t *testing.T) {
	testenv.SkipIfShort(t)
	typ := actor.NewType("session", actor.Options[steps]{TTL: time.Minute, LocalReads: true})
	touch := actor.Handle(typ, "touch", func(_ context.Context, s *steps, _ actor.None) (int, error) { s.N = 1; return 0, nil })
	fix := actor.Handle(typ, "fix", func(ctx context.Context, s *steps, at time.Time) (int, error) {
		actor.ExpireAt(ctx, at)
		return 0, nil
	})
	look := actor.Query(typ, "look", func(_ context.Context, s *steps, _ actor.None) (int, error) { return s.N, nil })
	bubble(t, 3, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx, began := t.Context(), time.Now()
		for _, key := range []string{"fixed", "freed"} {
			must(fix.Ask(ctx, c, key, began.Add(3*time.Minute)))
		}
		for _, key := range []string{"fixed", "freed", "read", "renewed"} {
			must(touch.Ask(ctx, c, key, actor.None{}))
		}
		at := func(d time.Duration, want string) {
			t.Helper()
			time.Sleep(time.Until(began.Add(d)))
			if got := fmt.Sprint(listed(t, c.Any(), "session")); got != want {
				t.Errorf("after %s: got %s, want %s", d, got, want)
			}
		}
		at(59*time.Second, "[fixed freed read renewed]")
		owner := c.Node(c.Owner("session", "read"))
		must(look.Ask(ctx, owner, "read", actor.None{}))
		must(touch.Ask(ctx, c, "renewed", actor.None{}))
		must(fix.Ask(ctx, c, "freed", time.Time{}))
		at(time.Minute, "[fixed freed renewed]")
		if n := must(look.Ask(ctx, owner, "read", actor.None{})); n != 0 {
			t.Errorf("a local read has found an expired key")
		}
		at(2*time.Minute, "[fixed]")
		at(3*time.Minute, "[]")
	})
}

// Once a key is seen expired, it stays so, although its next owner's clock is a minute behind. A list
// agrees with the owner, whatever the clock of the member that lists.
func TestExpiryWithSkewedClocks(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Config: func(i int, c *chainmail.Config) {
			machine.Of(c).Clock = testenv.OffsetClock(time.Duration(-min(i, 1)) * time.Minute)
		}})
		ctx, fast, slow := t.Context(), keyOwnedBy(c, "kv", 0), keyOwnedBy(c, "kv", 1)
		store := c.Node(1).KV()
		must(store.Put(ctx, fast, nil, kv.WithTTL(10*time.Second)))
		must(store.Put(ctx, slow, nil, kv.WithTTL(20*time.Second), rpc.WithIdempotencyKey("id")))
		deleted := make(chan time.Time, 1)
		go func() {
			for e, err := range store.Watch(ctx, slow) {
				if err != nil || e.Deleted {
					deleted <- time.Now()
					return
				}
			}
		}()
		began := time.Now()
		want := func(when string, keys ...string) {
			t.Helper()
			for i := range c.Len() {
				if i == 0 && when == "after the move" {
					continue
				}
				if got := listed(t, c.Node(i), "kv"); fmt.Sprint(got) != fmt.Sprint(keys) {
					t.Errorf("%s, member %d lists %q, want %q", when, i, got, keys)
				}
			}
			if _, _, err := store.Get(ctx, fast); !errors.Is(err, rpc.ErrNotFound) {
				t.Errorf("%s: got %v, want ErrNotFound", when, err)
			}
		}
		time.Sleep(10 * time.Second)
		want("at the first expiry", slow)
		c.Kill(0)
		want("after the move", slow)
		if took := (<-deleted).Sub(began); took < 19*time.Second || took > 21*time.Second {
			t.Errorf("the watcher saw the delete after %s, want 20s", took)
		}
		want("after the move")
	})
}

func TestValueTTL(t *testing.T) {
	bubble(t, 1, nil, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx, store := t.Context(), c.Client().KV()
		must(store.Put(ctx, "expires", nil, kv.WithTTL(time.Second)))
		must(store.Put(ctx, "stays", nil, kv.WithTTL(time.Second)))
		must(store.Put(ctx, "stays", nil))
		_, negative := store.Put(ctx, "negative", nil, kv.WithTTL(-1))
		_, counter := c.Any().Counter().Add(ctx, "c", 1, kv.WithTTL(time.Second))
		for _, err := range []error{negative, counter} {
			if !errors.Is(err, rpc.ErrRejected) {
				t.Errorf("got %v, want ErrRejected", err)
			}
		}
		time.Sleep(time.Second)
		must(store.CompareAndSwap(ctx, "expires", "", nil, kv.WithTTL(time.Second)))
		time.Sleep(time.Minute)
		if got := fmt.Sprint(listed(t, c.Any(), "kv")); got != "[stays]" || c.Any().Admin().Members(ctx)[0].Copies != 1 {
			t.Errorf("got %s, want [stays] and no tombstone", got)
		}
	})
}

// Each tick commits once, over kills, changes and a restart of all members. Missed ticks run once.
func TestCronTicksOnce(t *testing.T) {
	testenv.SkipIfShort(t)
	type ticks struct{ Minutes []int }
	typ := actor.NewType("clock", actor.Options[ticks]{Idle: 10 * time.Second})
	tick := actor.Handle(typ, "tick", func(_ context.Context, s *ticks, _ actor.None) (actor.None, error) {
		s.Minutes = append(s.Minutes, time.Now().Minute())
		return actor.None{}, nil
	})
	start := actor.Handle(typ, "start", func(ctx context.Context, _ *ticks, zone string) (actor.None, error) {
		return actor.None{}, actor.Cron(ctx, "tick", "* * * * *", zone, tick, actor.None{})
	})
	look := actor.Query(typ, "look", func(_ context.Context, s *ticks, _ actor.None) ([]int, error) { return s.Minutes, nil })
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Durable: true, Types: []actor.Registered{typ, cron.Type}})
		ctx, hour := t.Context(), time.Now().Truncate(time.Hour)
		if _, err := start.Ask(ctx, c, "key", "Nowhere"); !errors.Is(err, rpc.ErrRejected) || len(listed(t, c.Any(), "clock")) > 0 {
			t.Errorf("an unknown zone: got %v, want ErrRejected and no key", err)
		}
		must(start.Ask(ctx, c, "key", "Europe/Oslo"))
		for i := range c.Len() {
			must(0, cron.Schedule(ctx, c.Node(i), "job", "* * * * *", "", tick, "cluster", actor.None{}))
		}
		for minute, owner := range [][2]string{{"clock", "key"}, {"cron", "job"}, {"clock", "cluster"}} {
			victim := c.Owner(owner[0], owner[1])
			time.Sleep(time.Until(hour.Add(time.Duration(minute+1) * time.Minute)))
			c.Kill(victim)
			c.Restart(victim)
		}
		time.Sleep(time.Until(hour.Add(4*time.Minute - time.Second)))
		c.Change(1, 0)
		time.Sleep(time.Until(hour.Add(5*time.Minute + 30*time.Second)))
		c.Kill(1, 2, 3)
		time.Sleep(3 * time.Minute)
		c.Restart(1, 2, 3)
		time.Sleep(time.Until(hour.Add(9*time.Minute + 30*time.Second)))
		for _, key := range []string{"key", "cluster"} {
			if got, want := fmt.Sprint(must(look.Ask(ctx, c, key, actor.None{}))), "[1 2 3 4 5 8 9]"; got != want {
				t.Errorf("%s: got ticks in the minutes %s, want %s", key, got, want)
			}
		}
	})
}

// A handler that sets a schedule again keeps the tick that has become due while it ran.
func TestCronKeepsDueTick(t *testing.T) {
	typ := actor.NewType("clock", actor.Options[steps]{})
	var ticks atomic.Int32
	tick := actor.Handle(typ, "tick", func(_ context.Context, _ *steps, n int32) (int32, error) { return ticks.Add(n), nil })
	start := actor.Handle(typ, "start", func(ctx context.Context, _ *steps, wait time.Duration) (actor.None, error) {
		time.Sleep(wait)
		return actor.None{}, errors.Join(actor.Remind(ctx, "other", time.Now().Add(time.Hour), 0, tick, 0),
			actor.Cron(ctx, "tick", "* * * * *", "", tick, 1))
	})
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 1, Types: []actor.Registered{typ}})
		must(start.Ask(t.Context(), c, "k", 0))
		time.Sleep(time.Until(time.Now().Truncate(time.Minute).Add(59 * time.Second)))
		must(start.Ask(t.Context(), c, "k", 2*time.Second))
		if time.Sleep(10 * time.Second); ticks.Load() != 1 {
			t.Errorf("got %d ticks, want 1", ticks.Load())
		}
	})
}

// Expired keys are deleted at a limited rate. A reminder does not wait behind them.
func TestExpiredKeysDelayNoReminder(t *testing.T) {
	const keys = 1000
	typ := actor.NewType("brief", actor.Options[steps]{TTL: time.Minute, Idle: time.Second})
	var rang atomic.Bool
	ring := actor.Handle(typ, "ring", func(context.Context, *steps, int) (bool, error) { return rang.Swap(true), nil })
	write := actor.Handle(typ, "write", func(ctx context.Context, _ *steps, reminds bool) (_ actor.None, err error) {
		if reminds {
			actor.ExpireAt(ctx, time.Now().Add(2*time.Minute))
			err = actor.Remind(ctx, "ring", time.Now().Add(time.Minute+time.Second), 0, ring, 0)
		}
		return actor.None{}, err
	})
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 1, Types: []actor.Registered{typ}})
		for i := range keys + 1 {
			must(write.Ask(t.Context(), c, fmt.Sprint(i), i == keys))
		}
		left := func() int { return member.Of(c.Any()).Store.Totals().Types["brief"].Keys }
		if time.Sleep(time.Minute + 2*time.Second); !rang.Load() || left() < 100 || left() > keys-100 {
			t.Errorf("2 s after the expiry, %d keys are left, and the reminder has run: %t", left(), rang.Load())
		}
		if time.Sleep(8 * time.Second); left() != 1 {
			t.Errorf("got %d keys, want only the one with the reminder", left())
		}
	})
}
