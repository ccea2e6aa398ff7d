package main

import (
	"errors"
	"fmt"
	"testing"

	"chainmail"
	"chainmail/actor"
)

// An order that cannot be carried out is refused before any money moves.
func TestBadOrders(t *testing.T) {
	ctx := t.Context()
	n, err := chainmail.Start(ctx, chainmail.Config{Dev: true, Types: []actor.Registered{accounts, transfers}})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	for i, o := range []order{{"a", "a", 10}, {"b", "empty", -10}, {"c", "", 10}} {
		if _, err := book.Ask(ctx, n, o.From, booking{"opening", opening}); err != nil {
			t.Fatal(err)
		}
		if out, err := pay(ctx, n, fmt.Sprint(i), o); !errors.Is(err, errBadOrder) {
			t.Errorf("%+v: %q, %v", o, out, err)
		}
		if sum, err := balance.Ask(ctx, n, o.From, actor.None{}); sum != opening || err != nil {
			t.Errorf("%+v leaves %d of %d: %v", o, sum, opening, err)
		}
	}
}
