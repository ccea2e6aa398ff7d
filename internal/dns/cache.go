package dns

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"time"
)

const (
	// fastLookupTime is how long a caller waits for a lookup although addresses are known. An old address
	// may belong to another process by now, so a short wait is worth it.
	fastLookupTime = 50 * time.Millisecond
	// lookupTimeout lets the resolver time out on several name servers, which takes 5 s for each.
	lookupTimeout = 30 * time.Second
	// maxNames bounds the names of members that have left. An age would not do, because a name is needed
	// again when its connections break, which may be days later.
	maxNames = 1024
)

// ErrPending means that the caller's context has ended before the first answer for a name. The lookup
// goes on.
var ErrPending = errors.New("the name server has not answered yet")

// LookupFunc returns the addresses of a name.
type LookupFunc func(ctx context.Context, name string) ([]string, error)

// Cache keeps the last addresses of the names that were looked up last. It runs at most one goroutine for
// each of them, which Close ends and waits for.
type Cache struct {
	lookup LookupFunc
	ctx    context.Context
	stop   context.CancelFunc
	wg     sync.WaitGroup

	mu     sync.Mutex
	latest map[string]*query // by name
}

// query is one lookup of a name.
type query struct {
	began time.Time
	last  result        // of the previous lookup
	done  chan struct{} // closed once result is set
	result
}

// result is what is known about a name after a lookup.
type result struct {
	addrs  []string // if the lookup has failed, those that were known before
	err    error
	isSlow bool // the lookup took longer than fastLookupTime
}

// NewCache returns an empty Cache.
func NewCache(lookup LookupFunc) *Cache {
	c := &Cache{lookup: lookup, latest: map[string]*query{}}
	c.ctx, c.stop = context.WithCancel(context.Background())
	return c
}

// Lookup returns the addresses of a name. If the last lookup has failed, it returns the error together
// with the addresses that are still known. If none are known, it waits for a lookup until ctx ends.
// The caller must not modify the addresses.
func (c *Cache) Lookup(ctx context.Context, name string) ([]string, error) {
	r := c.start(name).await(ctx)
	return r.addrs, r.err
}

// Close ends the running lookups. Later ones fail.
func (c *Cache) Close() {
	c.mu.Lock() // orders wg.Go before wg.Wait
	c.stop()
	c.mu.Unlock()
	c.wg.Wait()
}

// start returns the running lookup of a name, and starts one if there is none.
func (c *Cache) start(name string) *query {
	c.mu.Lock()
	defer c.mu.Unlock()
	previous := c.latest[name]
	if previous != nil && !previous.isDone() {
		return previous
	}
	q := &query{began: time.Now(), done: make(chan struct{})}
	if c.ctx.Err() != nil {
		q.err = net.ErrClosed
		close(q.done)
		return q
	}
	if previous != nil {
		q.last = previous.result
	}
	c.latest[name] = q
	if len(c.latest) > maxNames {
		byAge := func(a, b string) int { return c.latest[a].began.Compare(c.latest[b].began) }
		delete(c.latest, slices.MinFunc(slices.Collect(maps.Keys(c.latest)), byAge))
	}
	c.wg.Go(func() { c.run(name, q) })
	return q
}

func (c *Cache) run(name string, q *query) {
	defer close(q.done)
	ctx, done := context.WithTimeout(c.ctx, lookupTimeout)
	defer done()
	q.addrs, q.err = c.lookup(ctx, name)
	q.isSlow = time.Since(q.began) > fastLookupTime
	dnsErr, ok := errors.AsType[*net.DNSError](q.err)
	isGone := ok && dnsErr.IsNotFound
	if q.err != nil && !isGone {
		q.addrs = q.last.addrs
	}
}

func (q *query) isDone() bool {
	select {
	case <-q.done:
		return true
	default:
		return false
	}
}

// await returns the result of q. If q is slow and addresses are known, it returns the previous result.
func (q *query) await(ctx context.Context) result {
	var tooSlow <-chan time.Time
	if len(q.last.addrs) > 0 {
		if q.last.isSlow {
			return q.last
		}
		tooSlow = time.After(fastLookupTime - time.Since(q.began))
	}
	select {
	case <-q.done:
		return q.result
	case <-tooSlow:
		return q.last
	case <-ctx.Done():
		return result{err: fmt.Errorf("%w: %w", ErrPending, ctx.Err())}
	}
}
