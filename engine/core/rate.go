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

// credit is a shard's token bucket for the transfer rate limit in one direction: how many bytes it may
// transfer now. It goes negative after a large response. Each shard's bucket fills at an equal fraction of
// the rate, so no shard can starve another.
type credit struct {
	env     *env
	surplus *surplus
	bytes   float64
	earned  Time
	isOn    bool // there was a limit at the last call of earn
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

// earn adds the credit that has accrued since the last call, and reports whether a transfer may begin.
// Overflow goes to the surplus, and negative credit is paid off from the surplus. A rate of 0 is no limit.
func (c *credit) earn(bytesPerSecond int64) bool {
	if c.isOn = bytesPerSecond > 0; !c.isOn {
		c.forgive()
		return true
	}
	rate, s := float64(bytesPerSecond), c.surplus
	has := c.bytes + float64(c.env.now-c.earned)/1e9*rate/float64(c.env.shards)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.bytes = min(s.bytes, rate*surplusSeconds)
	c.bytes, c.earned = min(has, float64(c.env.each(rateBurst))), c.env.now
	if has < 0 {
		c.bytes = min(has+s.bytes, 0)
	}
	s.bytes += has - c.bytes
	return c.bytes >= 0
}

// forgive resets negative credit to zero.
func (c *credit) forgive() { c.bytes = max(c.bytes, 0) }

// charge deducts the size of entries from the credit. It is not called for pulls of single keys,
// which callers wait for. Those bypass the rate limit, so they could otherwise use up all credit
// and stall the session.
func (c *credit) charge(entries []SentCopy) {
	for i := 0; c.isOn && i < len(entries); i++ {
		c.bytes -= float64(entries[i].Size())
	}
}

// rateLimit returns the limit for pulls in bytes per second, or 0 if there is none.
func (r *receiver) rateLimit() int64 {
	rate := max(r.cluster.placement.Rate, 0)
	if r.throttled {
		return min(cmp.Or(rate, throttledBytesPerSecond), throttledBytesPerSecond)
	}
	return rate
}

// mayPull reports whether the transfer rate allows another pull now.
func (r *receiver) mayPull() bool { return r.credit.earn(r.rateLimit()) }
