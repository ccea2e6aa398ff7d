package engine

import "chainmail/engine/core"

// ticks keeps handovers from slowing down calls. While the member serves calls, it lets only one
// of a worker's shards start handovers in each tick. It is guarded by worker.lock.
type ticks struct {
	busy    bool   // the member has done foreground work since the last tick
	waiting uint64 // shards still due a non-Busy tick in this rotation, as a bit mask
}

// next returns the timer ticks to step a worker's shards with. While the member serves calls, only
// one shard per tick, in round-robin order, may start handovers; the ticks of the others are
// marked Busy. If all did so after a change, they would saturate the CPUs for seconds.
func (t *ticks) next(shards, wall uint64) []item {
	if t.waiting == 0 {
		t.waiting = shards
	}
	turn := t.waiting & -t.waiting // the lowest bit
	if !t.busy || turn == shards {
		return []item{{in: &core.Tick{Wall: wall}, shards: shards}}
	}
	t.busy = false
	t.waiting = t.waiting &^ turn
	return []item{{in: &core.Tick{Wall: wall}, shards: turn}, {in: &core.Tick{Busy: true, Wall: wall}, shards: shards &^ turn}}
}
