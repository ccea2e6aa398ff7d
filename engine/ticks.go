package engine

import "chainmail/engine/core"

// ticks is what a worker knows for its next tick. It is guarded by worker.turn.
type ticks struct {
	busy    bool   // the member has worked for callers since the last tick
	waiting uint64 // a bit for each share that has not had its turn
}

// next returns the Ticks for the shares of a worker. While there are callers, these shares take
// turns to hand over copies. After a change, all of them together would keep the processors busy
// for seconds.
func (t *ticks) next(shares uint64) []item {
	if t.waiting == 0 {
		t.waiting = shares
	}
	turn := t.waiting & -t.waiting // the lowest bit
	if !t.busy || turn == shares {
		return []item{{in: &core.Tick{}, shares: shares}}
	}
	t.busy, t.waiting = false, t.waiting&^turn
	return []item{{in: &core.Tick{}, shares: turn}, {in: &core.Tick{Busy: true}, shares: shares &^ turn}}
}
