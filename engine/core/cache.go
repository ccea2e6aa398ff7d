package core

import (
	"container/list"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

// slot is the cache entry of one key: its copy, and the work in progress for it.
type slot struct {
	id       protocol.Key
	token    ring.Token
	location *location // cached location, see cluster.place

	// The copy. These fields are valid only if loaded is true.
	loaded   bool
	promised protocol.Epoch // never below stamp.Epoch
	held     *heldPromise   // not nil: promised is only in memory, which pins the slot
	stamp    protocol.Stamp
	pages    protocol.Pages
	summary  protocol.Summary
	hash     protocol.Sum // its part of the range digest, as of meta; zero: not computed
	terms    []string     // see Terms
	seq      uint64       // Put.Seq of its last change since it was loaded

	// Each of these pins the slot in the cache.
	act        *activation
	offer      *offer
	want       *want // a newer state that some source has and this member does not
	one        *answered
	loading    *loading
	isExpiring bool // see deletion

	weight int           // bytes that it counts against Limits.CacheBytes
	lru    *list.Element // its place in cache.lru, or nil if it is transient
	isUsed bool          // it was used again since it got that place
}

func (s *slot) hasCopy() bool { return s.summary.Exists }

// meta returns the promise and the stamp of the copy, without a held promise.
func (s *slot) meta() protocol.CopyMeta {
	if s.held != nil {
		return protocol.CopyMeta{Promised: s.held.stored, Stamp: s.stamp}
	}
	return protocol.CopyMeta{Promised: s.promised, Stamp: s.stamp}
}

// ReadPages returns the pages of the cached copy, in name order. It implements PageReader.
func (s *slot) ReadPages() ([]protocol.Page, error) { return s.pages.All(), nil }

// cache holds the slots of a shard. A slot is pinned while work is in progress for its key, and
// until the store has its last change. Any other slot can be evicted without losing information.
//
// Slots that calls have used are retained, and evicted by the CLOCK algorithm (Corbató, 1968). Slots
// that only background work has used are transient, so that a transfer does not evict the hot keys.
// Slots are evicted only at the end of a Step, so a *slot stays valid during one.
type cache struct {
	env *env

	slots     map[protocol.Key]*slot
	lru       list.List // of *slot; the front is the next candidate for eviction
	transient []*slot
	bytes     int    // total weight of slots
	coldBytes int    // moving average of the size of evicted and loaded copies
	written   uint64 // Storage.Written when this Step began

	hits, misses uint64 // lookups for activations and replication requests, see copies.startLoad
}

// Estimates of the memory that is used in addition to names and data, in bytes.
const (
	slotOverhead       = 384
	cachedPageOverhead = 96
	activationOverhead = 1024
)

// entry returns the slot of k, and creates it if needed. Its copy may not be loaded.
func (c *cache) entry(k protocol.Key) *slot {
	s := c.slots[k]
	if s == nil {
		s = &slot{id: k, token: k.Token()}
		c.slots[k] = s
		c.transient = append(c.transient, s)
		c.reweigh(s)
	}
	return s
}

// use returns the slot of k, creating it if needed, and marks it as recently used so that it stays
// in the cache. Its copy may not be loaded.
func (c *cache) use(k protocol.Key) *slot { return c.retain(c.entry(k)) }

// retain marks a slot as recently used. Only an eviction reorders the list, because that touches the
// memory of three other keys. With the cached hash and the map of store.Memory, this gains 20% in the row
// write/256.
func (c *cache) retain(s *slot) *slot {
	s.isUsed = s.lru != nil
	if s.lru == nil {
		s.lru = c.lru.PushBack(s)
	}
	return s
}

// discardHashes makes all slots compute their hashes again, because the key of the hash has changed.
func (c *cache) discardHashes() {
	for _, s := range c.slots { // the order does not matter
		s.hash = protocol.Sum{}
	}
}

// reweigh updates the estimate of a slot's memory use after its pages or its activation have
// changed. With an activation the pages count twice, because the runner holds the decoded state.
func (c *cache) reweigh(s *slot) {
	pages := s.summary.Bytes + s.summary.Pages*cachedPageOverhead
	weight := slotOverhead + len(s.id.Name) + pages
	if s.act != nil {
		weight += activationOverhead + pages
	}
	c.setWeight(s, weight)
}

func (c *cache) setWeight(s *slot, weight int) {
	if d := weight - s.weight; d != 0 {
		s.weight = weight
		c.bytes += d
		c.env.total.KeyCache.Charge(d)
	}
}

// isDirty reports whether the store may lack the slot's last change.
func (c *cache) isDirty(s *slot) bool { return s.seq > c.written }

func (c *cache) isPinned(s *slot) bool {
	hasWork := s.act != nil || s.offer != nil || s.want != nil || s.loading != nil || s.isExpiring
	awaitsRetry := s.one != nil && c.env.now < s.one.until
	// If a dirty slot were evicted, the next read would find an older promise or state in the
	// store.
	return c.isDirty(s) || s.held != nil || hasWork || awaitsRetry
}

// evict removes a slot unless it is pinned. It reports whether it did.
func (c *cache) evict(s *slot) bool {
	if c.isPinned(s) {
		return false
	}
	c.noteCold(s)
	delete(c.slots, s.id)
	c.setWeight(s, 0)
	return true
}

func (c *cache) noteCold(s *slot) {
	if s.summary.HasState {
		c.coldBytes += (s.summary.Bytes - c.coldBytes) / 4
	}
}

// mayLoad reports whether there is memory for another Load. Their sizes are not known in advance,
// and hundreds of large copies would arrive before any could be evicted.
func (c *cache) mayLoad() bool {
	return int(c.env.total.loads.Load())*c.coldBytes < c.env.cfg.Limits.LargeBytes
}

// evictTransient removes the slots that only background work has used, unless they are pinned by
// work in progress or by an unwritten change.
func (c *cache) evictTransient() {
	c.transient = slices.DeleteFunc(c.transient, func(s *slot) bool { return s.lru != nil || c.evict(s) })
}

// overBudget reports whether the cache uses too much memory, so that this shard should evict
// slots. All shards share one budget, because a single key may be larger than a shard's part. A
// shard that uses less than half of its part never evicts.
func (c *cache) overBudget() bool {
	if n := c.env.cfg.Sizes.CacheEntries; n > 0 {
		return c.lru.Len() > n
	}
	limit := c.env.cfg.Limits.CacheBytes
	return c.bytes > c.env.perShard(limit/2) && c.env.total.KeyCache.Used() > limit
}

// evictionsPerStep is the maximum number of cache slots that one call of Step tries to evict. A
// tick may evict more.
const evictionsPerStep = 16

// shrinkCache evicts slots that were not used recently, while the cache is over its memory budget. The
// argument limits how many it tries. It ends idle activations in order to evict their slots. A
// pinned slot moves to the back of the list.
func (c *Core) shrinkCache(maximum int) {
	cache := &c.copies.cache
	for n := min(maximum, cache.lru.Len()); n > 0 && cache.overBudget(); n-- {
		s := cache.lru.Front().Value.(*slot)
		for skipped := 0; s.isUsed && skipped < evictionsPerStep; skipped++ {
			s.isUsed = false // it gets a second chance
			cache.lru.MoveToBack(s.lru)
			s = cache.lru.Front().Value.(*slot)
		}
		c.owner.evict(s)
		if cache.evict(s) {
			cache.lru.Remove(s.lru)
		} else {
			cache.lru.MoveToBack(s.lru)
		}
	}
}
