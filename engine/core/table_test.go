package core

import (
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"

	"chainmail/ring"
)

// TestSameToken checks that keys with the same token have separate slots, whichever comes or goes
// first.
func TestSameToken(t *testing.T) {
	a, b := Key{"t", "a"}, Key{"t", "b"}
	for _, first := range []Key{a, b} {
		var x table
		x.init(1, 1)
		slots := map[Key]*slot{a: x.add(7, a), b: x.add(7, b)}
		check := func(when string) {
			t.Helper()
			for _, k := range []Key{a, b} {
				if x.at(7, k) != slots[k] {
					t.Errorf("%s: another slot is found for %s", when, k)
				}
			}
		}
		check("both are there")
		x.release(slots[first])
		slots[first] = nil
		check(first.Name + " has gone")
		slots[first] = x.add(7, first)
		check(first.Name + " is back")
		x.release(slots[a])
		x.release(slots[b])
		if n := x.count(); n > 0 {
			t.Errorf("%d slots are left", n)
		}
	}
}

// count returns the number of all slots, with or without a copy.
func (t *table) count() (n int) {
	for i := range t.buckets {
		n += t.buckets[i].all.taken + len(t.buckets[i].all.others)
	}
	return n
}

// TestLookupLikeMap compares a lookup with a map while it grows and shrinks. Four keys share each
// token.
func TestLookupLikeMap(t *testing.T) {
	const keys = 600
	r := rand.New(rand.NewPCG(1, 1))
	l, want := lookup{factor: mix(1) | 1}, map[int]*slot{}
	for step := range 200_000 {
		i := r.IntN(keys)
		tok, k := ring.Token(mix(uint64(i/4))), Key{"t", strconv.Itoa(i)}
		s := l.find(tok, &k)
		if s != want[i] || l.taken+len(l.others) != len(want) {
			t.Fatalf("step %d: %s has slot %p of %d, want %p of %d", step, k, s, l.taken+len(l.others), want[i], len(want))
		}
		switch grows := step/10_000%2 == 0; {
		case s == nil && grows:
			want[i] = &slot{id: k, token: tok}
			l.add(want[i])
		case s != nil && (!grows || r.IntN(4) == 0):
			l.remove(s)
			delete(want, i)
		default:
			l.remove(&slot{id: k, token: tok}) // an earlier slot of the key
		}
	}
	if len(l.places) > keys/10 {
		t.Errorf("%d slots keep %d places", l.taken, len(l.places))
	}
}

// TestSortKeyed compares sortKeyed with a general sort, also for tokens that crowd together.
func TestSortKeyed(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 2000 {
		xs := make([]keyed, r.IntN(3*maxLeafSlots))
		base, spread := r.Uint64(), r.IntN(65)
		for i := range xs {
			tok := ring.Token(base ^ r.Uint64()>>spread)
			xs[i] = keyed{tok, &slot{token: tok, id: Key{"t", strconv.Itoa(i)}}}
		}
		want := slices.SortedFunc(slices.Values(xs), compareKeyed)
		if sortKeyed(xs); !slices.Equal(xs, want) {
			t.Fatalf("%d tokens that differ in %d bits are not in order", len(xs), 64-spread)
		}
	}
}
