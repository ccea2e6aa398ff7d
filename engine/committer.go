package engine

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"chainmail/engine/core"
)

// committer carries out effects in order. It makes everything that has gathered at all workers
// durable with one write to the store.
type committer struct {
	e     *Engine
	sends outbox // only for the committer's goroutine: messages that had to wait for the disk

	writes atomic.Uint64
	took   atomic.Int64 // nanoseconds that the writes took

	mu   sync.Mutex
	room *sync.Cond
	wait []core.Effect
	held int           // bytes of the pages in wait
	wake chan struct{} // capacity 1
}

func (c *committer) init(e *Engine) {
	c.e, c.sends.e = e, e
	c.room = sync.NewCond(&c.mu)
	c.wake = make(chan struct{}, 1)
}

// durable has the effects of a worker's turn that must wait for the store.
type durable struct {
	effects []core.Effect
	size    int // bytes of their pages
}

func (d *durable) add(x core.Effect) {
	d.effects = append(d.effects, x)
	if p, ok := x.(*core.Persist); ok {
		for i := range p.Puts {
			for _, page := range p.Puts[i].Pages {
				d.size += len(page.Data)
			}
		}
	}
}

// behind reports whether more is queued than maxEffects or maxBytes.
func (c *committer) behind() bool {
	if c.e.cfg.Store == nil {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.full()
}

// full is behind for a caller that holds mu.
func (c *committer) full() bool { return len(c.wait) > maxEffects || c.held > maxBytes }

// take queues a worker's effects. With wait, it first waits while the committer is behind.
func (c *committer) take(d *durable, wait bool) {
	if len(d.effects) == 0 {
		return
	}
	c.mu.Lock()
	for wait && c.full() && c.e.ctx.Err() == nil {
		c.room.Wait()
	}
	c.wait = append(c.wait, d.effects...)
	c.held += d.size
	c.mu.Unlock()
	clear(d.effects)
	d.effects, d.size = d.effects[:0], 0
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

func (c *committer) run() {
	defer c.end()
	var spare []core.Effect
	for {
		select {
		case <-c.wake:
		case <-c.e.ctx.Done():
			return
		}
		c.mu.Lock()
		batch := c.wait
		c.wait, c.held = spare[:0], 0
		c.room.Broadcast()
		c.mu.Unlock()
		if err := c.commit(batch); err != nil {
			if c.e.ctx.Err() == nil { // an error after Close is no failure
				c.e.Fail(fmt.Errorf("%w: %w", ErrStore, err))
			}
			return
		}
		clear(batch)
		spare = batch
	}
}

// end wakes a loop that waits for room. It holds the lock, because otherwise the loop could miss
// the signal between checking ctx and waiting.
func (c *committer) end() {
	c.mu.Lock()
	c.room.Broadcast()
	c.mu.Unlock()
}

// commit makes a batch durable and then carries out its other effects.
func (c *committer) commit(batch []core.Effect) error {
	puts := make([]core.Put, 0, len(batch))
	var placement *core.Placement
	for _, x := range batch {
		if p, ok := x.(*core.Persist); ok {
			puts = append(puts, p.Puts...)
			if p.Placement != nil && c.e.passes(p) {
				placement = p.Placement
			}
		}
	}
	if len(puts) > 0 || placement != nil {
		began := time.Now()
		if err := c.e.cfg.Store.Apply(c.e.ctx, puts, placement); err != nil {
			return err
		}
		c.writes.Add(1)
		c.took.Add(int64(time.Since(began)))
	}
	for _, x := range batch {
		if _, done := x.(*core.Persist); !done {
			c.e.release(x, c.e.give, &c.sends)
		}
	}
	c.sends.flush(false)
	return nil
}
