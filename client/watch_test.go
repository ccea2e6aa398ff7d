package client_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

type watchedState struct {
	Last string
	All  actor.List[string]
}

// TestWatch watches keys while their owner dies and all members are replaced. Each event must have
// a later state than the one before, also after a pause, and the last write must arrive.
func TestWatch(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		diaries := actor.NewType("diary", actor.Options[watchedState]{})
		write := actor.Handle(diaries, "write", func(_ context.Context, d *watchedState, line string) (int, error) {
			d.Last = line
			d.All.Append(line)
			return d.All.Len(), nil
		})
		c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{diaries}})
		x, ctx := c.Client(), within(t, 10*time.Minute)
		const writes = 60
		written := make(chan struct{})
		go func() {
			defer close(written)
			for i := range writes {
				if _, err := write.Ask(within(t, time.Minute), x, "d", fmt.Sprint(i+1)); err != nil {
					t.Error(err)
				}
				if _, err := x.Counter().Add(within(t, time.Minute), "c", 1); err != nil {
					t.Error(err)
				}
				time.Sleep(100 * time.Millisecond)
			}
		}()
		seen := make(chan string)
		go func() {
			defer close(seen)
			sum := int64(-1)
			for e, err := range x.Counter().Watch(ctx, "c") {
				if err != nil || e.State <= sum {
					t.Errorf("after %d came %d, %v", sum, e.State, err)
					return
				}
				sum = e.State
				if sum == writes {
					return
				}
				if sum%20 == 0 {
					time.Sleep(time.Second) // a slow consumer
				}
			}
		}()
		lines := 0
		for e, err := range diaries.Watch(ctx, x, "d") {
			if err != nil {
				t.Fatal(err)
			}
			if e.Deleted && lines == 0 {
				continue // before the first line
			}
			before := lines
			lines = e.State.All.Len()
			if lines <= before || e.State.Last != fmt.Sprint(lines) {
				t.Fatalf("after %d lines came %d, and the last one is %q", before, lines, e.State.Last)
			}
			if before < 10 && lines >= 10 {
				owner := c.Owner("diary", "d")
				c.Kill(owner)
				c.Restart(owner)
				c.Settle()
			}
			if before < 20 && lines >= 20 {
				c.Change(3, 0, 1, 2)
			}
			if lines == writes {
				<-seen
				<-written
				return
			}
		}
	})
}

func within(t *testing.T, d time.Duration) context.Context {
	ctx, done := context.WithTimeout(t.Context(), d)
	t.Cleanup(done)
	return ctx
}

// TestWatchValue watches a value that is deleted and written again.
func TestWatchValue(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{})
		kv, ctx := c.Client().KV(), t.Context()
		if _, err := kv.Put(ctx, "k", []byte("1")); err != nil {
			t.Fatal(err)
		}
		var seen []string
		for e, err := range kv.Watch(ctx, "k") {
			if err != nil {
				t.Fatal(err)
			}
			seen = append(seen, fmt.Sprintf("%s %v", e.State, e.Deleted))
			switch len(seen) {
			case 1:
				_, err = kv.Put(ctx, "k", []byte("2"))
			case 2:
				_, err = kv.Delete(ctx, "k")
			case 3:
				_, err = kv.Put(ctx, "k", []byte("3"))
			}
			if err != nil {
				t.Fatal(err)
			}
			if len(seen) == 4 {
				break
			}
		}
		if got := fmt.Sprint(seen); got != "[1 false 2 false  true 3 false]" {
			t.Errorf("seen %s", got)
		}
		brief, done := context.WithTimeout(ctx, time.Minute)
		defer done()
		for _, err := range kv.Watch(brief, "nobody writes this") {
			if err != nil && !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("after a minute without changes: %v", err)
			}
		}
	})
}

// TestCloseWithWatchers checks that a member that closes does not wait for its watchers.
func TestCloseWithWatchers(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{})
		n, ended := c.Node(0), make(chan error)
		for k := range 10 {
			ready := make(chan bool)
			go func() {
				for _, err := range n.Counter().Watch(t.Context(), fmt.Sprint("c", k)) {
					if err != nil {
						ended <- err
						return
					}
					close(ready)
				}
			}()
			<-ready
		}
		began := time.Now()
		if err := n.Close(); err != nil {
			t.Error(err)
		}
		if d := time.Since(began); d > 500*time.Millisecond {
			t.Errorf("Close took %s", d)
		}
		for range 10 {
			if err := <-ended; !errors.Is(err, rpc.ErrClosed) {
				t.Errorf("a watcher ended with %v", err)
			}
		}
	})
}

// A new owner gives the key a new stamp, which is no event. A watcher that was not polling gets only
// the latest state, from whichever member owns the key by then.
func TestWatchAcrossOwners(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{})
		x := c.Client()
		put(t, x, "k", []byte("old"))
		next := pulled(t, x.KV().Watch(within(t, time.Hour), "k", rpc.WithProgress()))
		next()
		c.Change(3, 0, 1, 2)
		if e := next(); !e.Progress {
			t.Fatalf("got %+v, want a progress notification", e)
		}
		put(t, x, "k", []byte("skipped"))
		put(t, x, "k", []byte("new"))
		c.Kill(c.Owner("kv", "k"))
		if e := next(); string(e.State) != "new" {
			t.Errorf("got %+v, want the value new", e)
		}
	})
}
