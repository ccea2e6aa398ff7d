package actor_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// edge is the state of the actors in this file.
type edge struct {
	N    int
	Text string
	Seen actor.Map[string, int]
}

// edgeType returns a type with a query of N, and a method that adds 1 to it.
func edgeType(name string, o actor.Options[edge]) (typ *actor.Type[edge], get, inc *actor.Method[actor.None, int]) {
	typ = actor.NewType(name, o)
	get = actor.Query(typ, "get", func(_ context.Context, s *edge, _ actor.None) (int, error) { return s.N, nil })
	inc = actor.Handle(typ, "inc", func(_ context.Context, s *edge, _ actor.None) (int, error) {
		s.N++
		s.Seen.Set("n", s.N)
		return s.N, nil
	})
	return typ, get, inc
}

const edgeState = 64 << 10

// alone runs a test with one member, whose keys may have edgeState bytes.
func alone(t *testing.T, types []actor.Registered, incoming []rpc.Interceptor, f func(*testing.T, *chainmail.Node)) {
	testenv.VirtualTime(t, func(t *testing.T) {
		edit := func(_ int, c *chainmail.Config) { c.Limits.State, c.Incoming = edgeState, incoming }
		f(t, chainmailtest.New(t, chainmailtest.Options{Members: 1, Types: types, Config: edit}).Node(0))
	})
}

// A query that goes wrong leaves no trace, whether it is a local read or not.
func TestBadQueriesLeaveNoTrace(t *testing.T) {
	for name, bad := range map[string]func(context.Context, *edge){
		"changes": func(_ context.Context, s *edge) { s.N += 1000; time.Sleep(time.Second) },
		"panics":  func(_ context.Context, s *edge) { s.N += 1000; time.Sleep(time.Second); panic("no") },
		"exits":   func(_ context.Context, s *edge) { s.N += 1000; runtime.Goexit() },
		"waits":   func(ctx context.Context, _ *edge) { <-ctx.Done() },
	} {
		for _, local := range []bool{false, true} {
			typ, get, inc := edgeType("edge", actor.Options[edge]{LocalReads: local})
			query := actor.Query(typ, "bad", func(ctx context.Context, s *edge, _ actor.None) (int, error) { bad(ctx, s); return 0, nil })
			alone(t, []actor.Registered{typ}, nil, func(t *testing.T, n *chainmail.Node) {
				must(inc.Ask(t.Context(), n, "k", actor.None{}))
				go query.Ask(t.Context(), n, "k", actor.None{})
				synctest.Wait()
				_, wrote := inc.Ask(within(t, time.Minute), n, "k", actor.None{})
				if got, err := get.Ask(within(t, time.Minute), n, "k", actor.None{}); got != 2 || wrote != nil || err != nil {
					t.Errorf("after a query that %s, with LocalReads %t: N is %d, want 2: %v, %v", name, local, got, wrote, err)
				}
			})
		}
	}
}

// Whatever message follows a refused write, the key still knows its earlier requests.
func TestRefusedWriteForgetsNoRequest(t *testing.T) {
	for _, read := range []bool{false, true} {
		alone(t, nil, nil, func(t *testing.T, n *chainmail.Node) {
			kv, ctx := n.KV(), t.Context()
			put := func(i int) { // as the library retries it
				q := protocol.Request{Key: protocol.Key{Type: "kv", Name: "k"}, Method: "put", Body: fmt.Append(nil, i),
					RequestID: fmt.Sprint("id", i)}
				calls.Of(n).Do(ctx, calls.Call{Request: q})
			}
			for i := range 200 {
				put(i)
			}
			time.Sleep(8 * time.Second) // the next write evicts most of these
			if _, err := kv.Put(ctx, "k", make([]byte, edgeState-5)); !errors.Is(err, rpc.ErrRejected) {
				t.Fatalf("a value that is too large: %v", err)
			}
			if read {
				kv.Get(ctx, "k")
			}
			put(3)
			if got, _, err := kv.Get(ctx, "k"); string(got) != "199" {
				t.Errorf("with a read in between %t: the value is %q, so a repeat has run: %v", read, got, err)
			}
		})
	}
}

