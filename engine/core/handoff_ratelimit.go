package core

import (
	"cmp"
	"sync"

	"chainmail/engine/protocol"
)

// One rate limit applies to the copies that a member sends, and to those that it receives. The member that
// begins a transfer waits for its own limit. It learns of the other member's limit from the answers, which
// report a protocol.Debt.
//
//	transfer                    begun by       waits for the sender   waits for the receiver
//	bulk copy                   the receiver   source.answerWaiting   receiver.mayPull
//	fetch                       the receiver   Fetched.Debt           receiver.mayPull
//	offer                       the sender     cluster.mayPush        Offered.Debt
//	whole state after a delta   the sender     cluster.mayPush        Accepted.Debt
//
// What a call waits for is exempt: commits, promises, and pulls of single keys. A whole state that a round
// needs does not wait either, but it counts.

const (
	// rateBurst is the burst size of the rate limit in bytes, unless a second of the rate is less.
	rateBurst = 1 << 20
	// tickSeconds of the rate are added to the burst, to cover the time until the next tick.
	tickSeconds = 0.1
	// throttledBytesPerSecond limits the rate of pulls while the store's compactions are behind. It is
	// not zero, because the writes of callers alone may keep a store behind.
	throttledBytesPerSecond = 1 << 20
)

// rateLimiter is the token bucket of a member's transfers in one direction. All shards share it. The
// size of a message is often known only afterwards, so the bucket goes into debt.
type rateLimiter struct {
	mu            sync.Mutex
	earned, spent float64 // bytes since the start
	earnedAt      protocol.Time
}

// credit is the account of one transfer at a rateLimiter. After each message, the transfer waits until
// the debt of that moment is paid. So transfers take turns, and one alone can use the whole rate.
type credit struct {
	env     *env
	limiter *rateLimiter
	dueAt   float64 // the transfer may go on when the limiter has earned this much
	isOn    bool    // there was a limit at the last call of earn
}

// earn refills the token bucket, and reports whether the rate limit lets the transfer go on. A rate of 0
// is no limit.
func (c *credit) earn(bytesPerSecond int64) bool {
	if bytesPerSecond <= 0 {
		c.forgive()
		c.isOn = false
		return true
	}
	c.isOn = true
	rate := float64(bytesPerSecond)
	l := c.limiter
	l.mu.Lock()
	defer l.mu.Unlock()
	if elapsed := c.env.now - l.earnedAt; elapsed > 0 { // another shard may be ahead
		burst := min(rate, rateBurst) + rate*tickSeconds
		l.earned = min(l.earned+float64(elapsed)/1e9*rate, l.spent+burst)
		l.earnedAt = c.env.now
	}
	return l.earned >= c.dueAt
}

// forgive cancels the token bucket's debt, so that earlier transfers do not delay the next one.
func (c *credit) forgive() {
	if !c.isOn {
		return
	}
	l := c.limiter
	l.mu.Lock()
	defer l.mu.Unlock()
	l.earned = max(l.earned, l.spent)
}

// charge counts the size of transferred copies against the rate limit. It is not called for pulls
// of single keys, which callers wait for. Those bypass the rate limit, so they could otherwise use
// up all credit and stall the fill.
func (c *credit) charge(entries []protocol.SentCopy) protocol.Debt {
	return c.chargeBytes(sizeOfCopies(entries))
}

// chargeBytes counts bytes against the rate limit, and returns the member's debt.
func (c *credit) chargeBytes(bytes int) protocol.Debt {
	if !c.isOn {
		return 0
	}
	l := c.limiter
	l.mu.Lock()
	defer l.mu.Unlock()
	l.spent += float64(bytes)
	c.dueAt = l.spent
	return protocol.Debt(max(l.spent-l.earned, 0))
}

// peerDebt is the debt that another member has reported, and the time of that report.
type peerDebt struct {
	bytes protocol.Debt
	at    protocol.Time
}

// paidAt returns when a member has paid a debt. It uses the present rate, so that a higher limit takes
// effect at once.
func (c *cluster) paidAt(d peerDebt) protocol.Time {
	if rate := c.placement.Rate; rate > 0 {
		return d.at + protocol.Time(float64(d.bytes)/float64(rate)*1e9)
	}
	return d.at
}

// mayPush reports whether the rate limits of both members let this one send copies to another one that has
// not pulled them. If so, the caller must charge them to peer.pushed.
func (c *cluster) mayPush(to string) bool {
	p := c.peer(to)
	return p.pushed.earn(c.placement.Rate) && c.env.now >= c.paidAt(p.pushDebt)
}

// chargePush counts the bytes that another member has pushed to this one or is asked to push, and returns
// the debt to report.
func (r *receiver) chargePush(bytes int) protocol.Debt {
	if r.cluster.placement.Rate <= 0 {
		return 0 // the sender would not wait for the throttle, so its copies would starve the pulls
	}
	// The sender waits, so this member needs no account for it.
	pushes := credit{env: r.env, limiter: r.credit.limiter}
	pushes.earn(r.rateLimit())
	return pushes.chargeBytes(bytes)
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

// limitToRate returns how many of the given bytes one message or round of a shard may have under a rate limit.
func (e *env) limitToRate(bytes int, bytesPerSecond int64) int {
	if bytesPerSecond > 0 {
		return min(bytes, e.perShard(int(float64(bytesPerSecond)*maxRoundSeconds)))
	}
	return bytes
}
