package actor_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/member"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// A message that is repeated with its id takes effect once and returns the first answer. That holds
// on the same member, after a move, after a crash, and while members join and leave.
func TestRepeatedRequests(t *testing.T) {
	typ := actor.NewType("adder", actor.Options[steps]{})
	add := actor.Handle(typ, "add", func(_ context.Context, s *steps, n int) (int, error) { s.N += n; return s.N, nil })
	look := actor.Query(typ, "look", func(_ context.Context, s *steps, _ actor.None) (int, error) { return s.N, nil })
	bubble(t, 4, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx := within(t, time.Hour)
		key := keyOwnedBy(c, "adder", 0)
		once := func(what, id string, want int) {
			t.Helper()
			for range 2 {
				if n, err := add.Ask(ctx, c, key, 10, rpc.WithIdempotencyKey(id)); err != nil || n != want {
					t.Errorf("%s: %s gives %d, %v; want %d", what, id, n, err, want)
				}
			}
		}
		once("at first", "a", 10)
		once("another", "b", 20)
		c.Remove(0)
		once("after a move", "a", 10)
		once("after a move", "c", 30)
		c.Kill(c.Owner("adder", key))
		c.Settle()
		once("after a crash", "a", 10)
		once("after a crash", "c", 30)
		once("after a crash", "d", 40)
		if n := must(look.Ask(ctx, c, key, actor.None{})); n != 40 {
			t.Errorf("4 requests make %d", n)
		}
	})
	bubble(t, 3, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		const many = 40
		key := keyOwnedBy(c, "adder", 0)
		done := make(chan struct{})
		unsure := 0
		go func() {
			defer close(done)
			for i := range many {
				for {
					_, err := add.Ask(within(t, 3*time.Second), c, key, 1, rpc.WithIdempotencyKey(fmt.Sprint("id", i)))
					if err == nil {
						break
					}
					unsure++
				}
				time.Sleep(200 * time.Millisecond)
			}
		}()
		for i := range 3 {
			time.Sleep(time.Second)
			c.Kill(c.Owner("adder", key))
			time.Sleep(2 * time.Second)
			c.Settle()
			for j := range 3 {
				get := rpc.Request{Type: "kv", Key: "x", Method: "get"}
				if _, err := c.Node(j).Invoke(within(t, time.Second), get); errors.Is(err, rpc.ErrClosed) {
					c.Restart(j)
				}
			}
			c.Settle()
			_ = i
		}
		<-done
		if n := must(look.Ask(within(t, time.Minute), c, key, actor.None{})); n != many {
			t.Errorf("%d requests, of which %d attempts failed, make %d", many, unsure, n)
		}
		t.Logf("%d attempts failed", unsure)
	})
}

// An idempotency key belongs to the message that used it first. Another message with that id is not run,
// and does not get the first one's answer.
func TestRequestIDOfAnotherMessage(t *testing.T) {
	typ := actor.NewType("adder", actor.Options[steps]{})
	add := actor.Handle(typ, "add", func(_ context.Context, s *steps, n int) (int, error) { s.N += n; return s.N, nil })
	sub := actor.Handle(typ, "sub", func(_ context.Context, s *steps, n int) (int, error) { s.N -= n; return s.N, nil })
	bubble(t, 2, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx := within(t, time.Minute)
		must(add.Ask(ctx, c, "a", 5, rpc.WithIdempotencyKey("id")))
		for range 2 {
			if n, err := sub.Ask(ctx, c, "a", 3, rpc.WithIdempotencyKey("id")); !errors.Is(err, rpc.ErrRejected) ||
				!strings.Contains(err.Error(), "already used for another") {
				t.Errorf("the id of another method gives %d, %v", n, err)
			}
			if n, err := add.Ask(ctx, c, "a", 6, rpc.WithIdempotencyKey("id")); !errors.Is(err, rpc.ErrRejected) ||
				!strings.Contains(err.Error(), "already used for another") {
				t.Errorf("the id of another body gives %d, %v", n, err)
			}
			if n := must(add.Ask(ctx, c, "a", 5, rpc.WithIdempotencyKey("id"))); n != 5 {
				t.Errorf("the first answer was 5, not %d", n)
			}
		}
		if _, err := c.Any().KV().Put(ctx, "a", []byte("x"), rpc.WithIdempotencyKey("id")); err != nil {
			t.Error(err)
		}
		if gone, err := c.Any().KV().Delete(ctx, "a", rpc.WithIdempotencyKey("id")); gone || !errors.Is(err, rpc.ErrRejected) {
			t.Errorf("kv: the id of another method gives %t, %v", gone, err)
		}
	})
}

