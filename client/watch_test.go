package client_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/testenv"
	"chainmail/rpc"
)

type diary struct {
	Last string
	All  actor.List[string]
}

// TestWatch watches keys while their owner dies and all members are replaced. Every change must be
// seen once and in order, also after a pause.
func TestWatch(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		diaries := actor.NewType("diary", actor.Options[diary]{})
		write := actor.Handle(diaries, "write", func(_ context.Context, d *diary, line string) (int, error) {
			d.Last = line
			d.All.Append(line)
			return d.All.Len(), nil
		})
		c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{diaries}})
		x, ctx := c.Client(), t.Context()
		const writes = 60
		go func() {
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
			for token, sum := "", int64(0); sum < writes; {
				for e, err := range x.Counter().Watch(ctx, "c", token) {
					if err != nil || e.State != sum && e.State != sum+1 || e.State == sum && token != "" {
						t.Errorf("after %d came %d, %v", sum, e.State, err)
						return
					}
					if token, sum = e.Token, e.State; sum%20 == 0 {
						time.Sleep(time.Second) // then continue with the token
						break
					}
				}
			}
		}()
		lines := 0
		for e, err := range diaries.Watch(ctx, x, "d", "") {
			if err != nil {
				t.Fatal(err)
			}
			if e.Deleted && lines == 0 {
				continue // before the first line
			}
			if lines++; e.State.Last != fmt.Sprint(lines) || e.State.All.Len() != lines {
				t.Fatalf("event %d has the last line %q of %d", lines, e.State.Last, e.State.All.Len())
			}
			switch lines {
			case 10:
				owner := c.Owner("diary", "d")
				c.Kill(owner)
				c.Restart(owner)
				c.Settle()
			case 20:
				c.Change(3, 0, 1, 2)
			case writes:
				<-seen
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

// TestWatchValue watches a value that is deleted, and continues with a stamp that the key does not
// know any more.
func TestWatchValue(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{})
		kv, ctx := c.Client().KV(), t.Context()
		first, err := kv.Put(ctx, "k", []byte("1"))
		if err != nil {
			t.Fatal(err)
		}
		var seen []string
		for e, err := range kv.Watch(ctx, "k", "") {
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
		if err := firstError(kv.Watch(ctx, "k", first)); !errors.Is(err, rpc.ErrCompacted) {
			t.Errorf("a stamp from before the history has the error %v", err)
		}
		if firstError(kv.Watch(ctx, "k", "yesterday")) == nil {
			t.Error("a token may be any text")
		}
		brief, done := context.WithTimeout(ctx, time.Minute)
		defer done()
		for _, err := range kv.Watch(brief, "nobody writes this", "") {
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
				for _, err := range n.Counter().Watch(t.Context(), fmt.Sprint("c", k), "") {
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

// A watcher continues from the stamp that Get has returned. The key itself has a later stamp,
// because it got a new owner, or because another watcher has begun its history.
func TestWatchAfterGet(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{})
		x := c.Client()
		put(t, x, "moved", []byte("old"))
		put(t, x, "watched", []byte("old"))
		c.Kill(c.Owner("kv", "moved"))
		c.Settle()
		pulled(t, x.KV().Watch(t.Context(), "watched", ""))()
		for _, key := range []string{"moved", "watched"} {
			_, stamp, err := x.KV().Get(t.Context(), key)
			if err != nil {
				t.Fatal(err)
			}
			if err := firstError(x.KV().Watch(within(t, time.Second), key, stamp)); !errors.Is(err, context.DeadlineExceeded) {
				t.Fatalf("%s has not changed, and its watcher gets %v", key, err)
			}
			put(t, x, key, []byte("new"))
			if e := pulled(t, x.KV().Watch(t.Context(), key, stamp))(); string(e.State) != "new" {
				t.Errorf("the first event is %+v", e)
			}
		}
	})
}
