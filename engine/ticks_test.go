package engine

import (
	"math/bits"
	"testing"
)

// With callers, one share hands over copies in each tick, and none is left out.
func TestSharesTakeTurns(t *testing.T) {
	for _, shares := range []uint64{0b1, 0b10010010, 0b11111111} {
		var x ticks
		for round := range 3 {
			var seen uint64
			for range bits.OnesCount64(shares) {
				x.busy = true
				seen ^= x.next(shares)
				if got := x.next(shares); got != shares {
					t.Errorf("without callers, %b of the shares %b may hand over", got, shares)
				}
			}
			if seen != shares {
				t.Errorf("round %d: %b of the shares %b had one turn", round, seen, shares)
			}
		}
	}
}
