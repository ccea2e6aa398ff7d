package core

import (
	"cmp"
	"sync"
)

// rateBurst is the burst size of the transfer rate limit, in bytes, for all shards together.
const rateBurst = 1 << 20

// throttledBytesPerSecond is the transfer rate limit during a Throttle. It is not zero, because the writes
// of callers alone may keep a store behind.
const throttledBytesPerSecond = 1 << 20

// credit is a shard's token bucket for the transfer rate limit: how many bytes it may pull now. It
// goes negative after a large response. Each shard's bucket fills at an equal fraction of the
// rate, so no shard can starve another.
type credit struct {
	bytes  float64
	earned Time
}

// surplus collects the credit that overflows from full buckets. Shards with negative credit draw
// on it, so that a few large keys can still use the member's whole rate.
type surplus struct {
	mu    sync.Mutex
	bytes float64
}

// surplusSeconds caps the surplus, in seconds' worth of the rate. It must be enough to cover the
// time until the next tick.
const surplusSeconds = 0.1

// rateLimit returns the transfer rate limit in bytes per second, or 0 if there is none.
func (r *receiver) rateLimit() int64 {
	rate := max(r.cluster.placement.Rate, 0)
	if r.throttled {
		return min(cmp.Or(rate, throttledBytesPerSecond), throttledBytesPerSecond)
	}
	return rate
}

// earn adds the credit that has accrued since the last call. Overflow goes to the surplus, and
// negative credit is paid off from the surplus.
func (r *receiver) earn() {
	c, rate := &r.credit, float64(r.rateLimit())
	if rate <= 0 {
		c.forgive()
		return
	}
	has := c.bytes + float64(r.env.now-c.earned)/1e9*rate/float64(r.env.shards)
	s := &r.env.total.surplus
	s.mu.Lock()
	defer s.mu.Unlock()
	s.bytes = min(s.bytes, rate*surplusSeconds)
	c.bytes, c.earned = min(has, float64(r.env.each(rateBurst))), r.env.now
	if has < 0 {
		c.bytes = min(has+s.bytes, 0)
	}
	s.bytes += has - c.bytes
}

// forgive resets negative credit to zero.
func (c *credit) forgive() { c.bytes = max(c.bytes, 0) }

// mayPull reports whether the transfer rate allows another pull now.
func (r *receiver) mayPull() bool {
	r.earn()
	return r.credit.bytes >= 0
}

// charge deducts the size of entries from the credit. It is not called for pulls of single keys,
// which callers wait for. Those bypass the rate limit, so they could otherwise use up all credit
// and stall the session.
func (r *receiver) charge(entries []SentCopy) {
	if r.rateLimit() == 0 {
		return
	}
	for i := range entries {
		r.credit.bytes -= float64(entries[i].Size())
	}
}
