package main

import (
	"testing"

	"chainmail"
	"chainmail/actor"
)

// An order that cannot be carried out is refused before any money moves.
func TestBadOrders(t *testing.T) {
	ctx := t.Context()
	n, err := chainmail.Start(ctx, chainmail.Config{Dev: true, Types: []actor.Registered{accounts}})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	if _, err := deposit.Ask(ctx, n, "a", opening); err != nil {
		t.Fatal(err)
	}
	for _, p := range []payment{{"b", -10}, {"b", opening + 1}, {"", 10}} {
		if _, err := pay.Ask(ctx, n, "a", p); err == nil {
			t.Errorf("%+v was accepted", p)
		}
		if sum, err := balance.Ask(ctx, n, "a", actor.None{}); sum != opening || err != nil {
			t.Errorf("%+v leaves %d of %d: %v", p, sum, opening, err)
		}
	}
}
