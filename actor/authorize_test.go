package actor_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/actors/calls"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// withSignedCalls runs a test on a member that refuses all calls without the context signed.
func withSignedCalls(t *testing.T, typ actor.Registered, f func(t *testing.T, c *chainmailtest.Cluster, signed context.Context)) {
	authorize := func(ctx context.Context, _ rpc.Message, next func(context.Context) error) error {
		if actor.Metadata(ctx)["token"] != "signed" {
			return rpc.ErrRejected
		}
		return next(ctx)
	}
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 1, Types: []actor.Registered{typ},
			Config: func(_ int, c *chainmail.Config) { c.Incoming = []rpc.Interceptor{authorize} }})
		f(t, c, actor.WithMetadata(t.Context(), map[string]string{"token": "signed"}))
	})
}

// A caller whom an interceptor refuses must learn nothing from the idempotency key of another one.
func TestInterceptorsSeeRepeats(t *testing.T) {
	w := newWallets(actor.Options[wallet]{})
	withSignedCalls(t, w, func(t *testing.T, c *chainmailtest.Cluster, signed context.Context) {
		for name, call := range map[string]func(ctx context.Context, n int) error{
			"wallet": func(ctx context.Context, n int) error {
				_, err := w.set.Ask(ctx, c, "k", n, rpc.WithIdempotencyKey("id"))
				return err
			},
			"counter": func(ctx context.Context, n int) error {
				_, err := c.Any().Counter().Add(ctx, "k", int64(n), rpc.WithIdempotencyKey("id"))
				return err
			},
		} {
			if err := errors.Join(call(signed, 1), call(signed, 1)); err != nil {
				t.Errorf("%s: a call and its repeat: %v", name, err)
			}
			for n := range 2 {
				if err := call(t.Context(), n); !errors.Is(err, rpc.ErrRejected) || errors.Is(err, rpc.ErrKeyReused) {
					t.Errorf("%s: got %v for a stranger, want the interceptor's refusal", name, err)
				}
			}
			if err := call(signed, 2); !errors.Is(err, rpc.ErrKeyReused) || !errors.Is(err, rpc.ErrRejected) {
				t.Errorf("%s: got %v for another body, want ErrKeyReused and ErrRejected", name, err)
			}
		}
	})
}

// The library repeats a call whose answer was lost. If an interceptor refuses the repeat, the error must
// not say that nothing has changed.
func TestRefusedRepeatHasUnknownOutcome(t *testing.T) {
	w := newWallets(actor.Options[wallet]{})
	withSignedCalls(t, w, func(t *testing.T, c *chainmailtest.Cluster, signed context.Context) {
		call := must(calls.FromRequest(new(must(w.set.Request("k", 5)))))
		call.RequestID, call.Idempotent = "generated", false
		must(calls.Of(c).Do(signed, call))
		call.First = time.Now().Add(-time.Millisecond)
		if _, err := calls.Of(c).Do(t.Context(), call); !errors.Is(err, rpc.ErrUnknownOutcome) {
			t.Errorf("got %v, want ErrUnknownOutcome", err)
		}
	})
}

func TestInterceptorsDoNotSeeTimers(t *testing.T) {
	w := newWallets(actor.Options[wallet]{})
	plan := actor.Handle(w.Type, "plan", func(ctx context.Context, _ *wallet, _ actor.None) (actor.None, error) {
		return actor.None{}, actor.After(ctx, "t", time.Second, w.set, 7)
	})
	withSignedCalls(t, w, func(t *testing.T, c *chainmailtest.Cluster, signed context.Context) {
		must(plan.Ask(signed, c, "k", actor.None{}))
		time.Sleep(2 * time.Second)
		if got := must(w.get.Ask(signed, c, "k", actor.None{})); got.Balance != 7 {
			t.Errorf("got %+v, want the balance 7 that the timer sets", got)
		}
	})
}

// The permission "ask TYPE.watch" shows all states of a type, so no method may have that name.
func TestMethodNameWatchIsReserved(t *testing.T) {
	w := newWallets(actor.Options[wallet]{})
	actor.Query(w.Type, "watch", func(context.Context, *wallet, actor.None) (int, error) { return 0, nil })
	if actor.Check(w) == nil {
		t.Error("got no error for a method named watch")
	}
}
