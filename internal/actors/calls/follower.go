package calls

import (
	"context"

	"chainmail/engine/protocol"
	"chainmail/rpc"
)

// All followers of a key in one process share one cache. Those with equal metadata, which the owner's
// interceptors cannot tell apart, also share one long poll. No goroutine makes it. Each follower makes its
// own call, which passes the outgoing interceptors and Admit. Below these, one of the calls goes to the
// owner, and the others wait for its answer. So a follower that does not read has no call, and nobody
// waits for it. A newcomer first reads by itself, without waiting, so that it sees its own writes.

// A Cache is what a process keeps of a key for its followers: the latest state, or the recent entries of
// a log. It is immutable.
type Cache interface {
	// Merge returns the cache with what is still valid in an older one of the same epoch.
	Merge(older Cache) Cache
	// Trim returns a cache of at most maxBytes that has the same end, so that a poll can continue from it.
	Trim(maxBytes int) Cache
	// Size returns the bytes of memory that it holds.
	Size() int
}

// Lookup says where a Cursor is in a Cache.
type Lookup uint8

const (
	Outside Lookup = iota // the cache does not have what comes next
	Behind                // the cache has something that the follower has not seen
	AtEnd                 // the follower has seen all of it
)

// A Cursor is the position of one follower. It moves only between calls of Follower.Next.
type Cursor interface {
	// Find looks for the position in c.
	Find(c Cache) Lookup
	// Unseen encodes what follows the position, which is Behind in c.
	Unseen(c Cache) []byte
	// Fetch reads what follows base, or the position if base is nil. With waits, that is a long poll.
	// The result is not nil, also if there is nothing new.
	Fetch(base Cache, waits bool, send func(Call) (protocol.Result, error)) (Cache, error)
}

// Follower reads one key again and again, and shares its polls with the other followers in its
// process. Its calls must have the same Sender, key and method. It is not safe for concurrent use, and must be closed.
type Follower struct {
	Cursor Cursor
	Part   string // tells the things apart that one method reads from one key, such as its logs

	poll *sharedPoll // nil before the first call
	// isSynced reports that the cache of poll is at least as new as this follower's start, and as each of
	// its answers. Until then it must not use the cache, or it could go back.
	isSynced bool
}

// Next returns what follows the cursor, and is like Poll otherwise. c needs no body. The answer is empty if
// nothing has changed for a few seconds. It must not be modified.
func (f *Follower) Next(ctx context.Context, s Sender, c Call) ([]byte, error) {
	c.follower = f
	return Poll(ctx, s, c)
}

// follow answers the call of a follower, from the cache, from the poll of another follower, or by a read.
func (x *Caller) follow(ctx context.Context, e *exchange) error {
	if err := x.Admit(ctx, &e.Call, e.handler != nil); err != nil {
		return err
	}
	f := e.follower
	if f.poll == nil {
		f.poll = x.Polls.join(pollID{key: e.Key, method: e.Method, part: f.Part})
	}
	for {
		action, r := f.poll.plan(f, e.Metadata)
		switch action {
		case fetch:
			if err := x.fetch(ctx, e, r); err != nil {
				return err
			}
		case await:
			select {
			case <-r.done:
			case <-ctx.Done():
				return x.notSent(rpc.ErrUnavailable, &e.Call, "polling the key got no answer: %v", ctx.Err())
			}
			// The error may be that of one follower or of all, so each finds out for itself.
			f.isSynced = f.isSynced && !r.isRefused
		}
		c := r.merged
		if action == fetch && find(f.Cursor, c) == Outside {
			c = r.fetched
		}
		mayUse := action == fetch || f.isSynced
		switch at := find(f.Cursor, c); {
		case mayUse && at == Behind:
			e.result = protocol.Result{Body: f.Cursor.Unseen(c)}
			return nil
		case mayUse && at == AtEnd && r.waits:
			return nil
		}
	}
}

func find(cursor Cursor, c Cache) Lookup {
	if c == nil {
		return Outside
	}
	return cursor.Find(c)
}

// fetch makes the read r on behalf of the call e, and adds its answer to the cache.
func (x *Caller) fetch(ctx context.Context, e *exchange, r *read) (err error) {
	f := e.follower
	r.fetched, err = f.Cursor.Fetch(r.base, r.waits, func(c Call) (protocol.Result, error) {
		own := exchange{Call: e.Call, handler: e.handler}
		own.Key = c.Key
		own.Method = c.Method
		own.Body = c.Body
		err := x.retry(ctx, &own)
		if c.Key == e.Key { // and not a segment, to which the key has redirected the read
			r.stamp = own.result.Stamp
		}
		return own.result, err
	})
	if err != nil {
		r.fetched = nil
		r.isRefused = !mayRepeat(err)
	}
	f.poll.finish(r)
	if err == nil {
		f.isSynced = r.merged != nil
	}
	return err
}
