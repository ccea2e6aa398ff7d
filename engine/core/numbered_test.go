package core

import (
	"math/rand/v2"
	"testing"
)

func TestNumberedIsAMap(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 1))
	for _, numbers := range []uint64{3, 100, 1000} {
		var m numbered[uint64]
		want := map[uint64]*uint64{}
		for range 20 * numbers {
			n := r.Uint64N(numbers)
			if m.get(n) != want[n] || m.len() != len(want) {
				t.Fatalf("number %d has %v among %d, want %v among %d", n, m.get(n), m.len(), want[n], len(want))
			}
			if want[n] == nil && r.IntN(4) > 0 {
				want[n] = &n
				m.add(n, &n)
			} else {
				delete(want, n)
				m.remove(n)
			}
		}
		for _, n := range m.all() {
			delete(want, *n)
		}
		if len(want) > 0 || len(m.all()) != m.len() {
			t.Errorf("all returns %d of %d, and lacks %v", len(m.all()), m.len(), want)
		}
	}
}
