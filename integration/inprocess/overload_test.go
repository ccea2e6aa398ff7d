package inprocess

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/kv"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/internal/actors/calls"
	"chainmail/internal/machine"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// sleeperType returns a type whose method takes the given time, unless its context ends first.
func sleeperType(mailbox int) (actor.Registered, *actor.Method[time.Duration, int]) {
	type count struct{ N int }
	typ := actor.NewType("sleeper", actor.Options[count]{Mailbox: mailbox})
	return typ, actor.Handle(typ, "sleep", func(ctx context.Context, c *count, d time.Duration) (int, error) {
		select {
		case <-time.After(d):
		case <-ctx.Done():
		}
		c.N++
		return c.N, ctx.Err()
	})
}

// One actor gets three times the calls that it can run. Most of its time must go to calls that
// succeed.
func TestOverloadedActorKeepsItsRate(t *testing.T) {
	testenv.SkipIfShort(t)
	const handlerTime, capacity = 30 * time.Millisecond, 800
	for _, hasKey := range []bool{false, true} {
		typ, sleep := sleeperType(0)
		testenv.VirtualTime(t, func(t *testing.T) {
			c := chainmailtest.New(t, chainmailtest.Options{Members: 1, Types: []actor.Registered{typ}})
			var succeeded, refused atomic.Int32
			var wg sync.WaitGroup
			for i := range 3 * capacity {
				var opts []rpc.Option
				if hasKey {
					opts = append(opts, rpc.WithIdempotencyKey(fmt.Sprint(i)))
				}
				wg.Go(func() {
					if _, err := sleep.Ask(t.Context(), c.Node(0), "k", handlerTime, opts...); err == nil {
						succeeded.Add(1)
					} else if errors.Is(err, rpc.ErrOverloaded) {
						refused.Add(1)
					}
				})
				time.Sleep(handlerTime / 3)
			}
			wg.Wait()
			if succeeded.Load() < capacity*8/10 || refused.Load() < capacity {
				t.Errorf("with keys: %t: got %d successes and %d refusals, want about %d and %d",
					hasKey, succeeded.Load(), refused.Load(), capacity, 2*capacity)
			}
		})
	}
}

// One slow round sets a limit. The long mailbox of one actor must not reach it.
func TestHotKeyShedsNoOtherKeys(t *testing.T) {
	const callers = 400 // above the first limit of a shard
	typ, sleep := sleeperType(0)
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 2, Types: []actor.Registered{typ},
			Config: func(_ int, c *chainmail.Config) { c.Limits.Queued = 16384 }})
		owner := c.Node(c.Owner("sleeper", "k"))
		if _, err := sleep.Ask(t.Context(), owner, "k", 0); err != nil {
			t.Fatal(err)
		}
		c.Delay(0, 1, 120*time.Millisecond)
		var wg sync.WaitGroup
		defer wg.Wait()
		for range callers {
			wg.Go(func() { sleep.Ask(t.Context(), owner, "k", 3*time.Millisecond) })
		}
		time.Sleep(300 * time.Millisecond) // the first slow round has ended
		for i := range 50 {
			wg.Go(func() {
				if _, err := owner.KV().Put(t.Context(), fmt.Sprint(i), nil); err != nil {
					t.Error(err)
				}
			})
		}
	})
}

// The link to the caller's member cannot take all answers. A read has no outcome that could be unknown.
func TestReadWithDroppedAnswerIsOverloaded(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{})
		if _, err := c.Node(0).KV().Put(t.Context(), "k", make([]byte, 900<<10)); err != nil {
			t.Fatal(err)
		}
		from := c.Node((c.Owner("kv", "k") + 1) % 3)
		c.Limit(20 << 20)
		var refused atomic.Int32
		var wg sync.WaitGroup
		for range 40 {
			wg.Go(func() {
				if _, _, err := from.KV().Get(t.Context(), "k"); errors.Is(err, rpc.ErrOverloaded) {
					refused.Add(1)
				} else if err != nil {
					t.Error(err)
				}
			})
		}
		wg.Wait()
		if refused.Load() == 0 {
			t.Error("got no refused read, want some")
		}
	})
}

