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

// pollID is equal for the followers that share a cache.
type pollID struct {
	key          protocol.Key
	method, part string
}

// smallCacheBytes is what a cache keeps if the account is full. It is not counted, because the goroutine of
// each follower takes more.
const smallCacheBytes = 4 << 10

// sharedPoll is the cache of one key, with the reads that renew it. It exists while it has followers.
type sharedPoll struct {
	polls     *Polls
	id        pollID
	followers int // guarded by polls.mu

	mu       sync.Mutex
	cache    Cache            // nil until the first answer; it goes back only with the key
	stamp    protocol.Stamp   // of the key, in the newest answer that cache has
	reserved int              // bytes of the account
	running  map[string]*read // by metadata: the read for which followers may wait
}

// read is one read of a key. Its follower sets the results, and others see them after done is closed.
type read struct {
	base     Cache
	since    protocol.Stamp // sharedPoll.stamp when it began
	waits    bool           // it is a long poll
	done     chan struct{}  // nil if it is not shared
	metadata string         // its key in sharedPoll.running

	fetched   Cache // nil after an error
	stamp     protocol.Stamp
	merged    Cache // the poll's cache with fetched, untrimmed; nil after an error, or if their order is unknown
	isRefused bool  // it has failed, and a retry would not help
}

// join adds a follower to the poll id.
func (all *Polls) join(id pollID) *sharedPoll {
	all.mu.Lock()
	defer all.mu.Unlock()
	p := all.byID[id]
	if p == nil {
		p = &sharedPoll{polls: all, id: id, running: map[string]*read{}}
		if all.byID == nil {
			all.byID = map[pollID]*sharedPoll{}
		}
		all.byID[id] = p
	}
	p.followers++
	return p
}

// Close releases the follower's part in the shared poll.
func (f *Follower) Close() {
	p := f.poll
	if p == nil {
		return
	}
	f.poll = nil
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

// plan returns what f must do next for a call with the given metadata, and the read that this concerns.
func (p *sharedPoll) plan(f *Follower, metadata string) (action, *read) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.cache == nil {
		// Each newcomer would read the whole state. So all wait for the first, and then read only what they lack.
		metadata = ""
	}
	running := p.running[metadata]
	at := find(f.Cursor, p.cache)
	r := &read{since: p.stamp, metadata: metadata}
	if at != Outside {
		r.base = p.cache
	}
	switch {
	case p.cache != nil && (at == Outside || !f.isSynced):
		// Nobody waits for this read, so a follower that catches up delays no other.
		return fetch, r
	case running == nil:
		// Without a poll, the cache may be of any age. So a follower that is behind renews it first.
		r.waits = at == AtEnd
		r.done = make(chan struct{})
		p.running[metadata] = r
		return fetch, r
	case at == Behind && running.waits:
		r.merged = p.cache
		return take, r
	}
	return await, running
}

// finish adds the answer of r to the cache, and wakes the followers that wait for it.
func (p *sharedPoll) finish(r *read) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if r.fetched != nil {
		p.merge(r)
	}
	if r.done != nil {
		delete(p.running, r.metadata)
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
