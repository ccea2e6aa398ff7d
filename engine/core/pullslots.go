package core

import (
	"slices"
	"sync"
)

// turns divides the pulls that a member may have in progress among its shards. Shards that have to
// wait get places in the order in which they asked. So a source that does not answer cannot keep
// all places for the shards that ask it.
type turns struct {
	mu    sync.Mutex
	taken int
	queue []int // shards that wait
}

// maxPullSlotTime is how long a shard may use its places for further pulls while others wait.
const maxPullSlotTime = 100 * ms

// turn is what one shard has of the turns.
type turn struct {
	*turns
	shard           int
	places          int  // places that this shard has taken
	since           Time // when it took the last one
	queued          bool // it is in the queue
	hasPendingFetch bool // it was refused a place since its last tick
}

// take takes a place. If there is none, the shard waits for one and must ask again at each tick,
// or as soon as it is due.
func (t *turn) take(now Time, maximum int) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	i := slices.Index(t.queue, t.shard)
	if i < 0 {
		i = len(t.queue)
		t.queue = append(t.queue, t.shard)
	}
	if !t.hasPlace(i, maximum) {
		t.queued, t.hasPendingFetch = true, true
		return false
	}
	t.queue = slices.Delete(t.queue, i, i+1)
	t.taken++
	t.places, t.since, t.queued = t.places+1, now, false
	return true
}

// due reports whether the shard waits for a place, and would get one now.
func (t *turn) due(maximum int) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	i := slices.Index(t.queue, t.shard)
	return i >= 0 && t.hasPlace(i, maximum)
}

// hasPlace reports whether a place is left for the shard at a position of the queue. The caller
// holds mu.
func (t *turns) hasPlace(position, maximum int) bool { return t.taken+position < maximum }

// keep returns the places of a shard that its open pulls do not need.
func (t *turn) keep(open int) {
	if t.places == open {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.taken -= t.places - open
	t.places = open
}

// tick ends a tick of the shard. A shard that has not asked for a place no longer waits.
func (t *turn) tick(open int) {
	t.keep(open)
	if t.queued && !t.hasPendingFetch {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.queue = slices.DeleteFunc(t.queue, func(shard int) bool { return shard == t.shard })
		t.queued = false
	}
	t.hasPendingFetch = false
}
