package engine

import "chainmail/engine/core"

// ticks is what a worker knows for its next tick. It is guarded by worker.lock.
type ticks struct {
	busy    bool   // the member has worked for callers since the last tick
	waiting uint64 // a bit for each shard that has not had its turn
}

// next returns the Ticks for the shards of a worker. While there are callers, these shards take
// turns to hand over copies. After a change, all of them together would keep the processors busy
// for seconds.
func (t *ticks) next(shards uint64) []item {
	if t.waiting == 0 {
		t.waiting = shards
	}
	turn := t.waiting & -t.waiting // the lowest bit
	if !t.busy || turn == shards {
		return []item{{in: &core.Tick{}, shards: shards}}
	}
	t.busy, t.waiting = false, t.waiting&^turn
	return []item{{in: &core.Tick{}, shards: turn}, {in: &core.Tick{Busy: true}, shards: shards &^ turn}}
}
