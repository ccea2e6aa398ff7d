package actor_test

import (
	"context"
	"iter"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/testenv"
	"chainmail/rpc"
)

// The handler of a stream sees the values that an interceptor has added to its context, in all
// its turns. Its context does not end with the first message.
func TestStreamsSeeValuesOfInterceptors(t *testing.T) {
	type user struct{}
	login := func(ctx context.Context, _ rpc.Message, next func(context.Context) error) error {
		return next(context.WithValue(ctx, user{}, "alice"))
	}
	known := func(ctx context.Context) bool {
		return ctx.Value(user{}) == "alice" && context.Cause(ctx) == nil
	}
	typ := actor.NewType("flow", actor.Options[steps]{})
	source := actor.Stream(typ, "source", func(ctx context.Context, _ *steps, n int) iter.Seq2[bool, error] {
		return func(yield func(bool, error) bool) {
			for i := 0; i < n && yield(known(ctx), nil); i++ {
			}
		}
	})
	sink := actor.Collect(typ, "sink", func(ctx context.Context, _ *steps, in iter.Seq2[int, error]) (n int, _ error) {
		for range in {
			if known(ctx) {
				n++
			}
		}
		return n, nil
	})
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 1, Types: []actor.Registered{typ},
			Config: func(_ int, c *chainmail.Config) { c.Incoming = []rpc.Interceptor{login} }})
		ctx, n := within(t, time.Minute), 0
		for ok, err := range source.Ask(ctx, c, "k", 200) {
			if ok && err == nil {
				n++
			}
		}
		if n != 200 {
			t.Errorf("a Stream knows the user for %d elements of 200", n)
		}
		if n, err := sink.Send(ctx, c, "k", upTo(200)); n != 200 || err != nil {
			t.Errorf("a Collect knows the user for %d elements of 200: %v", n, err)
		}
	})
}
