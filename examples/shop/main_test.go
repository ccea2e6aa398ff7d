package main

import (
	"errors"
	"math"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/testenv"
	"chainmail/workflow"
)

// No message makes the stock negative, and no sale adds to it.
func TestBadAmounts(t *testing.T) {
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, Types: []actor.Registered{stocks}})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	for _, x := range []struct {
		method *actor.Method[amount, amount]
		pieces int
		want   error
	}{{deliver, 10, nil}, {deliver, -20, errBadAmount}, {sell, -1, errBadAmount}, {deliver, math.MaxInt, errBadAmount}, {sell, 10, nil}} {
		if left, err := x.method.Ask(t.Context(), n, "apples", amount{x.pieces}); !errors.Is(err, x.want) {
			t.Errorf("%s %d: %v, %v", x.method.Name(), x.pieces, left, err)
		}
	}
}

// An order that is never shipped is refunded after 30 days, although its member crashes after each step.
func TestOrderThatIsNeverShipped(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		ctx, service := t.Context(), new(flakyPayments)
		c := chainmailtest.New(t, chainmailtest.Options{Types: types, Dependencies: []any{service}, CrashAfterEachStep: true})
		if _, err := deliver.Ask(ctx, c, "apples", amount{10}); err != nil {
			t.Fatal(err)
		}
		if err := checkout.Start(ctx, c, "1", order{Article: "apples", Pieces: 3}); err != nil {
			t.Fatal(err)
		}
		c.Skip(31 * 24 * time.Hour)
		if _, err := checkout.Result(ctx, c, "1"); !errors.Is(err, workflow.ErrTimeout) {
			t.Errorf("got %v, want ErrTimeout", err)
		}
		if left, err := deliver.Ask(ctx, c, "apples", amount{}); left.Pieces != 10 {
			t.Errorf("got %v, %v, want all 10 apples", left, err)
		}
		for charge := range service.charges.Range {
			t.Errorf("charge %s was not refunded", charge)
		}
	})
}
