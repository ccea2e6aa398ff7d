package main

import (
	"errors"
	"math"
	"testing"

	"chainmail"
	"chainmail/actor"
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
