package ring

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
)

func TestChainOrdersWeights(t *testing.T) {
	from := []Member{{ID: "a", Weight: 3}, {ID: "b", Weight: 1}, {ID: "c", Weight: 1}, {ID: "d", Weight: 1}}
	to := []Member{{ID: "a", Weight: 2}, {ID: "b", Weight: 2}, {ID: "e", Weight: 1}}
	steps, err := Chain(from, to, func(id string) bool { return id == "d" })
	if got, want := fmt.Sprint(steps), "[-d +e weight b=2 weight a=2 -c]"; got != want || err != nil {
		t.Errorf("got %s and %v, want %s", got, err, want)
	}
}

// In a chain with new weights, each step brings at most one member into a replica set, and Peaks covers
// all that a member ever holds.
func TestReweighKeepsTheRulesOfSteps(t *testing.T) {
	random(t, func(t *testing.T, rnd *rand.Rand) {
		c, params, n := someChange(rnd), someParams(rnd), 1+rnd.IntN(4)
		for i := range c.to {
			c.to[i].Weight = 1 + rnd.IntN(4)
		}
		setOf := func(members []Member, token Token) []string {
			r, _ := New(params, members)
			return r.Replicas(token, n)
		}
		steps := c.steps(t)
		for _, token := range probes(rnd, nil)[:10] {
			for _, s := range steps {
				before := setOf(s.Base, token)
				gainers := slices.DeleteFunc(slices.Clone(setOf(s.Next, token)), func(id string) bool { return slices.Contains(before, id) })
				if len(gainers) > 1 {
					t.Fatalf("step %s brings %q into the set %q", s, gainers, before)
				}
				for _, id := range gainers {
					holds := func(members []Member) bool { return slices.Contains(setOf(members, token), id) }
					if !slices.ContainsFunc(Peaks(steps, id), holds) {
						t.Fatalf("%q gains token %d in step %s of %s, but on none of its peaks", id, token, s, steps)
					}
				}
			}
		}
	})
}

// The least that can move is the sum of what members hold more than before.
func TestReweighMovesLittle(t *testing.T) {
	for _, size := range []int{4, 5, 9} {
		for _, zones := range []int{1, 2, 3, 4} {
			light := named("m%d", size)
			for i := range light {
				light[i].Zone = fmt.Sprint(i % zones)
			}
			heavy := slices.Clone(light)
			heavy[0].Weight = 2
			base, _ := New(Params{HashV1, 256}, light)
			next, _ := New(Params{HashV1, 256}, heavy)
			for _, pair := range [][2]*Ring{{base, next}, {next, base}} {
				var moved, least float64
				for _, m := range Diff(pair[0], pair[1], 3) {
					if m.Gains != "" {
						moved += m.Range.Size()
					}
				}
				before := pair[0].Held(3)
				for id, after := range pair[1].Held(3) {
					least += max(after-before[id], 0)
				}
				if math.Abs(moved-least) > 1e-9 {
					t.Errorf("%d members in %d zones: got %.3f of the keys moved, want %.3f", size, zones, moved, least)
				}
			}
		}
	}
}
