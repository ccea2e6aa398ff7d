package core

import (
	"slices"
	"sync"

	"chainmail/engine/protocol"
)

// permitPool is a FIFO semaphore that limits the concurrent pulls of a member across all its
// shards. Each pull needs one permit. Waiting shards get permits in the order in which they asked,
// so the shards that pull from an unresponsive source cannot keep all permits.
type permitPool struct {
	mu    sync.Mutex
	taken int
	queue []int // shards that wait for a permit, oldest first
}

// maxPermitTime is how long a shard may reuse its permits for concurrent pulls. After that it must
// release the idle ones and queue again, so that other shards get their turn.
const maxPermitTime = 100 * ms

// shardPermits is one shard's handle on the semaphore that limits the concurrent pulls of a
// member.
type shardPermits struct {
	*permitPool
	shard  int
	held   int           // permits that this shard holds
	since  protocol.Time // when it last acquired a permit
	queued bool          // it is in permitPool.queue
	denied bool          // it was denied a permit since its last tick
}

// take tries to acquire a permit for one pull, of which the member has the given maximum, and
// reports whether it succeeded. If not, the shard is queued. It must call take again on each tick
// to stay in the queue, and should do so as soon as due reports true.
func (t *shardPermits) take(now protocol.Time, maximum int) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	i := slices.Index(t.queue, t.shard)
	if i < 0 {
		i = len(t.queue)
		t.queue = append(t.queue, t.shard)
	}
	if !t.isAvailable(i, maximum) {
		t.queued = true
		t.denied = true
		return false
	}
	t.queue = slices.Delete(t.queue, i, i+1)
	t.taken++
	t.held++
	t.since = now
	t.queued = false
	return true
}

// due reports whether the shard is waiting for a pull permit and could get one now.
func (t *shardPermits) due(maximum int) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	i := slices.Index(t.queue, t.shard)
	return i >= 0 && t.isAvailable(i, maximum)
}

// isAvailable reports whether a permit is available for the shard at the given queue position,
// after those ahead of it have been served. The caller must hold mu.
func (t *permitPool) isAvailable(position, maximum int) bool { return t.taken+position < maximum }

// releaseIdle releases the shard's idle pull permits. The argument is the number of pulls in
// flight, each of which keeps its permit.
func (t *shardPermits) releaseIdle(open int) {
	if t.held == open {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.taken -= t.held - open
	t.held = open
}

// tick gives up what the shard no longer needs, at the end of each tick: its idle pull permits,
// and its place in the queue unless it was denied a permit since the last tick.
func (t *shardPermits) tick(open int) {
	t.releaseIdle(open)
	if t.queued && !t.denied {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.queue = slices.DeleteFunc(t.queue, func(shard int) bool { return shard == t.shard })
		t.queued = false
	}
	t.denied = false
}
