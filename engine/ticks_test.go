package engine

import (
	"math/bits"
	"testing"
	"time"

	"chainmail/engine/core"
)

// With callers, one share hands over copies in each tick, and none is left out.
func TestSharesTakeTurns(t *testing.T) {
	for _, shares := range []uint64{0b1, 0b10010010, 0b11111111} {
		var x ticks
		free := func(busy bool) (free uint64) {
			var all uint64
			x.busy = busy
			for _, it := range x.next(shares) {
				if all ^= it.shares; !it.in.(*core.Tick).Busy {
					free |= it.shares
				}
			}
			if all != shares {
				t.Errorf("%b of the shares %b get one tick", all, shares)
			}
			return free
		}
		for round := range 3 {
			var seen uint64
			for range bits.OnesCount64(shares) {
				turn := free(true)
				if seen |= turn; bits.OnesCount64(turn) != 1 {
					t.Errorf("with callers, %b of the shares %b may hand over", turn, shares)
				}
				if got := free(false); got != shares {
					t.Errorf("without callers, %b of the shares %b may hand over", got, shares)
				}
			}
			if seen != shares {
				t.Errorf("round %d: %b of the shares %b had a turn", round, seen, shares)
			}
		}
	}
}

// Calls make the shares of a worker take turns.
func TestCallsMakeTicksBusy(t *testing.T) {
	e := startProbe(t, func(string) error { return nil }, oneWorker)
	w := e.workers[0]
	for end, turns := time.Now().Add(30*time.Second), false; !turns; {
		mustAsk(t, e, probe("any"))
		err := e.Do(t.Context(), 0, func(*core.Core) { turns = w.ticks.waiting != 0 && w.ticks.waiting != w.shares })
		if err != nil || time.Now().After(end) {
			t.Fatalf("the shares take no turns: %v", err)
		}
	}
}
