package engine

import (
	"math/bits"

	"chainmail/engine/core"
)

// ticks is what a worker knows for its next tick. It is guarded by worker.turn.
type ticks struct {
	busy bool   // the worker has worked for callers since the last tick
	turn uint64 // a bit for each share that has not had its turn to hand over copies
}

// tick gives each share of the worker a Tick. While there are callers, the shares hand over copies
// in turn. After a change, all of them together would keep the processors busy for seconds. The
// caller holds turn.
func (w *worker) tick() {
	t := &w.ticks
	if !t.busy {
		w.work([]item{{in: &core.Tick{}, shares: w.shares}})
		return
	}
	if t.busy = false; t.turn == 0 {
		t.turn = w.shares
	}
	next := uint64(1) << bits.TrailingZeros64(t.turn)
	t.turn &^= next
	w.work([]item{{in: &core.Tick{}, shares: next}})
	if others := w.shares &^ next; others != 0 {
		w.work([]item{{in: &core.Tick{Busy: true}, shares: others}})
	}
}
