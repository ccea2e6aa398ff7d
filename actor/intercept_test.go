package actor_test

import (
	"context"
	"testing"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// A handler sees the values that an interceptor has added to its context.
func TestHandlersSeeValuesOfInterceptors(t *testing.T) {
	type user struct{}
	login := func(ctx context.Context, _ rpc.Message, next func(context.Context) error) error {
		return next(context.WithValue(ctx, user{}, "alice"))
	}
	typ := actor.NewType("flow", actor.Options[steps]{})
	knows := actor.Query(typ, "knows", func(ctx context.Context, _ *steps, name string) (bool, error) {
		return ctx.Value(user{}) == name, nil
	})
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 1, Types: []actor.Registered{typ},
			Config: func(_ int, c *chainmail.Config) { c.Incoming = []rpc.Interceptor{login} }})
		if !must(knows.Ask(t.Context(), c, "k", "alice")) {
			t.Error("the handler does not know the user")
		}
	})
}
