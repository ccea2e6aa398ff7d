package engine

import (
	"hash/maphash"
	"sync"
	"sync/atomic"
	"time"

	"chainmail/engine/core"
)

// prepareCounters is so large that a million Prepares in a second put about 15 on each counter.
// So the new owner of many keys is never refused because its keys share counters.
const prepareCounters = 1 << 16

// prepares counts the Prepares of other members in the current second, by sender and key. A member
// that prepares a key without pause costs every replica a write to disk each time.
type prepares struct {
	seed    maphash.Seed // secret, so that nobody can fill the counters of chosen keys
	maximum atomic.Int64 // core.Limits.Prepares
	refused atomic.Uint64

	mu     sync.Mutex
	until  core.Time // end of the current second
	counts [prepareCounters]uint32
}

func newPrepares() *prepares { return &prepares{seed: maphash.MakeSeed()} }

// take reports whether a member may prepare a key now, and counts it.
func (p *prepares) take(member string, k core.Key, now core.Time) bool {
	type pair struct {
		member string
		key    core.Key
	}
	n := &p.counts[maphash.Comparable(p.seed, pair{member, k})%prepareCounters]
	p.mu.Lock()
	defer p.mu.Unlock()
	if now >= p.until {
		clear(p.counts[:])
		p.until = now.Add(time.Second)
	}
	if int64(*n) >= p.maximum.Load() {
		p.refused.Add(1)
		return false
	}
	*n++
	return true
}
