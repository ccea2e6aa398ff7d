package workflow_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/admin"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/workflow"
)

func TestErasedRunDoesNotStartAgain(t *testing.T) {
	pay := workflow.New("pay", func(ctx workflow.Context, _ string) (string, error) { return visit(ctx, "pay") }, options)
	parent := workflow.New("parent", func(ctx workflow.Context, id string) (string, error) {
		return workflow.Child(ctx, "child", pay, id, "")
	}, options)
	shop := actor.NewType("shop", actor.Options[none]{})
	order := actor.Handle(shop, "order", func(ctx context.Context, _ *none, id string) (none, error) {
		return none{}, actor.Send(ctx, pay.Starter, id, "")
	})
	run(t, one, func(t *testing.T, c cluster, w *world) {
		must(0, pay.Start(t.Context(), c, "17", ""))
		must(result(t, c, pay, "17"))
		erase := protocol.Request{Key: protocol.Key{Type: "pay", Name: "17"}, Method: protocol.EraseMethod}
		must(calls.Of(c.Any()).Do(t.Context(), calls.Call{Request: erase, Idempotent: true}))
		c.Skip(40 * day)

		must(0, parent.Start(t.Context(), c, "p", "17"))
		_, ofChild := result(t, c, parent, "p")
		for _, err := range []error{ofChild, pay.Start(t.Context(), c, "17", ""), approved.Send(t.Context(), c, pay, "17", "")} {
			wantError(t, err, workflow.ErrEnded)
			want(t, "the error names the erasure", strings.Contains(fmt.Sprint(err), "was erased"), true)
		}
		must(order.Ask(t.Context(), c, "s", "17"))
		c.Skip(0)
		dead := must(c.Any().Admin().Messages().List(t.Context(), admin.MessageQuery{Dead: true}))
		want(t, "dead letters", len(dead.Messages), 1)
		want(t, "steps", w.String(), "pay")

		c.Skip(330 * day) // the mark expires
		time.Sleep(time.Second)
		must(0, pay.Start(t.Context(), c, "17", ""))
	}, pay, parent, shop)
}
