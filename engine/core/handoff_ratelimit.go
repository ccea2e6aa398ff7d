package core

import (
	"cmp"
	"sync"

	"chainmail/engine/protocol"
)

// rateBurst is the burst size of the transfer rate limit, in bytes, for all shards together.
const rateBurst = 1 << 20

// throttledBytesPerSecond limits the rate of pulls while the store's compactions are behind. It is
// not zero, because the writes of callers alone may keep a store behind.
const throttledBytesPerSecond = 1 << 20

// credit is a shard's token bucket for the transfer rate limit in one direction: how many bytes it
// may transfer now. It goes negative after a large response. Each shard's bucket fills at an equal
// fraction of the rate, so no shard can starve another.
type credit struct {
	env     *env
	surplus *surplus
	bytes   float64
	earned  protocol.Time
	isOn    bool // there was a limit at the last call of earn
}

// surplus pools the transfer rate that a member's shards leave unused. Shards that have overdrawn
// their token buckets draw on it, so that a few large keys can still use the member's whole rate.
type surplus struct {
	mu    sync.Mutex
	bytes float64
}

// surplusSeconds caps how much unused transfer rate the shards may pool, in seconds' worth of the
// rate. It must be enough to cover the time until the next tick.
const surplusSeconds = 0.1

// earn refills the token bucket for the time since the last call, and reports whether the rate
// limit lets a transfer begin. Overflow goes to the pool that the shards share, and debt is paid
// off from that pool. A rate of 0 is no limit.
func (c *credit) earn(bytesPerSecond int64) bool {
	c.isOn = bytesPerSecond > 0
	if !c.isOn {
		c.forgive()
		return true
	}
	rate := float64(bytesPerSecond)
	seconds := float64(c.env.now-c.earned) / 1e9
	c.earned = c.env.now
	balance := c.bytes + seconds*rate/float64(c.env.shards)

	pool := c.surplus
	pool.mu.Lock()
	defer pool.mu.Unlock()
	pool.bytes = min(pool.bytes, rate*surplusSeconds)
	if balance < 0 {
		c.bytes = min(balance+pool.bytes, 0) // take no more from the pool than the debt
	} else {
		c.bytes = min(balance, float64(c.env.perShard(rateBurst)))
	}
	pool.bytes += balance - c.bytes
	return c.bytes >= 0
}

// forgive cancels the token bucket's debt, so that earlier transfers do not delay the next one.
func (c *credit) forgive() { c.bytes = max(c.bytes, 0) }

// charge counts the size of transferred copies against the rate limit. It is not called for pulls
// of single keys, which callers wait for. Those bypass the rate limit, so they could otherwise use
// up all credit and stall the fill.
func (c *credit) charge(entries []protocol.SentCopy) {
	if c.isOn {
		c.bytes -= float64(sizeOfCopies(entries))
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
