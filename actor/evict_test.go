package actor_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/machine"
	"chainmail/internal/test/testenv"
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
