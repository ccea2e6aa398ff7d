package client_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"strings"
	"sync"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/client"
	"chainmail/coordinator"
	"chainmail/internal/binenc"
	"chainmail/internal/testenv"
	"chainmail/rpc"
)

// pulled returns a function that waits for the next event.
func pulled[T any](t *testing.T, events iter.Seq2[rpc.Event[T], error]) func() rpc.Event[T] {
	next, stop := iter.Pull2(events)
	t.Cleanup(stop)
	return func() rpc.Event[T] {
		t.Helper()
		e, err, _ := next()
		if err != nil {
			t.Fatal(err)
		}
		return e
	}
}

func firstError[T any](events iter.Seq2[T, error]) error {
	for _, err := range events {
		return err
	}
	return nil
}

func put(t *testing.T, x *client.Client, key string, value []byte) {
	t.Helper()
	if _, err := x.KV().Put(t.Context(), key, value); err != nil {
		t.Fatal(err)
	}
}

// Each member dies once, and then all are replaced. A watcher sees every change once and in order,
// also if it continues with a token.
func TestWatchAll(t *testing.T) {
	testenv.SkipIfShort(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{})
		x := c.Client()
		sums := map[string]int64{}
		add := func(key string) {
			if _, err := x.Counter().Add(within(t, time.Minute), key, 1); err != nil {
				t.Error(err)
			}
			sums[key]++
		}
		add("user/old")
		e := pulled(t, x.Counter().WatchAll(t.Context(), "user/", ""))()
		seen := map[string]int64{e.Key: e.State}
		for round := range 4 {
			const writes = 100
			var wg sync.WaitGroup
			wg.Go(func() {
				for i := range writes {
					add(fmt.Sprint("user/", i%8))
					add("other")
					time.Sleep(20 * time.Millisecond)
				}
			})
			next := pulled(t, x.Counter().WatchAll(within(t, 10*time.Minute), "user/", e.Token))
			for i := range writes {
				if e = next(); e.State != seen[e.Key]+1 {
					t.Errorf("%s has the sum %d after %d", e.Key, e.State, seen[e.Key])
				}
				switch seen[e.Key] = e.State; {
				case i == 10 && round == 3:
					c.Change(3, 0, 1, 2)
				case i == 10:
					c.Kill(round)
				case i == 60 && round < 3:
					c.Restart(round)
					c.Settle()
				}
			}
			wg.Wait()
		}
		if delete(sums, "other"); !maps.Equal(seen, sums) {
			t.Errorf("the watcher has %v, want %v", seen, sums)
		}
	})
}

// While a watcher gets the present states, more changes happen than a feed keeps.
func TestWatchAllLargestValues(t *testing.T) {
	testenv.SkipIfRace(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		x := chainmailtest.New(t, chainmailtest.Options{}).Client()
		put(t, x, "a", nil)
		token := pulled(t, x.KV().WatchAll(within(t, time.Second), "", ""))().Token
		put(t, x, "b", nil)
		next := pulled(t, x.KV().WatchAll(within(t, time.Minute), "", ""))
		if e := next(); e.Key != "a" || e.Token != "" {
			t.Errorf("the first event is %+v", e)
		}
		value := func(i byte) []byte { return bytes.Repeat([]byte{i}, 1<<20) }
		for i := range byte(6) {
			put(t, x, "a", value(i))
			time.Sleep(time.Second)
		}
		next()
		for i := range byte(6) {
			if e := next(); !bytes.Equal(e.State, value(i)) {
				t.Fatalf("change %d has another value", i)
			}
		}
		if err := firstError(x.KV().WatchAll(t.Context(), "", token)); !errors.Is(err, rpc.ErrCompacted) {
			t.Errorf("6 MiB after its token, a watcher gets %v", err)
		}
	})
}

// Watching wakes no actor, and an actor that is busy does not hold up the changes of others.
func TestWatchAllLeavesActorsAlone(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		type room struct{ Visits int }
		rooms := actor.NewType("room", actor.Options[room]{Idle: time.Second,
			OnActivate: func(_ context.Context, r *room) error { r.Visits++; return nil }})
		stay := actor.Handle(rooms, "stay", func(ctx context.Context, r *room, d time.Duration) (actor.None, error) {
			if time.Sleep(d); d == 0 {
				actor.Current(ctx).Delete()
			}
			return actor.None{}, nil
		})
		x := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{rooms}}).Client()
		ask := func(key string, d time.Duration) {
			if _, err := stay.Ask(within(t, time.Minute), x, key, d); err != nil {
				t.Error(err)
			}
		}
		ask("a", 1)
		time.Sleep(3 * time.Second)
		next := pulled(t, rooms.WatchAll(within(t, time.Minute), x, "", ""))
		if e := next(); e.State.Visits != 1 {
			t.Errorf("the actor was activated %d times", e.State.Visits)
		}
		go ask("busy", time.Second)
		time.Sleep(time.Second / 2)
		go ask("busy", 20*time.Second) // before the feed asks for the first change
		time.Sleep(time.Second)
		began := time.Now()
		ask("a", 0)
		if e := next(); e.Key != "a" || !e.Deleted || time.Since(began) > 100*time.Millisecond {
			t.Errorf("%v after a was deleted, the event is %+v", time.Since(began), e)
		}
		if e := next(); e.Key != "busy" {
			t.Errorf("the next event is %+v", e)
		}
		time.Sleep(time.Second)
	})
}