// A page of a listing ends after a few large values, so the members must not read many more.
func TestListingOfLargeValuesReadsOnePage(t *testing.T) {
	const keys, size = 64, 1 << 20
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 1, Config: func(_ int, c *chainmail.Config) {
			machine.Of(c).Memory = testenv.TinyMemory{} // no key stays in the cache
		}})
		for i := range keys {
			if _, err := c.Node(0).KV().Put(t.Context(), fmt.Sprint(i), make([]byte, size)); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(time.Second)
		recordsRead := func() float64 {
			all := c.Node(0).Admin().Metrics()
			return all[slices.IndexFunc(all, func(m admin.Metric) bool { return m.Name == "chainmail_store_read_records_total" })].Value
		}
		before := recordsRead()
		page, err := member.Of(c.Node(0)).List(t.Context(), raw.ListQuery{Type: "kv", Limit: keys})
		if got := recordsRead() - before; err != nil || len(page.Items) != 4 || got > 4*keys {
			t.Errorf("got %d keys, %.0f records read and the error %v, want 4 keys and at most %d", len(page.Items), got, err, 4*keys)
		}
	})
}

// Each member has memory for one listing at a time, and a listing takes one round trip.
func TestListingsOfClientsTakeTurns(t *testing.T) {
	const members, turns, latency = 2, 4, 50 * time.Millisecond
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: members,
			Config: func(_ int, c *chainmail.Config) { c.Limits.QueuedBytes = calls.MaxPageBytes }})
		client := c.Client()
		c.Delay(0, 1, latency)
		began := time.Now()
		var wg sync.WaitGroup
		for range members * turns {
			wg.Go(func() {
				if _, err := calls.ListPage(t.Context(), calls.Of(client), calls.ListQuery{Type: "kv", Limit: 10}); err != nil {
					t.Error(err)
				}
			})
		}
		wg.Wait()
		if got := time.Since(began); got < turns*latency {
			t.Errorf("got all listings after %s, want at least %d turns of %s", got, turns, latency)
		}
	})
}

func TestCanceledCallLeavesTheMailbox(t *testing.T) {
	typ, sleep := sleeperType(1)
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{typ}})
		ctx, done := context.WithTimeout(t.Context(), time.Hour)
		defer done()
		go sleep.Ask(ctx, c, "k", 10*time.Second)
		for _, from := range []actor.Asker{c.Node(0), c.Node(1), c.Node(2), c} {
			time.Sleep(time.Second)
			queued, cancel := context.WithCancel(ctx)
			time.AfterFunc(time.Second, cancel)
			if _, err := sleep.Ask(queued, from, "k", 0); !errors.Is(err, context.Canceled) {
				t.Fatalf("got %v, want a call that waits until it is canceled", err)
			}
		}
		time.Sleep(time.Second)
		if n, err := sleep.Ask(ctx, c, "k", 0); n != 2 {
			t.Errorf("got %d runs and the error %v, want 2 runs", n, err)
		}
	})
}

// Keys are created at ten times the base rate of deletes.
func TestExpiryKeepsUp(t *testing.T) {
	testenv.SkipIfShort(t)
	const perSecond, seconds = 1000, 8
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 1, Config: func(_ int, c *chainmail.Config) {
			machine.Of(c).Memory = testenv.TinyMemory{} // no key keeps its activation
		}})
		for i := range perSecond * seconds {
			if _, err := c.Node(0).KV().Put(t.Context(), fmt.Sprint(i), nil, kv.WithTTL(time.Second)); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second / perSecond)
		}
		if got := member.Of(c.Node(0)).Store.Totals().Types["kv"].Keys; got > 2*perSecond {
			t.Errorf("got %d keys, want at most those of 2 s", got)
		}
	})
}
