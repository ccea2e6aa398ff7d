package actor_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/testenv"
	"chainmail/rpc"
)

// A message that is repeated with its id takes effect once and returns the first answer. That holds
// on the same member, after a move, after a crash, and while members join and leave.
func TestRepeatedRequests(t *testing.T) {
	typ := actor.NewType("adder", actor.Options[steps]{DedupSize: 64})
	add := actor.Handle(typ, "add", func(_ context.Context, s *steps, n int) (int, error) { s.N += n; return s.N, nil })
	look := actor.Query(typ, "look", func(_ context.Context, s *steps, _ actor.None) (int, error) { return s.N, nil })
	bubble(t, 4, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx := within(t, time.Hour)
		key, first := keyOwnedBy(c, "adder", 0), map[string]time.Time{}
		once := func(what, id string, want int) {
			t.Helper()
			if first[id].IsZero() {
				first[id] = time.Now()
			}
			for range 2 {
				if n, err := add.Ask(ctx, c, key, 10, rpc.WithIdempotencyKey(id, first[id])); err != nil || n != want {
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
				for first := time.Now(); ; {
					_, err := add.Ask(within(t, 3*time.Second), c, key, 1, rpc.WithIdempotencyKey(fmt.Sprint("id", i), first))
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

// The requests that a key remembers are limited in number and bytes. Even then, the key never
// treats an old request as new.
func TestWindowIsBounded(t *testing.T) {
	typ := actor.NewType("adder", actor.Options[steps]{DedupSize: 8})
	add := actor.Handle(typ, "add", func(_ context.Context, s *steps, n int) (string, error) {
		s.N++
		return strings.Repeat("x", n), nil
	})
	look := actor.Query(typ, "look", func(_ context.Context, s *steps, _ actor.None) (int, error) { return s.N, nil })
	bubble(t, 1, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx, began := within(t, time.Hour), time.Now()
		for i := range 100 {
			must(add.Ask(ctx, c, "a", 60<<10, rpc.WithIdempotencyKey(fmt.Sprintf("%0128d", i), began)))
		}
		kept := 0
		for i := range 100 {
			switch _, err := add.Ask(ctx, c, "a", 60<<10, rpc.WithIdempotencyKey(fmt.Sprintf("%0128d", i), began)); {
			case err == nil:
				kept++
			case !errors.Is(err, rpc.ErrUnknownOutcome):
				t.Errorf("request %d, whose answer was not kept, gives %v", i, err)
			}
		}
		if _, pages := marked(t, c, "adder", "a"); kept != 8 || len(pages) != 1 { // remembered requests are not part of the state
			t.Errorf("%d answers are kept; the state has %d pages", kept, len(pages))
		}
		if n := must(look.Ask(ctx, c, "a", actor.None{})); n != 100 {
			t.Errorf("100 requests that were repeated were run %d times", n)
		}
		must(add.Ask(ctx, c, "a", 65<<10, rpc.WithIdempotencyKey("long", began)))
		if _, err := add.Ask(ctx, c, "a", 65<<10, rpc.WithIdempotencyKey("long", began)); !errors.Is(err, rpc.ErrUnknownOutcome) ||
			errors.Is(err, rpc.ErrFailed) || !strings.Contains(err.Error(), "took effect the first time") ||
			!strings.Contains(err.Error(), "65536 bytes") {
			t.Errorf("a request whose answer was not kept gives %v", err)
		}
		call := must(add.Request("a", 1))
		call.IdempotencyKey = fmt.Sprintf("%0128d", 5)
		for _, tried := range []time.Duration{time.Second, 10 * time.Second, time.Minute} {
			call.FirstAttempt = time.Now().Add(-tried)
			if _, err := c.Invoke(ctx, call); !errors.Is(err, rpc.ErrUnknownOutcome) {
				t.Errorf("a request whose answer was forgotten, first made %s ago, gives %v", tried, err)
			}
		}
		time.Sleep(time.Minute)
		call.IdempotencyKey, call.FirstAttempt = "later", time.Now().Add(-time.Second)
		if _, err := c.Invoke(ctx, call); err != nil {
			t.Errorf("one that was made after all that were forgotten: %v", err)
		}
	})
}

// An idempotency key belongs to the message that used it first. Another message with that id is not run,
// and does not get the first one's answer.
func TestRequestIDOfAnotherMessage(t *testing.T) {
	typ := actor.NewType("adder", actor.Options[steps]{})
	add := actor.Handle(typ, "add", func(_ context.Context, s *steps, n int) (int, error) { s.N += n; return s.N, nil })
	sub := actor.Handle(typ, "sub", func(_ context.Context, s *steps, n int) (int, error) { s.N -= n; return s.N, nil })
	bubble(t, 2, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx, began := within(t, time.Minute), time.Now()
		must(add.Ask(ctx, c, "a", 5, rpc.WithIdempotencyKey("id", began)))
		for range 2 {
			if n, err := sub.Ask(ctx, c, "a", 3, rpc.WithIdempotencyKey("id", began)); !errors.Is(err, rpc.ErrRejected) ||
				!strings.Contains(err.Error(), "already used for another") {
				t.Errorf("the id of another method gives %d, %v", n, err)
			}
			if n, err := add.Ask(ctx, c, "a", 6, rpc.WithIdempotencyKey("id", began)); !errors.Is(err, rpc.ErrRejected) ||
				!strings.Contains(err.Error(), "already used for another") {
				t.Errorf("the id of another body gives %d, %v", n, err)
			}
			if n := must(add.Ask(ctx, c, "a", 5, rpc.WithIdempotencyKey("id", began))); n != 5 {
				t.Errorf("the first answer was 5, not %d", n)
			}
		}
		if _, err := c.Any().KV().Put(ctx, "a", []byte("x"), rpc.WithIdempotencyKey("id", began)); err != nil {
			t.Error(err)
		}
		if gone, err := c.Any().KV().Delete(ctx, "a", rpc.WithIdempotencyKey("id", began)); gone || !errors.Is(err, rpc.ErrRejected) {
			t.Errorf("kv: the id of another method gives %t, %v", gone, err)
		}
	})
}

// With default options, a message sent with AskOnce runs once. Other messages, time or a new owner
// do not make it run again.
func TestAskOnceMeansOnce(t *testing.T) {
	testenv.SkipIfShort(t)
	typ := actor.NewType("adder", actor.Options[steps]{})
	add := actor.Handle(typ, "add", func(_ context.Context, s *steps, n int) (int, error) { s.N += n; return s.N, nil })
	look := actor.Query(typ, "look", func(_ context.Context, s *steps, _ actor.None) (int, error) { return s.N, nil })
	bubble(t, 3, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx := within(t, time.Hour)
		key, want, first := "a", 0, map[string]time.Time{}
		repeat := func(when string, id string) {
			t.Helper()
			if n, err := add.Ask(ctx, c, key, 1, rpc.WithIdempotencyKey(id, first[id])); err != nil &&
				!errors.Is(err, rpc.ErrUnknownOutcome) {
				t.Errorf("%s, a repeat gives %d, %v", when, n, err)
			}
			if n := must(look.Ask(ctx, c, key, actor.None{})); n != want {
				t.Fatalf("%s, a repeat was run again: %d messages make %d", when, want, n)
			}
		}
		for round := range 4 {
			id := fmt.Sprint("once", round)
			first[id] = time.Now()
			must(add.Ask(ctx, c, key, 1, rpc.WithIdempotencyKey(id, first[id])))
			want++
			for i := range 120 {
				time.Sleep(time.Second)
				if i%2 == 0 {
					must(add.Ask(ctx, c, key, 1))
				} else {
					must(add.Ask(ctx, c, key, 1, rpc.WithIdempotencyKey(fmt.Sprint(round, ".", i), time.Now())))
				}
				want++
			}
			repeat("after 120 messages and 120 seconds", id)
			repeat("after all that", "once0")
			c.Kill(c.Owner("adder", key))
			c.Settle()
			repeat("with another owner", id)
			for j := range 3 {
				get := rpc.Request{Type: "kv", Key: "x", Method: "get"}
				if _, err := c.Node(j).Invoke(within(t, time.Second), get); errors.Is(err, rpc.ErrClosed) {
					c.Restart(j)
				}
			}
			c.Settle()
		}
	})
}

// A request never takes effect twice, even if its key has forgotten it. A new request always runs.
func TestForgottenRequestsAreNotRun(t *testing.T) {
	testenv.SkipIfShort(t)
	var mu sync.Mutex
	runs := map[string]int{} // kept outside the key, so that a delete does not reset it
	typ := actor.NewType("adder", actor.Options[steps]{DedupSize: 1, DedupTTL: time.Minute})
	add := actor.Handle(typ, "add", func(_ context.Context, s *steps, id string) (int, error) {
		mu.Lock()
		defer mu.Unlock()
		runs[id]++
		s.N++
		return s.N, nil
	})
	remove := actor.Handle(typ, "remove", func(ctx context.Context, _ *steps, _ actor.None) (int, error) {
		actor.Current(ctx).Delete()
		return 0, nil
	})
	bubble(t, 4, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx := within(t, 24*time.Hour)
		for _, happens := range []string{"delete", "delete use", "delete wait", "delete kill", "delete use kill",
			"use wait use", "use wait use kill", "use wait delete wait use kill"} {
			ask := func(id string, first time.Time, want error) {
				t.Helper()
				if _, err := add.Ask(ctx, c, happens, id, rpc.WithIdempotencyKey(id, first)); !errors.Is(err, want) || runs[id] != 1 {
					t.Errorf("after %q, request %q has run %d times and gives %v; want %v", happens, id, runs[id], err, want)
				}
			}
			first, victim, again := time.Now(), -1, error(rpc.ErrUnknownOutcome)
			if strings.HasPrefix(happens, "delete") {
				again = nil // the key still has the first answer
			}
			ask(happens, first, nil)
			for i, event := range strings.Fields(happens) {
				time.Sleep(time.Millisecond)
				switch event {
				case "delete":
					must(remove.Ask(ctx, c, happens, actor.None{}))
				case "use":
					for j := range 100 {
						ask(fmt.Sprint(happens, i, j), time.Now(), nil)
					}
				case "wait":
					time.Sleep(2 * time.Minute)
				case "kill":
					victim = c.Owner("adder", happens)
					c.Kill(victim)
					c.Settle()
				}
			}
			ask(happens, first, again)
			ask("new after "+happens, time.Now(), nil)
			ask(happens, first, again)
			if victim >= 0 {
				c.Restart(victim)
				c.Settle()
			}
		}
	})
}

// With Keep, the changes of a failed message are committed. Its repeat is not run, and returns the
// same error.
func TestKeptFailureIsRunOnce(t *testing.T) {
	broke := errors.New("broke")
	typ := actor.NewType("adder", actor.Options[steps]{OnFailure: actor.Keep, Errors: map[uint16]error{1: broke}})
	add := actor.Handle(typ, "add", func(_ context.Context, s *steps, n int) (int, error) {
		s.N += n
		return s.N, fmt.Errorf("attempt %d: %w", s.N, broke)
	})
	look := actor.Query(typ, "look", func(_ context.Context, s *steps, _ actor.None) (int, error) { return s.N, nil })
	bubble(t, 2, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx, began := within(t, time.Minute), time.Now()
		for i := range 3 {
			_, err := add.Ask(ctx, c, "a", 1, rpc.WithIdempotencyKey("id", began))
			if !errors.Is(err, broke) || !errors.Is(err, rpc.ErrFailed) || !strings.Contains(err.Error(), "attempt 1") {
				t.Errorf("attempt %d gives %v", i+1, err)
			}
			if n := must(look.Ask(ctx, c, "a", actor.None{})); n != 1 {
				t.Errorf("after attempt %d the message has taken effect %d times", i+1, n)
			}
		}
	})
}

// A message that changes only other actors also takes effect once, if its caller chose the id.
func TestAskOnceOfMessenger(t *testing.T) {
	broke := errors.New("broke")
	box := actor.NewType("box", actor.Options[steps]{})
	add := actor.Handle(box, "add", func(_ context.Context, s *steps, n int) (int, error) { s.N += n; return s.N, nil })
	messenger := func(name string, f actor.Failure, end error) (actor.Registered, *actor.Method[string, int]) {
		typ := actor.NewType(name, actor.Options[steps]{OnFailure: f, Errors: map[uint16]error{1: broke}})
		return typ, actor.Handle(typ, "carry", func(ctx context.Context, _ *steps, to string) (int, error) {
			n, err := add.Ask(ctx, actor.Node(ctx), to, 1)
			return n, errors.Join(err, end)
		})
	}
	lucky, carry := messenger("messenger", actor.Undo, nil)
	unlucky, fail := messenger("unlucky", actor.Keep, broke)
	bubble(t, 3, []actor.Registered{box, lucky, unlucky}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx, began := within(t, time.Hour), time.Now()
		for round := range 3 {
			if n, err := carry.Ask(ctx, c, "a", "carried", rpc.WithIdempotencyKey("id", began)); err != nil || n != 1 {
				t.Errorf("round %d: a repeat gives %d, %v", round, n, err)
			}
			if _, err := fail.Ask(ctx, c, "a", "failed", rpc.WithIdempotencyKey("id", began)); !errors.Is(err, broke) {
				t.Errorf("round %d: a repeat of a kept failure gives %v", round, err)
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

// A type that keeps no idempotency keys refuses messages with an id, because it could run them twice.
func TestAskOnceOfTypeWithoutWindow(t *testing.T) {
	typ := actor.NewType("adder", actor.Options[steps]{DedupSize: -1})
	add := actor.Handle(typ, "add", func(_ context.Context, s *steps, n int) (int, error) { s.N += n; return s.N, nil })
	bubble(t, 1, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx, began := within(t, time.Minute), time.Now()
		if n, err := add.Ask(ctx, c, "a", 1, rpc.WithIdempotencyKey("id", began)); !errors.Is(err, rpc.ErrRejected) ||
			!strings.Contains(err.Error(), "DedupSize") {
			t.Errorf("AskOnce gives %d, %v", n, err)
		}
		if n := must(add.Ask(ctx, c, "a", 1)); n != 1 {
			t.Errorf("Ask gives %d", n)
		}
	})
}

func TestRequestTakesEffectOnce(t *testing.T) {
	b := newBank(actor.Options[account]{DedupSize: 4})
	ctx, n := devNode(t, b.t)
	c, err := b.deposit.Request("alice", 10)
	if err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	c.FirstAttempt = began
	for range 2 {
		if sum, err := b.deposit.Ask(ctx, n, "bob", 10, rpc.WithIdempotencyKey("a", began)); err != nil || sum != 10 {
			t.Errorf("a deposit under an id of the caller's gives %d, %v", sum, err)
		}
	}
	for _, id := range []string{"a", "b", "a", "b", "a"} {
		c.IdempotencyKey = id
		if _, err := n.Invoke(ctx, c); err != nil {
			t.Fatal(err)
		}
	}
	if sum, err := b.balance.Ask(ctx, n, "alice", actor.None{}); err != nil || sum != 20 {
		t.Errorf("two requests, repeated, give %d, %v", sum, err)
	}
	for i := range 1100 { // for some seconds, the key keeps 256 times DedupSize answers, but no more
		c.IdempotencyKey = fmt.Sprint("later", i)
		n.Invoke(ctx, c)
	}
	c.IdempotencyKey = "a" // the key has forgotten the answer, but not the id
	if _, err := n.Invoke(ctx, c); !errors.Is(err, rpc.ErrUnknownOutcome) || !strings.Contains(err.Error(), "took effect") {
		t.Errorf("a repeat after 1100 other requests gives %v", err)
	}
	if sum, err := b.balance.Ask(ctx, n, "alice", actor.None{}); err != nil || sum != 11020 {
		t.Errorf("1102 requests, some repeated, give %d, %v", sum, err)
	}
	for range 3 {
		if _, err := n.Invoke(ctx, rpc.Request{Type: "counter", Key: "c", Method: "add",
			Body: []byte{0, 0, 0, 0, 0, 0, 0, 5}, IdempotencyKey: "x", FirstAttempt: began}); err != nil {
			t.Fatal(err)
		}
	}
	if sum, err := n.Counter().Get(ctx, "c"); err != nil || sum != 5 {
		t.Error(sum, err)
	}
}

// A request is not run if it is repeated so late that the key may have forgotten it.
func TestLateRepeatIsNotRunTwice(t *testing.T) {
	b := newBank(actor.Options[account]{DedupSize: 2})
	ctx, n := devNode(t, b.t)
	for i := range 5 {
		if _, err := b.deposit.Ask(ctx, n, "alice", 1); err != nil {
			t.Fatal(i, err)
		}
	}
	c, err := b.deposit.Request("alice", 100)
	if err != nil {
		t.Fatal(err)
	}
	c.IdempotencyKey, c.FirstAttempt = "late", time.Now().Add(-time.Minute)
	if _, err := n.Invoke(ctx, c); !errors.Is(err, rpc.ErrUnknownOutcome) {
		t.Errorf("a late repeat gives %v", err)
	}
	if sum, err := b.balance.Ask(ctx, n, "alice", actor.None{}); err != nil || sum != 5 {
		t.Error(sum, err)
	}
}

// The first attempt of a request may arrive a minute late. It is run, because the key would
// remember an earlier one. Writes without idempotency keys do not shorten what the key remembers.
func TestLateFirstAttempt(t *testing.T) {
	typ := actor.NewType("adder", actor.Options[steps]{})
	actor.Handle(typ, "add", func(_ context.Context, s *steps, n int) (int, error) { s.N += n; return s.N, nil })
	bubble(t, 1, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx := within(t, time.Hour)
		one := must(actor.CBOR.Marshal(1))
		calls := []rpc.Request{
			{Type: "adder", Key: "no ids before", Method: "add", Body: one},
			{Type: "adder", Key: "an id before", Method: "add", Body: one},
			{Type: "counter", Key: "no ids before", Method: "add", Body: make([]byte, 8)},
			{Type: "counter", Key: "an id before", Method: "add", Body: make([]byte, 8)},
		}
		once := func(call rpc.Request, id string, ago time.Duration) error {
			call.IdempotencyKey, call.FirstAttempt = id, time.Now().Add(-ago)
			_, err := c.Invoke(ctx, call)
			return err
		}
		for _, call := range calls {
			if call.Key == "an id before" {
				must(0, once(call, "before", 0))
			}
		}
		for range 120 {
			for _, call := range calls {
				must(0, c.Tell(ctx, call))
			}
			time.Sleep(time.Second)
		}
		for _, call := range calls {
			if err := once(call, "late", time.Minute); err != nil {
				t.Errorf("%s with %s: a request that was first sent a minute ago gives %v", call.Type, call.Key, err)
			}
			if err := once(call, "too late", time.Hour); !errors.Is(err, rpc.ErrUnknownOutcome) {
				t.Errorf("%s with %s: a request that was first sent an hour ago gives %v", call.Type, call.Key, err)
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
		ask    func(key, id string, first time.Time) error
		delete func(key string) error
	}{
		"a typed method": {
			func(key, id string, first time.Time) error {
				_, err := add.Ask(ctx, n, key, 1, rpc.WithIdempotencyKey(id, first))
				return err
			},
			func(key string) error { _, err := add.Ask(ctx, n, key, -1); return err },
		},
		"kv": {
			func(key, id string, first time.Time) error {
				_, err := n.KV().Put(ctx, key, []byte("x"), rpc.WithIdempotencyKey(id, first))
				return err
			},
			func(key string) error { _, err := n.KV().Delete(ctx, key); return err },
		},
	} {
		for i := range 100 {
			key, first := fmt.Sprint("k", i), time.Now()
			if err := errors.Join(f.ask(key, "a", first), f.ask(key, "a", first), f.delete(key)); err != nil {
				t.Fatalf("%s: %v", what, err)
			}
			if err := f.ask(key, "a", first); err != nil {
				t.Fatalf("%s: a repeat after a delete gives %v", what, err)
			}
			if _, _, err := n.KV().Get(ctx, key); what == "kv" && !errors.Is(err, rpc.ErrNotFound) {
				t.Fatalf("a repeat has written the deleted value again; get returns %v", err)
			}
			if err := f.ask(key, "b", time.Now()); err != nil {
				t.Fatalf("%s: a new request after a delete gives %v", what, err)
			}
			if err := f.ask(key, "a", first); err != nil {
				t.Fatalf("%s: a repeat after the key was made again gives %v", what, err)
			}
		}
		if n := runs.Load(); n != 300 && what != "kv" {
			t.Errorf("%s: %d runs of 300 messages", what, n)
		}
	}
}

// An idempotency key needs the time of its first use. Without it, the key cannot know whether the request
// was run before. A time in the future counts as now.
func TestRequestIDNeedsItsTime(t *testing.T) {
	b := newBank(actor.Options[account]{})
	ctx, n := devNode(t, b.t)
	_, typed := b.deposit.Ask(ctx, n, "k", 1, rpc.WithIdempotencyKey("id", time.Time{}))
	_, plain := n.Counter().Add(ctx, "k", 1, rpc.WithIdempotencyKey("id", time.Time{}))
	for _, err := range []error{typed, plain} {
		if !errors.Is(err, rpc.ErrRejected) || !strings.Contains(err.Error(), "time.Now()") {
			t.Errorf("an idempotency key without a time gives %v", err)
		}
	}
	for range 2 {
		if sum, err := n.Counter().Add(ctx, "k", 1, rpc.WithIdempotencyKey("id", time.Now().Add(time.Hour))); sum != 1 || err != nil {
			t.Errorf("a request that is first made in an hour gives %d, %v", sum, err)
		}
	}
}
