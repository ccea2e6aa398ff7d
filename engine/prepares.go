package engine

import (
	"hash/maphash"
	"sync"
	"sync/atomic"
	"time"

	"chainmail/engine/protocol"
)

// maxPreparesPerSecond limits the Prepares of one peer for one key. An owner prepares a key once
// per activation. If a handler stops its activation after each message, a caller in a tight loop
// causes 850 Prepares per second. The limit leaves headroom for faster machines.
const maxPreparesPerSecond = 5000

// prepareCounters is the size of the hash table that counts Prepares per sender and key, for their
// rate limit. A million Prepares per second put only about 15 on each counter, so hash collisions
// do not throttle a member that takes over many keys.
const prepareCounters = 1 << 16

// prepares rate-limits the Prepares of other members, per sender and key, in windows of one
// second. Each Prepare costs every replica a disk write, so a member must not prepare a key in a
// tight loop.
type prepares struct {
	seed    maphash.Seed // secret, so that nobody can craft collisions with chosen keys
	refused atomic.Uint64

	mu     sync.Mutex
	until  protocol.Time // end of the current second
	counts [prepareCounters]uint32
}

func newPrepares() *prepares { return &prepares{seed: maphash.MakeSeed()} }

// take counts a member's Prepare for a key against the rate limit, and reports whether it is
// allowed.
func (p *prepares) take(member string, k protocol.Key, now protocol.Time) bool {
	type pair struct {
		member string
		key    protocol.Key
	}
	n := &p.counts[maphash.Comparable(p.seed, pair{member, k})%prepareCounters]
	p.mu.Lock()
	defer p.mu.Unlock()
	if now >= p.until {
		clear(p.counts[:])
		p.until = now.Add(time.Second)
	}
	if *n >= maxPreparesPerSecond {
		p.refused.Add(1)
		return false
	}
	*n++
	return true
}
