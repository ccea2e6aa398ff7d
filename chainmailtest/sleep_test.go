package chainmailtest_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
)

type sleeper struct{ N, Rings int }

// Virtual time goes on while a handler sleeps, whatever else its actor has to do meanwhile. The
// test tries due timers and reminders, other messages, local reads, the end of the activation, and
// two calls that close the member.
func TestTimePassesWhileHandlersSleep(t *testing.T) {
	typ := actor.NewType("sleeper", actor.Options[sleeper]{LocalReads: true})
	ring := actor.Handle(typ, "ring", func(_ context.Context, s *sleeper, _ actor.None) (int, error) { s.Rings++; return s.Rings, nil })
	sleep := actor.Handle(typ, "sleep", func(_ context.Context, s *sleeper, d time.Duration) (int, error) {
		time.Sleep(d) // it ignores its context
		s.N++
		return s.N, nil
	})
	set := actor.Handle(typ, "set", func(ctx context.Context, s *sleeper, _ actor.None) (int, error) {
		if err := actor.Every(ctx, "every", 100*time.Millisecond, ring, actor.None{}); err != nil {
			return 0, err
		}
		return s.N, actor.Remind(ctx, "remind", time.Now().Add(200*time.Millisecond), 0, ring, actor.None{})
	})
	read := actor.Query(typ, "read", func(_ context.Context, s *sleeper, d time.Duration) (int, error) {
		time.Sleep(d)
		return s.Rings, nil
	})
	inBubble(t, chainmailtest.Options{Members: 4, Types: []actor.Registered{typ}}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx := t.Context()
		key := "k"
		owner := c.Owner("sleeper", key)
		ask := func(f func() (int, error)) {
			t.Helper()
			if _, err := f(); err != nil {
				t.Error(err)
			}
		}
		ask(func() (int, error) { return set.Ask(ctx, c.Node(owner), key, actor.None{}) })
		ask(func() (int, error) { return sleep.Ask(ctx, c.Node(owner), key, time.Second) })
		var wg sync.WaitGroup
		for range 3 {
			wg.Go(func() { ask(func() (int, error) { return read.Ask(ctx, c.Node(owner), key, time.Second) }) })
			wg.Go(func() { ask(func() (int, error) { return sleep.Ask(ctx, c.Node(owner), key, 100*time.Millisecond) }) })
		}
		wg.Wait()
		if n, err := read.Ask(ctx, c.Node(owner), key, 0); err != nil || n < 2 {
			t.Errorf("it rang %d times, %v", n, err)
		}
		wg.Go(func() { sleep.Ask(ctx, c.Any(), key, 4*time.Second) })
		time.Sleep(100 * time.Millisecond)
		c.Remove(owner) // the activation ends while the handler sleeps
		wg.Wait()
		owner = c.Owner("sleeper", key)
		n := c.Node(owner)
		wg.Go(func() { sleep.Ask(ctx, n, key, 3*time.Second) }) // Close waits for it at least that long
		time.Sleep(100 * time.Millisecond)
		for range 2 {
			wg.Go(func() { n.Close() })
		}
		wg.Wait()
		c.Kill(owner)
	})
}
