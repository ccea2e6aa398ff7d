package httpapi_test

import (
	"context"
	"net/http"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/actor/kv"
	"chainmail/chainmailtest"
	"chainmail/rpc"
	"chainmail/server/httpapi"
)

func TestNoOptionIsIgnored(t *testing.T) {
	const twice, isQuery = "given twice", "takes no idempotency key"
	b := newBank()
	delay, reply, failure := actor.Delay(time.Hour), actor.ReplyTo(b.credit), actor.OnFailure(b.credit)
	sendOptions := []struct {
		opts []actor.SendOption
		want string
	}{
		{[]actor.SendOption{delay, reply, failure}, ""},
		{[]actor.SendOption{delay, actor.Delay(0)}, twice},
		{[]actor.SendOption{reply, delay, reply}, twice},
		{[]actor.SendOption{failure, failure}, twice},
		{[]actor.SendOption{{}}, "zero value"},
	}
	forward := actor.Handle(b.accounts, "forward", func(ctx context.Context, _ *account, i int) (int, error) {
		return 0, actor.Send(ctx, b.credit, "eve", 1, sendOptions[i].opts...)
	})
	withMember(t, func(t *testing.T, c *chainmailtest.Cluster, h http.Handler) {
		ctx, once := t.Context(), rpc.WithIdempotencyKey("once")
		for i, x := range sendOptions {
			wantError(t, errorOf(forward.Ask(ctx, c, "bob", i)), x.want)
		}
		otherKey := func(r rpc.Request) rpc.Request { r.Key = "bob"; return r }
		for _, a := range []actor.Asker{c, clientWith(c, "all")} {
			wantError(t, errorOf(b.credit.Ask(ctx, a, "eve", 1, once, rpc.WithIdempotencyKey("again"))), twice)
			wantError(t, errorOf(b.credit.Ask(ctx, a, "eve", 1, rpc.ReadLocal())), "only to queries")
			wantError(t, errorOf(b.credit.Ask(ctx, a, "eve", 1, otherKey)), "may set only")
			wantError(t, errorOf(b.balance.Ask(ctx, a, "eve", actor.None{}, once)), isQuery)
			wantError(t, errorOf(kv.New(a).Put(ctx, "k", nil, kv.WithTTL(time.Hour), kv.WithTTL(0))), twice)
		}
		b.wantCents(t, c, 0)
		wantError(t, panicOf(func() { actor.StopTimer(ctx, "tick") }), "StopTimer")
		wantError(t, panicOf(func() { actor.StopReminder(ctx, "tick") }), "StopReminder")
		for want, o := range map[string]httpapi.Options{
			"Hosts":   {Hosts: []string{"https://shop.example"}},
			"Origins": {Origins: []string{"https://shop.example/"}},
		} {
			o.Allow = func(*http.Request) httpapi.Right { return httpapi.Open }
			wantError(t, panicOf(func() { httpapi.New(c.Node(0), o) }), want)
		}
	}, b.accounts)
}
