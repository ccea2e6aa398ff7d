package actor_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/machine"
	"chainmail/internal/member"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// TestEvictionLosesNoWork fills the cache with other keys again and again. An activation with a timer
// must stay. One with a reminder may go, and the reminder must still fire.
func TestEvictionLosesNoWork(t *testing.T) {
	var ticks, reminded, evicted atomic.Int64
	typ := actor.NewType("evicted", actor.Options[steps]{OnDeactivate: func(ctx context.Context, _ *steps, reason string) {
		if actor.Current(ctx).Key() == "reminder" && reason == "evicted" {
			evicted.Add(1)
		}
	}})
	counting := func(name string, n *atomic.Int64) *actor.Method[actor.None, int64] {
		return actor.Handle(typ, name, func(context.Context, *steps, actor.None) (int64, error) { return n.Add(1), nil })
	}
	tick, ring := counting("tick", &ticks), counting("ring", &reminded)
	begin := actor.Handle(typ, "begin", func(ctx context.Context, s *steps, _ actor.None) (int, error) {
		s.N++
		if actor.Current(ctx).Key() == "timer" {
			return 0, actor.Every(ctx, "t", 10*time.Second, tick, actor.None{})
		}
		return 0, actor.Remind(ctx, "r", time.Now().Add(10*time.Second), 10*time.Second, ring, actor.None{})
	})
	testenv.VirtualTime(t, func(t *testing.T) {
		tiny := func(_ int, c *chainmail.Config) { machine.Of(c).Memory = testenv.TinyMemory{} }
		n := chainmailtest.New(t, chainmailtest.Options{Members: 1, Types: []actor.Registered{typ}, Config: tiny}).Node(0)
		ctx := within(t, time.Hour)
		must(begin.Ask(ctx, n, "timer", actor.None{}))
		must(begin.Ask(ctx, n, "reminder", actor.None{}))
		for range 11 {
			for i := range 100 {
				must(n.KV().Put(ctx, fmt.Sprint(i), nil))
			}
			time.Sleep(5 * time.Second)
		}
		if ticks.Load() != 5 || reminded.Load() != 5 || evicted.Load() == 0 {
			t.Errorf("got %d ticks, %d reminders and %d evictions of the key with the reminder; want 5, 5 and some",
				ticks.Load(), reminded.Load(), evicted.Load())
		}
	})
}

// withoutCache starts a cluster whose members evict a key of a few kilobytes as soon as it is idle.
func withoutCache(t *testing.T, types ...actor.Registered) *chainmailtest.Cluster {
	tiny := func(_ int, c *chainmail.Config) { machine.Of(c).Memory = testenv.TinyMemory{} }
	return chainmailtest.New(t, chainmailtest.Options{Types: types, Config: tiny, Latency: time.Millisecond})
}

// A key saves its pre-image between two attempts of a call. An eviction must not make it begin again.
func TestEvictionLetsUniqueWriteRunDuringSnapshot(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c := withoutCache(t, users.typ)
		large := strings.Split(strings.Repeat("a city,", 1000), ",")
		setUser(t, c, "ada", user{Mail: "first", Cities: large}, nil)
		must(member.Of(c.Any()).BeginSnapshot(t.Context()))
		c.Settle()
		setUser(t, c, "ada", user{Mail: "second", Cities: large}, nil)
	})
}

// An actor is idle while the records of its outcomes are written. An eviction must not end their move.
func TestEvictionLetsOutcomesMove(t *testing.T) {
	x := newTickets(actor.Options[steps]{})
	testenv.VirtualTime(t, func(t *testing.T) {
		c := withoutCache(t, x.typ)
		for id := range 4 * ticketsKept {
			must(x.take.Ask(t.Context(), c, x.key, 0, rpc.WithIdempotencyKey(fmt.Sprint(id))))
			time.Sleep(100 * time.Millisecond)
		}
		bytes := 0
		for _, k := range saveType(t, c, "tickets") {
			for _, page := range k.Pages {
				if k.Type == "tickets" {
					bytes += len(page)
				}
			}
		}
		if want := 2 * dedup.MaxKeptOutcomeBytes; bytes > want {
			t.Errorf("got an actor of %d bytes, want at most %d", bytes, want)
		}
	})
}
