package main

import (
	"errors"
	"fmt"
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
		method string
		pieces int
		want   error
	}{{"deliver", 10, nil}, {"deliver", -20, errBadAmount}, {"sell", -1, errBadAmount}, {"deliver", math.MaxInt, errBadAmount}, {"sell", 10, nil}} {
		c := actor.Call{Key: "apples", Method: x.method, Body: fmt.Appendf(nil, `{"pieces": %d}`, x.pieces)}
		if left, err := actor.AskJSON(t.Context(), n, stocks, c); !errors.Is(err, x.want) {
			t.Errorf("%s %d: %s, %v", x.method, x.pieces, left, err)
		}
	}
}
