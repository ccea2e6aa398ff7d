package core

import "sync"

// rateBurst is how many bytes the shards of a member may save up together.
const rateBurst = 1 << 20

// credit is how many bytes a shard may pull now. It is negative after a large answer. Each shard earns
// an equal part of the rate, so none can starve another.
type credit struct {
	bytes  float64
	earned Time
}

// surplus has what shards have earned and cannot save. It pays the debts of the other shards. So a
// few large keys can use the whole rate.
type surplus struct {
	mu    sync.Mutex
	bytes float64
}

// surplusSeconds is how many seconds of the rate the surplus holds. It has to last until the next tick.
const surplusSeconds = 0.1

// earn brings the credit up to date.
func (r *receiver) earn() {
	c, rate := &r.credit, float64(r.placement.Rate)
	if rate <= 0 {
		c.forgive()
		return
	}
	has := c.bytes + float64(r.now-c.earned)/1e9*rate/float64(r.shards)
	s := &r.total.surplus
	s.mu.Lock()
	defer s.mu.Unlock()
	s.bytes = min(s.bytes, rate*surplusSeconds)
	c.bytes, c.earned = min(has, float64(r.each(rateBurst))), r.now
	if has < 0 {
		c.bytes = min(has+s.bytes, 0)
	}
	s.bytes += has - c.bytes
}

func (c *credit) forgive() { c.bytes = max(c.bytes, 0) }

// mayPull reports whether the transfer rate allows another pull now.
func (r *receiver) mayPull() bool {
	r.earn()
	return r.credit.bytes >= 0
}

// charge counts an answer for the transfer rate. Single keys that callers wait for are not counted.
// The rate does not hold them back, so they could use it up and stop the session.
func (r *receiver) charge(entries []SentCopy) {
	if r.placement.Rate <= 0 {
		return
	}
	for i := range entries {
		r.credit.bytes -= float64(entries[i].Size())
	}
}
