package client_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
)

// writers add 1 to counters until they are stopped.
type writers struct {
	add   func(ctx context.Context, key string, n int64) (int64, error)
	acked [16]atomic.Int64 // by counter
	done  chan struct{}
	wg    sync.WaitGroup
}

func startWriters(t *testing.T, add func(context.Context, string, int64) (int64, error)) *writers {
	w := &writers{add: add, done: make(chan struct{})}
	for k := range w.acked {
		w.wg.Go(func() {
			for {
				select {
				case <-w.done:
					return
				default:
				}
				ctx, end := context.WithTimeout(context.Background(), patience)
				_, err := add(ctx, fmt.Sprint("c", k), 1)
				end()
				if err != nil {
					t.Errorf("counter c%d: %v", k, err)
					return
				}
				w.acked[k].Add(1)
			}
		})
	}
	return w
}

// more waits until each writer has got some more answers.
func (w *writers) more(t *testing.T, when string) {
	t.Helper()
	for k := range w.acked {
		before := w.acked[k].Load()
		until(t, fmt.Sprintf("%s, counter c%d is written", when, k), func() bool { return t.Failed() || w.acked[k].Load() > before+2 })
	}
}

// stop checks that every write took effect exactly once.
func (w *writers) stop(t *testing.T) {
	t.Helper()
	close(w.done)
	w.wg.Wait()
	for k := range w.acked {
		n, err := w.add(t.Context(), fmt.Sprint("c", k), 0)
		if want := w.acked[k].Load(); n != want || err != nil {
			t.Errorf("counter c%d is %d (%v), but %d writes were acknowledged", k, n, err, want)
		}
	}
}

// TestMembersComeAndGo writes through a client while members join, leave, restart, hang and are
// killed. Every call succeeds, and no write is lost or doubled.
func TestMembersComeAndGo(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	c := chainmailtest.New(t, chainmailtest.Options{Durable: true})
	x := c.Client()
	w := startWriters(t, func(ctx context.Context, key string, n int64) (int64, error) { return x.Counter().Add(ctx, key, n) })
	for _, event := range []struct {
		what string
		do   func()
	}{
		{"a member joins", func() { c.Add(1) }},
		{"a member leaves", func() { c.Remove(0) }},
		{"a member is restarted", func() { c.Stop(1); w.more(t, "while a member is away"); c.Restart(1) }},
		{"a member is killed", func() { c.Kill(2); w.more(t, "after a crash"); c.Restart(2) }},
		{"a member hangs", func() { c.Pause(3); w.more(t, "while a member hangs"); c.Resume(3) }},
		{"all members are replaced", func() { c.Change(3, 1, 2, 3) }},
	} {
		began := time.Now()
		event.do()
		w.more(t, event.what)
		c.Settle()
		t.Logf("%s: %s", event.what, time.Since(began).Round(time.Millisecond))
	}
	w.stop(t)
}

// TestPlannedRestarts stops and starts members while a client makes calls that it may not repeat,
// because the type keeps no idempotency keys. Nobody may notice. Close has little time to hand keys
// over, so the test runs in virtual time, which does not pass while the machine is busy.
func TestPlannedRestarts(t *testing.T) {
	testenv.SkipIfShort(t)
	testenv.VirtualTime(t, testPlannedRestarts)
}

func testPlannedRestarts(t *testing.T) {
	typ := actor.NewType("plain", actor.Options[account]{})
	add := actor.Handle(typ, "add", func(_ context.Context, s *account, n int64) (int64, error) {
		s.Balance += int(n)
		return int64(s.Balance), nil
	})
	c := chainmailtest.New(t, chainmailtest.Options{Durable: true, Types: []actor.Registered{typ}})
	x := c.Client()
	w := startWriters(t, func(ctx context.Context, key string, n int64) (int64, error) {
		time.Sleep(20 * time.Millisecond) // or virtual time would stand still
		return add.Ask(ctx, x, key, n)
	})
	for i := range c.Len() {
		w.more(t, "before a member is stopped")
		c.Stop(i)
		w.more(t, "while a member is away")
		c.Restart(i)
		c.Settle()
	}
	w.stop(t)
}
