package calls

import (
	"sync"

	"chainmail/engine/protocol"
	"chainmail/internal/budget"
)

// Polls has the shared polls of one process; see Follower. It is safe for concurrent use.
type Polls struct {
	Account *budget.Account // counts the caches; nil: no limit

	mu   sync.Mutex
	byID map[pollID]*sharedPoll
}

// pollID is equal for the followers that share a poll.
type pollID struct {
	key                    protocol.Key
	method, part, metadata string
}

// smallCacheBytes is what a cache keeps if the account is full. It is not counted, because the goroutine of
// each follower takes more.
const smallCacheBytes = 4 << 10

// sharedPoll is the poll of one key, with its cache. It exists while it has followers.
type sharedPoll struct {
	polls     *Polls
	id        pollID
	followers int // guarded by polls.mu

	mu       sync.Mutex
	cache    Cache          // nil until the first answer; it goes back only with the key
	stamp    protocol.Stamp // of the key, in the newest answer that cache has
	reserved int            // bytes of the account
	running  *read          // the read for which followers may wait, or nil
}

// read is one read of a key. Its follower sets the results, and others see them after done is closed.
type read struct {
	base  Cache
	since protocol.Stamp // sharedPoll.stamp when it began
	waits bool           // it is a long poll
	done  chan struct{}  // nil if it is not shared

	fetched   Cache // nil after an error
	stamp     protocol.Stamp
	merged    Cache // the poll's cache with fetched, untrimmed; nil after an error, or if their order is unknown
	isRefused bool  // it has failed, and a retry would not help
}

// join makes f a follower of the poll id, unless it is one already.
func (all *Polls) join(f *Follower, id pollID) {
	old := f.poll
	if old != nil && old.polls == all && old.id == id {
		return
	}
	// An interceptor may give each call other metadata. The follower takes its cache along, so that it
	// still gets only what has changed.
	var cache Cache
	var stamp protocol.Stamp
	if old != nil && f.isSynced {
		old.mu.Lock()
		cache = old.cache
		stamp = old.stamp
		old.mu.Unlock()
	}
	f.Close()

	all.mu.Lock()
	defer all.mu.Unlock()
	p := all.byID[id]
	f.isSynced = p == nil && cache != nil
	if p == nil {
		p = &sharedPoll{polls: all, id: id, stamp: stamp}
		p.keep(cache)
		if all.byID == nil {
			all.byID = map[pollID]*sharedPoll{}
		}
		all.byID[id] = p
	}
	p.followers++
	f.poll = p
}

func (p *sharedPoll) leave() {
	p.polls.mu.Lock()
	defer p.polls.mu.Unlock()
	p.followers--
	if p.followers == 0 {
		delete(p.polls.byID, p.id)
		p.keep(nil)
	}
}

// keep replaces the cache, and trims it if the account is full. The caller holds mu, or is alone.
func (p *sharedPoll) keep(c Cache) {
	p.cache = c
	account := p.polls.Account
	if account == nil {
		return
	}
	account.Release(p.reserved)
	p.reserved = 0
	switch {
	case c == nil || c.Size() <= smallCacheBytes:
	case account.Reserve(c.Size(), 0):
		p.reserved = c.Size()
	default:
		p.cache = c.Trim(smallCacheBytes)
	}
}

// action is what a follower does to get its next answer.
type action uint8

const (
	take  action = iota // look in read.merged, which is the cache
	await               // wait for the read of another follower
	fetch               // make the read
)

// plan returns what f must do next, and the read that this concerns.
func (p *sharedPoll) plan(f *Follower) (action, *read) {
	p.mu.Lock()
	defer p.mu.Unlock()
	at := find(f.Cursor, p.cache)
	r := &read{since: p.stamp}
	if at != Outside {
		r.base = p.cache
	}
	switch {
	case p.cache != nil && (at == Outside || !f.isSynced):
		// Nobody waits for this read, so a follower that catches up delays no other.
		return fetch, r
	case p.running == nil:
		// Without a poll, the cache may be of any age. So a follower that is behind renews it first.
		r.waits = at == AtEnd
		r.done = make(chan struct{})
		p.running = r
		return fetch, r
	case at == Behind && p.running.waits:
		r.merged = p.cache
		return take, r
	}
	// This includes newcomers while there is no cache. Each of them would read the whole state.
	return await, p.running
}

// finish adds the answer of r to the cache, and wakes the followers that wait for it.
func (p *sharedPoll) finish(r *read) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if r.fetched != nil {
		p.merge(r)
	}
	if r == p.running {
		p.running = nil
		close(r.done)
	}
}

// merge sets r.merged, and makes it the cache. Reads overlap, so their answers may come in any order.
// Stamps show that order only within an epoch, because a key loses its stamp with its tombstone, and
// goes back after a declared loss.
func (p *sharedPoll) merge(r *read) {
	isSameEpoch := p.cache != nil && r.stamp.Epoch == p.stamp.Epoch
	switch {
	case isSameEpoch && r.stamp.Seq >= p.stamp.Seq:
		r.merged = r.fetched.Merge(p.cache)
		p.stamp = r.stamp
	case r.since == p.stamp: // r began after the cache was read, so it is newer whatever its stamp
		r.merged = r.fetched
		p.stamp = r.stamp
	case isSameEpoch:
		r.merged = p.cache.Merge(r.fetched)
	default:
		return
	}
	p.keep(r.merged)
}
