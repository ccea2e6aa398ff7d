package engine

import (
	"math/bits"
	"testing"
	"time"

	"chainmail/engine/core"
)

// With callers, one shard hands over copies in each tick, and none is left out.
func TestShardsTakeTurns(t *testing.T) {
	for _, shards := range []uint64{0b1, 0b10010010, 0b11111111} {
		var x ticks
		free := func(busy bool) (free uint64) {
			var all uint64
			x.busy = busy
			for _, it := range x.next(shards, 0) {
				if all ^= it.shards; !it.in.(*core.Tick).Busy {
					free |= it.shards
				}
			}
			if all != shards {
				t.Errorf("%b of the shards %b get one tick", all, shards)
			}
			return free
		}
		for round := range 3 {
			var seen uint64
			for range bits.OnesCount64(shards) {
				turn := free(true)
				if seen |= turn; bits.OnesCount64(turn) != 1 {
					t.Errorf("with callers, %b of the shards %b may hand over", turn, shards)
				}
				if got := free(false); got != shards {
					t.Errorf("without callers, %b of the shards %b may hand over", got, shards)
				}
			}
			if seen != shards {
				t.Errorf("round %d: %b of the shards %b had a turn", round, seen, shards)
			}
		}
	}
}

// Calls make the shards of a worker take turns.
func TestCallsMakeTicksBusy(t *testing.T) {
	e := startProbe(t, func(string) error { return nil }, oneWorker)
	w := e.workers[0]
	for end, turns := time.Now().Add(30*time.Second), false; !turns; {
		mustAsk(t, e, probe("any"))
		err := e.Do(t.Context(), 0, func(*core.Core) { turns = w.ticks.waiting != 0 && w.ticks.waiting != w.shards })
		if err != nil || time.Now().After(end) {
			t.Fatalf("the shards take no turns: %v", err)
		}
	}
}
