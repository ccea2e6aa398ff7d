package engine

import "chainmail/engine/core"

// ticks is what a worker knows for its next tick. It is guarded by worker.turn.
type ticks struct {
	busy    bool   // the worker has worked for callers since the last tick
	waiting uint64 // a bit for each share that has not had its turn
}

// next returns those of some shares that may hand over copies in the next tick. While there are
// callers, the shares take turns. After a change, all of them together would keep the processors
// busy for seconds.
func (t *ticks) next(shares uint64) uint64 {
	if !t.busy {
		return shares
	}
	if t.busy = false; t.waiting == 0 {
		t.waiting = shares
	}
	lowest := t.waiting & -t.waiting
	t.waiting &^= lowest
	return lowest
}

// tick gives each share of the worker a Tick. The caller holds turn.
func (w *worker) tick() {
	free := w.ticks.next(w.shares)
	w.work([]item{{in: &core.Tick{}, shares: free}})
	if others := w.shares &^ free; others != 0 {
		w.work([]item{{in: &core.Tick{Busy: true}, shares: others}})
	}
}