// A feed ends an hour after its last watcher. Its tokens mean nothing to the next feed.
func TestWatchAllEnds(t *testing.T) {
	testenv.SkipIfRace(t)
	testenv.SkipIfShort(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 1})
		x := c.Client()
		put(t, x, "a", nil)
		token := pulled(t, x.KV().WatchAll(within(t, time.Second), "", ""))().Token
		if firstError(x.KV().Watch(t.Context(), "a", token)) == nil {
			t.Error("a single key accepts the token of a prefix")
		}
		time.Sleep(61 * time.Minute)
		if left := coordinator.Of(c.Node(0)).Placement().Watched; len(left) > 0 {
			t.Errorf("still watched: %v", left)
		}
		put(t, x, "a", []byte("later"))
		if err := firstError(x.KV().WatchAll(t.Context(), "", token)); !errors.Is(err, rpc.ErrCompacted) {
			t.Errorf("with the old token, a watcher gets %v", err)
		}
		if e := pulled(t, x.KV().WatchAll(t.Context(), "", ""))(); string(e.State) != "later" {
			t.Errorf("without a token, a watcher gets %+v", e)
		}
	})
}

// A client cannot get around permissions and interceptors by sending the messages of a feed itself.
func TestWatchAllRefuses(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		x := chainmailtest.New(t, chainmailtest.Options{Members: 1, Config: func(_ int, c *chainmail.Config) {
			c.AllowClient = func(_, _ string) func(typ, method string) bool {
				return func(typ, _ string) bool { return typ != "counter" }
			}
			c.Incoming = []rpc.Interceptor{func(ctx context.Context, m rpc.Message, next func(context.Context) error) error {
				if !strings.HasPrefix(m.Key, "mine/") {
					return rpc.ErrRejected
				}
				return next(ctx)
			}}
		}}).Client()
		put(t, x, "mine/a", nil)
		pulled(t, x.KV().WatchAll(t.Context(), "mine/", ""))()
		for _, call := range []rpc.Request{
			{Type: "@feed", Key: "counter/@open/mine/", Method: "@open"},
			{Type: "@feed", Key: "unknown/@open/mine/", Method: "@open"},
			{Type: "@feed", Key: "kv/@open/", Method: "@open"},
			{Type: "@feed", Key: "kv/@keys/", Method: "@keys", Body: []byte{1, 0}},
			{Type: "@feed", Key: "kv/1", Method: "@watch", Body: binenc.Append(nil, "yours/")},
			{Type: "@feed", Key: "counter/1", Method: "@watch", Body: binenc.Append(nil, "mine/")},
			{Type: "@feed", Key: "kv/1", Method: "@done"},
			{Type: "kv", Key: "yours/a", Method: "@news", Body: []byte{0, 1}},
			{Type: "kv", Key: "mine/a", Method: "@news", Body: []byte{1, 1}},
		} {
			if _, err := x.Invoke(t.Context(), call); !errors.Is(err, rpc.ErrRejected) {
				t.Errorf("%s of %s/%s: %v", call.Method, call.Type, call.Key, err)
			}
		}
	})
}

// States that are too large for the feed alternate with small ones. The watcher is late, so it reads
// later states in their place. The key must not go back in time after that.
func TestWatchAllLargeStates(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		type file struct {
			Writes int
			Data   []byte
		}
		files := actor.NewType("file", actor.Options[file]{})
		resize := actor.Handle(files, "resize", func(_ context.Context, f *file, size int) (actor.None, error) {
			*f = file{f.Writes + 1, make([]byte, size)}
			return actor.None{}, nil
		})
		x := chainmailtest.New(t, chainmailtest.Options{Members: 1, Types: []actor.Registered{files}}).Client()
		next := pulled(t, files.WatchAll(within(t, time.Minute), x, "", ""))
		for i, size := range []int{1, 2 << 20, 1, 2, 3} {
			if _, err := resize.Ask(t.Context(), x, "a", size); err != nil {
				t.Fatal(err)
			}
			if time.Sleep(time.Second); i == 0 {
				next()
			}
		}
		for i := range 4 {
			if e := next(); e.State.Writes != 5 {
				t.Errorf("event %d shows write %d, want 5", i+2, e.State.Writes)
			}
		}
	})
}

// Keys are any bytes, and a prefix may end in the middle of a letter.
func TestWatchAllAnyBytes(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		x := chainmailtest.New(t, chainmailtest.Options{Members: 1}).Client()
		put(t, x, "ka", nil)
		put(t, x, "k\xc3\xa4", nil)
		if e := pulled(t, x.KV().WatchAll(within(t, time.Minute), "k\xc3", ""))(); e.Key != "k\xc3\xa4" {
			t.Errorf("the first event is %+v", e)
		}
	})
}

// The error for a prefix that is too long is about the prefix, whatever its length is.
func TestWatchAllLongPrefix(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		x := chainmailtest.New(t, chainmailtest.Options{Members: 1}).Client()
		for _, size := range []int{513, 1015, 1016, 1024, 2000} {
			err := firstError(x.KV().WatchAll(within(t, time.Minute), strings.Repeat("p", size), ""))
			text, want := fmt.Sprint(err), fmt.Sprintf("the prefix to watch has %d bytes; at most 512", size)
			if !errors.Is(err, rpc.ErrRejected) || !strings.Contains(text, want) || strings.Contains(text, "@") {
				t.Errorf("%d bytes: %s", size, strings.ReplaceAll(text, "pp", ""))
			}
		}
		longest := strings.Repeat("p", 512)
		put(t, x, longest, nil)
		pulled(t, x.KV().WatchAll(within(t, time.Minute), longest, ""))()
	})
}
