package actor_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/engine/core"
	"chainmail/internal/calls"
	"chainmail/internal/host"
	"chainmail/rpc"
)

// A query is answered without the engine while the engine begins to run the next message of the
// same key. The answer then has the stamp of the state that it has read.
func TestAnswerWhileAMessageBegins(t *testing.T) {
	typ := actor.NewType("read", actor.Options[steps]{Inline: true, LocalReads: true})
	actor.Query(typ, "get", func(_ context.Context, s *steps, _ actor.None) (int, error) { return s.N, nil })
	h := host.New(host.Config{Caller: &calls.Caller{Self: "a"}, Types: []*host.Type{host.TypeOf(typ)}})
	defer h.Close()
	key, stamp := core.Key{Type: "read", Name: "k"}, core.Stamp{Seq: 7}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		done := make(chan *core.Executed, 1)
		for i := range 100_000 {
			e := &core.Execute{Request: core.Request{Key: key, Method: core.TouchMethod}, Activation: 1,
				Seq: uint64(i), First: i == 0, Deadline: 1}
			if h.Run(e, func(x *core.Executed) { done <- x }) == nil {
				<-done
			}
			h.GrantLease(&core.GrantLease{Activation: 1, Stamp: stamp, Since: 1})
		}
	}()
	answers, read := 0, &core.Request{Key: key, Method: "get", Body: must(actor.CBOR.Marshal(actor.None{}))}
	for {
		select {
		case <-ended:
			if answers == 0 {
				t.Error("no query was answered without the engine")
			}
			return
		default:
		}
		if _, got, here := h.Answer(read); here {
			if answers++; got != stamp {
				t.Fatalf("an answer has the stamp %s, want %s", got, stamp)
			}
		}
	}
}

// However a query without the engine ends, the key takes further messages.
func TestQueryReleasesItsKey(t *testing.T) {
	typ, get, inc := edgeType("edge", actor.Options[edge]{Inline: true, LocalReads: true})
	bubble(t, 1, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		for name, ctx := range map[string]context.Context{"answered": t.Context(), "canceled": canceled, "late": within(t, -time.Second)} {
			must(inc.Ask(t.Context(), c.Node(0), name, actor.None{}))
			if _, err := get.Ask(ctx, c.Node(0), name, actor.None{}); (err == nil) != (ctx.Err() == nil) {
				t.Errorf("%s: the query returns %v", name, err)
			}
			if _, err := inc.Ask(t.Context(), c.Node(0), name, actor.None{}); err != nil {
				t.Errorf("%s: the next message fails: %v", name, err)
			}
		}
	})
}

// An engine that is held up sends no RevokeLeases, and neither does one whose process was just resumed.
// The state must not be read for longer than LocalFor anyway.
func TestLocalReadsEndWithoutTheEngine(t *testing.T) {
	typ, get, inc := edgeType("edge", actor.Options[edge]{Inline: true, LocalReads: true})
	hang := actor.Handle(typ, "hang", func(_ context.Context, _ *edge, d time.Duration) (actor.None, error) {
		time.Sleep(d)
		return actor.None{}, nil
	})
	bubble(t, 1, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		n := c.Node(0)
		must(inc.Ask(t.Context(), n, "k", actor.None{}))
		for i := range 20 { // enough keys for all workers
			go hang.Ask(within(t, time.Second), n, fmt.Sprint(i), 3*core.LocalFor)
		}
		time.Sleep(core.LocalFor / 2)
		if _, err := get.Ask(within(t, time.Millisecond), n, "k", actor.None{}); err != nil {
			t.Errorf("a recent state is not read: %v", err)
		}
		time.Sleep(core.LocalFor / 2)
		if _, err := get.Ask(within(t, time.Millisecond), n, "k", actor.None{}); err == nil {
			t.Errorf("a state is read %s after it was confirmed", core.LocalFor)
		}
		time.Sleep(3 * core.LocalFor)
	})
}

// Close treats a query in the same way, whether the engine runs it or not.
func TestQueriesAndClose(t *testing.T) {
	for _, local := range []bool{false, true} {
		typ, get, inc := edgeType("edge", actor.Options[edge]{LocalReads: local})
		wait := actor.Handle(typ, "wait", func(context.Context, *edge, actor.None) (int, error) {
			time.Sleep(time.Second / 2)
			return 0, nil
		})
		hang := actor.Query(typ, "hang", func(ctx context.Context, _ *edge, _ actor.None) (int, error) {
			<-ctx.Done()
			return 0, ctx.Err()
		})
		bubble(t, 3, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
			var keys []string
			for i := 0; len(keys) < 3; i++ {
				if key := fmt.Sprint(i); c.Owner("edge", key) == 0 {
					keys = append(keys, key)
					must(inc.Ask(t.Context(), c.Node(0), key, actor.None{}))
				}
			}
			n, closed := c.Node(0), make(chan error)
			go wait.Ask(t.Context(), n, keys[0], actor.None{})
			go hang.Ask(within(t, time.Hour), n, keys[1], actor.None{})
			synctest.Wait()
			go func() { closed <- n.Close() }()
			synctest.Wait()
			if _, err := get.Ask(t.Context(), n, keys[2], actor.None{}); !errors.Is(err, rpc.ErrClosed) {
				t.Errorf("LocalReads %t: a query that begins after Close returns %v", local, err)
			}
			if err := <-closed; err != nil {
				t.Errorf("LocalReads %t: Close does not end a query: %v", local, err)
			}
		})
	}
}
