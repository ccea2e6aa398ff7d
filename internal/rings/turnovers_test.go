package rings

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"chainmail/ring"
)

// TestTurnovers asks about few layouts in random order, so that a question often differs from the one
// before in one argument, or in none. Each answer must agree with ring.Moves.
func TestTurnovers(t *testing.T) {
	var layouts []ring.Layout
	var members []ring.Member
	for i := range 5 {
		members = append(members, ring.Member{ID: fmt.Sprint("m", i), Weight: 1})
		r, err := Get(ring.Params{Hash: ring.HashV1, VNodes: 8}, members)
		if err != nil {
			t.Fatal(err)
		}
		if layouts = append(layouts, ring.Layout{Ring: r}); i > 2 {
			layouts = append(layouts, ring.Layout{Ring: r, Kept: []ring.Kept{{Member: "m0", Ring: layouts[1].Ring}}})
		}
	}
	r := rand.New(rand.NewPCG(1, 2))
	for range 2000 {
		b, x, n, m := r.IntN(len(layouts)), r.IntN(len(layouts)), 1+r.IntN(4), 1+r.IntN(4)
		var want []Turnover
		for _, move := range ring.Moves(layouts[b], n, layouts[x], m) {
			for _, id := range move.To {
				x := Turnover{move.To, id}
				if move.Gains == "" {
					x.Gains = ""
				} else if slices.Contains(move.From, id) {
					continue
				}
				if !slices.ContainsFunc(want, func(o Turnover) bool { return reflect.DeepEqual(o, x) }) {
					want = append(want, x)
				}
			}
		}
		if got := Turnovers(layouts[b], n, layouts[x], m); !reflect.DeepEqual(got, want) {
			t.Fatalf("from layout %d with %d replicas to layout %d with %d: got %v, want %v", b, n, x, m, got, want)
		}
	}
}
