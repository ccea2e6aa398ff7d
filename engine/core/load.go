package core

import "chainmail/engine/protocol"

// A cache miss of a call or of a replication request must not stall the other keys of its shard. So
// the Core emits a Load effect, and continues with that key when the Loaded input arrives. Background
// work reads the Storage directly instead, a bounded amount in each Step.

// loading tracks a pending read of a key's copy from the store, and the requests that wait for it.
type loading struct {
	requests []protocol.Message // replication requests that wait for it, in arrival order
}

// isReady reports whether the slot has its copy, and no earlier request is still waiting for it.
func (s *slot) isReady() bool { return s.loaded && s.loading == nil }

// startLoad begins to read the slot's copy from the store, unless it is cached. It reports whether
// the copy is ready for use now. If not, a Loaded input will follow.
func (c *copies) startLoad(s *slot) (ready bool) {
	if s.isReady() {
		c.cache.hits++
		return true
	}
	if s.loading != nil {
		return false
	}
	c.cache.misses++
	// A store in memory answers at once. A Load of a reserved key could be overtaken by the ingestion.
	if !c.env.cfg.Durable || c.isReserved(s) {
		c.load(s)
		return true
	}
	// New keys that arrive in token order need no read. That saves a third of the row transfer/import.
	if c.sums.isBuilt && c.sums.isKnownEmptyAt(s.token, c.sums.placement.countsOf(s.id.Type)) {
		c.fill(s, protocol.StoredCopy{}, nil)
		return true
	}
	s.loading = &loading{}
	c.env.total.loads.Add(1)
	c.env.emit(&Load{Key: s.id})
	return false
}

// await returns the slot of k for the replication request m, if its copy is in memory. Otherwise
// it starts to read the copy from the store and returns nil, and m is handled again afterwards. If
// too many messages are waiting, m is dropped, and its sender will repeat it.
func (c *copies) await(m *protocol.Message, k protocol.Key) *slot {
	if s := c.cached(k); s != nil && s.isReady() {
		c.cache.hits++
		return c.cache.retain(s)
	}
	if c.env.cfg.Durable && !c.env.total.loading.tryAcquire(m) {
		return nil
	}
	s := c.cache.use(k)
	if c.startLoad(s) {
		if c.env.cfg.Durable {
			c.env.total.loading.release(m)
		}
		return s
	}
	s.loading.requests = append(s.loading.requests, *m)
	return nil
}

// loaded caches a copy that was read from the store, and resumes the requests and the activation
// that have waited for it. If background work has loaded the copy meanwhile, the answer may be
// outdated and is ignored.
func (c *Core) loaded(in *Loaded) {
	s := c.copies.cache.slots[in.Copy.Key]
	if !s.loaded {
		c.copies.fill(s, in.Copy, in.Err)
		c.copies.cache.noteCold(s)
	}
	requests := s.loading.requests
	s.loading = nil
	c.env.total.loads.Add(-1)
	hits := c.copies.cache.hits
	for i := range requests {
		c.env.total.loading.release(&requests[i])
		c.receive(&requests[i])
	}
	c.copies.cache.hits = hits // these requests were misses
	// The key may have moved during the read, which ends the activation that waited for it.
	c.owner.renew(s.act)
	if s.act != nil {
		c.owner.pump(s.act)
	}
}