// A message that changes only other actors also takes effect once, if its caller chose the id.
func TestRequestWithOnlySideEffectsRunsOnce(t *testing.T) {
	broke := errors.New("broke")
	box := actor.NewType("box", actor.Options[steps]{})
	add := actor.Handle(box, "add", func(_ context.Context, s *steps, n int) (int, error) { s.N += n; return s.N, nil })
	messenger := func(name string, end error) (actor.Registered, *actor.Method[string, int]) {
		typ := actor.NewType(name, actor.Options[steps]{Errors: map[uint16]error{1: broke}})
		return typ, actor.Handle(typ, "carry", func(ctx context.Context, _ *steps, to string) (int, error) {
			n, err := add.Ask(ctx, actor.Node(ctx), to, 1)
			return n, errors.Join(err, end)
		})
	}
	lucky, carry := messenger("messenger", nil)
	unlucky, fail := messenger("unlucky", broke)
	bubble(t, 3, []actor.Registered{box, lucky, unlucky}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx := within(t, time.Hour)
		for round := range 3 {
			if n, err := carry.Ask(ctx, c, "a", "carried", rpc.WithIdempotencyKey("id")); err != nil || n != 1 {
				t.Errorf("round %d: a repeat gives %d, %v", round, n, err)
			}
			if _, err := fail.Ask(ctx, c, "a", "failed", rpc.WithIdempotencyKey("id")); !errors.Is(err, broke) {
				t.Errorf("round %d: a repeat of a failure gives %v", round, err)
			}
			for _, to := range []string{"carried", "failed"} {
				if n := must(add.Ask(ctx, c, to, 0)); n != 1 {
					t.Errorf("round %d: one message has changed %q %d times", round, to, n)
				}
			}
			if round == 1 {
				c.Kill(c.Owner("messenger", "a"))
				c.Settle()
			}
		}
	})
}

// A request gets its first answer and is not run again after its key was deleted, even if the
// delete comes immediately after it. A new request is run.
func TestRepeatAfterDelete(t *testing.T) {
	type doc struct{ N int }
	var runs atomic.Int64
	typ := actor.NewType("doc", actor.Options[doc]{})
	add := actor.Handle(typ, "add", func(ctx context.Context, d *doc, n int) (int, error) {
		runs.Add(1)
		if n < 0 {
			actor.Current(ctx).Delete()
		}
		d.N += n
		return d.N, nil
	})
	ctx, n := devNode(t, typ)
	for what, f := range map[string]struct {
		ask    func(key, id string) error
		delete func(key string) error
	}{
		"a typed method": {
			func(key, id string) error {
				_, err := add.Ask(ctx, n, key, 1, rpc.WithIdempotencyKey(id))
				return err
			},
			func(key string) error { _, err := add.Ask(ctx, n, key, -1); return err },
		},
		"kv": {
			func(key, id string) error {
				_, err := n.KV().Put(ctx, key, []byte("x"), rpc.WithIdempotencyKey(id))
				return err
			},
			func(key string) error { _, err := n.KV().Delete(ctx, key); return err },
		},
	} {
		for i := range 100 {
			key := fmt.Sprint("k", i)
			if err := errors.Join(f.ask(key, "a"), f.ask(key, "a"), f.delete(key)); err != nil {
				t.Fatalf("%s: %v", what, err)
			}
			if err := f.ask(key, "a"); err != nil {
				t.Fatalf("%s: a repeat after a delete gives %v", what, err)
			}
			if _, _, err := n.KV().Get(ctx, key); what == "kv" && !errors.Is(err, rpc.ErrNotFound) {
				t.Fatalf("a repeat has written the deleted value again; get returns %v", err)
			}
			if err := f.ask(key, "b"); err != nil {
				t.Fatalf("%s: a new request after a delete gives %v", what, err)
			}
			if err := f.ask(key, "a"); err != nil {
				t.Fatalf("%s: a repeat after the key was made again gives %v", what, err)
			}
		}
		if n := runs.Load(); n != 300 && what != "kv" {
			t.Errorf("%s: %d runs of 300 messages", what, n)
		}
	}
}