// A write that is refused changes no timer and no reminder, whatever its handler has asked for.
func TestRefusedWriteKeepsTimers(t *testing.T) {
	var fired atomic.Int32
	typ := actor.NewType("edge", actor.Options[edge]{})
	tick := actor.Handle(typ, "tick", func(context.Context, *edge, string) (int, error) { fired.Add(1); return 0, nil })
	begin := actor.Handle(typ, "begin", func(ctx context.Context, _ *edge, _ actor.None) (int, error) {
		return 0, errors.Join(actor.After(ctx, "old", 2*time.Second, tick, ""),
			actor.Remind(ctx, "old", time.Now().Add(time.Second), 0, tick, ""))
	})
	asks := map[string]func(context.Context){
		"new timer":        func(ctx context.Context) { actor.After(ctx, "new", 0, tick, "") },
		"later timer":      func(ctx context.Context) { actor.After(ctx, "old", time.Hour, tick, "") },
		"stopped timer":    func(ctx context.Context) { actor.StopTimer(ctx, "old") },
		"new reminder":     func(ctx context.Context) { actor.Remind(ctx, "new", time.Now(), 0, tick, "") },
		"later reminder":   func(ctx context.Context) { actor.Remind(ctx, "old", time.Now().Add(time.Hour), 0, tick, "") },
		"stopped reminder": func(ctx context.Context) { actor.StopReminder(ctx, "old") },
	}
	refused := actor.Handle(typ, "refused", func(ctx context.Context, s *edge, name string) (int, error) {
		asks[name](ctx)
		s.Text = strings.Repeat("x", edgeState)
		return 0, nil
	})
	alone(t, []actor.Registered{typ}, nil, func(t *testing.T, n *chainmail.Node) {
		for name := range asks {
			must(begin.Ask(t.Context(), n, name, actor.None{}))
			if _, err := refused.Ask(t.Context(), n, name, name); !errors.Is(err, rpc.ErrRejected) {
				t.Fatalf("%s: %v", name, err)
			}
			for _, old := range []string{"reminder", "timer"} {
				time.Sleep(time.Second + 20*time.Millisecond)
				if got := fired.Swap(0); got != 1 {
					t.Errorf("%s: %d messages have run when only that of the old %s was due", name, got, old)
				}
			}
		}
	})
}

func TestFailingRemindersEnd(t *testing.T) {
	for name, x := range map[string]struct {
		text string
		err  error
		runs int32
	}{
		"undone":  {err: errors.New("no"), runs: 3},
		"refused": {text: strings.Repeat("x", edgeState), runs: 1},
	} {
		const seconds = 10
		var runs atomic.Int32
		typ := actor.NewType("edge", actor.Options[edge]{})
		tick := actor.Handle(typ, "tick", func(_ context.Context, s *edge, _ actor.None) (int, error) {
			if runs.Add(1) > 10*seconds { // or time would never pass
				return 0, nil
			}
			s.Text = x.text
			return 0, x.err
		})
		begin := actor.Handle(typ, "begin", func(ctx context.Context, _ *edge, _ actor.None) (int, error) {
			return 0, actor.Remind(ctx, "r", time.Now(), 0, tick, actor.None{})
		})
		alone(t, []actor.Registered{typ}, nil, func(t *testing.T, n *chainmail.Node) {
			must(begin.Ask(t.Context(), n, "k", actor.None{}))
			time.Sleep(seconds * time.Second)
			if got := runs.Load(); got != x.runs {
				t.Errorf("%s: got %d runs, want %d", name, got, x.runs)
			}
		})
	}
}

func TestInterceptorOfKVEndsItsGoroutine(t *testing.T) {
	var exit atomic.Bool
	intercept := func(ctx context.Context, _ rpc.Message, next func(context.Context) error) error {
		if exit.Swap(false) {
			runtime.Goexit()
		}
		return next(ctx)
	}
	alone(t, nil, []rpc.Interceptor{intercept}, func(t *testing.T, n *chainmail.Node) {
		exit.Store(true)
		go n.KV().Put(t.Context(), "k", nil)
		synctest.Wait()
		if _, err := n.KV().Put(t.Context(), "k", nil); err != nil {
			t.Error(err)
		}
	})
}

// A handler or an interceptor that never returns delays no other key, although the member has one worker.
func TestSlowHandlerStopsOnlyItsKey(t *testing.T) {
	typ, _, inc := edgeType("edge", actor.Options[edge]{})
	testenv.VirtualTime(t, func(t *testing.T) {
		block := func(ctx context.Context, m rpc.Message, next func(context.Context) error) error {
			if m.Key == "slow" {
				<-t.Context().Done()
			}
			return next(ctx)
		}
		c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{typ},
			Config: func(_ int, c *chainmail.Config) {
				c.Workers = 1
				c.Incoming = []rpc.Interceptor{block}
			}})
		for i := range c.Len() {
			go c.Node(i).KV().Put(t.Context(), "slow", nil)
			go inc.Ask(t.Context(), c.Node(i), "slow", actor.None{})
			synctest.Wait()
		}
		for i := range 30 {
			n, key := c.Node(i%c.Len()), fmt.Sprint(i)
			must(n.KV().Put(t.Context(), key, nil))
			must(inc.Ask(t.Context(), n, key, actor.None{}))
		}
	})
}