// A repeat returns the first outcome, whatever it was and whatever has happened to the key since. After
// the retention period, the idempotency key is free again.
func TestRepeatReturnsFirstOutcome(t *testing.T) {
	testenv.SkipIfShort(t)
	declared := errors.New("declared")
	var runs atomic.Int64
	typ := actor.NewType("adder", actor.Options[steps]{Errors: map[uint16]error{1: declared}})
	run := actor.Handle(typ, "run", func(_ context.Context, s *steps, what string) (string, error) {
		s.N++
		switch n := runs.Add(1); what {
		case "declared":
			return "", fmt.Errorf("run %d: %w", n, declared)
		case "plain":
			return "", fmt.Errorf("run %d", n)
		case "panic":
			panic(n)
		case "large":
			return fmt.Sprint(n, strings.Repeat("x", 2<<20)), nil
		default:
			return fmt.Sprint(n), nil
		}
	})
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 4, Types: []actor.Registered{typ},
			Config: func(_ int, c *chainmail.Config) { c.IdempotencyRetention = 5 * time.Minute }})
		client, all := c.Client(), []string{"answer", "declared", "plain", "panic", "large"}
		outcomes := func(a actor.Asker) (out []string) {
			for _, what := range all {
				answer, err := run.Ask(t.Context(), a, "k", what, rpc.WithIdempotencyKey(what))
				if call, ok := errors.AsType[*rpc.Error](err); ok {
					answer = fmt.Sprint(call.Class, call.Text, errors.Is(err, declared))
				}
				out = append(out, fmt.Sprintf("%.60s (%d bytes)", answer, len(answer)))
			}
			return out
		}
		first := outcomes(client)
		for i := range 300 {
			must(run.Ask(t.Context(), c, "k", "", rpc.WithIdempotencyKey(fmt.Sprint(i))))
		}
		c.Kill(c.Owner("adder", "k"))
		time.Sleep(4 * time.Minute)
		before := runs.Load()
		if again := outcomes(c); !slices.Equal(again, first) || runs.Load() != before || before != int64(300+len(all)) {
			t.Errorf("got %q after %d runs, want %q after %d", again, runs.Load(), first, 300+len(all))
		}
		time.Sleep(time.Minute + time.Second)
		if outcomes(client); runs.Load() != before+int64(len(all)) {
			t.Errorf("after the retention period, %d of %d requests have run", runs.Load()-before, len(all))
		}
	})
}

// An attempt that had no effect does not use up its idempotency key. One whose caller has given up still
// runs, and its error does not claim otherwise.
func TestIdempotencyKeyAfterNoOutcome(t *testing.T) {
	var isBusy atomic.Bool
	typ := actor.NewType("adder", actor.Options[steps]{})
	add := actor.Handle(typ, "add", func(_ context.Context, s *steps, d time.Duration) (int, error) {
		if time.Sleep(d); isBusy.Load() {
			return 0, rpc.ErrOverloaded
		}
		s.N++
		return s.N, nil
	})
	bubble(t, 3, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		isBusy.Store(true)
		if _, err := add.Ask(t.Context(), c, "k", 0, rpc.WithIdempotencyKey("a")); !errors.Is(err, rpc.ErrOverloaded) {
			t.Errorf("got %v, want ErrOverloaded", err)
		}
		isBusy.Store(false)
		if n, err := add.Ask(t.Context(), c, "k", 0, rpc.WithIdempotencyKey("a")); n != 1 || err != nil {
			t.Errorf("after an attempt without effect: got %d, %v, want 1", n, err)
		}
		_, err := add.Ask(within(t, time.Second), c, "k", 3*time.Second, rpc.WithIdempotencyKey("b"))
		if !errors.Is(err, rpc.ErrUnknownOutcome) {
			t.Errorf("got %v, want ErrUnknownOutcome", err)
		}
		if n, err := add.Ask(t.Context(), c, "k", 3*time.Second, rpc.WithIdempotencyKey("b")); n != 2 || err != nil {
			t.Errorf("a repeat while the first attempt runs: got %d, %v, want 2", n, err)
		}
	})
}

// The answer to a call with an idempotency key, and the pre-image for a snapshot, travel in requests.
// A limit on queued bytes that is below their size must not stop the delivery.
func TestDeliveryAboveLimitOnQueuedBytes(t *testing.T) {
	const limit = 2000
	type blob struct{ Data []byte }
	typ := actor.NewType("blob", actor.Options[blob]{})
	grow := actor.Handle(typ, "grow", func(_ context.Context, s *blob, _ actor.None) ([]byte, error) {
		s.Data = append(s.Data, make([]byte, 2*limit)...)
		return s.Data, nil
	})
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 3, Types: []actor.Registered{typ},
			Config: func(_ int, c *chainmail.Config) { c.Limits.QueuedBytes = limit }})
		for i, when := range []string{"without a snapshot", "during a snapshot"} {
			got, err := grow.Ask(within(t, time.Minute), c, "k", actor.None{}, rpc.WithIdempotencyKey(when))
			if want := (i + 1) * 2 * limit; err != nil || len(got) != want {
				t.Errorf("%s: got %d bytes, %v, want %d", when, len(got), err, want)
			}
			must(member.Of(c.Any()).BeginSnapshot(t.Context()))
			c.Settle()
		}
	})
}
