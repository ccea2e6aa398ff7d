package engine

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"chainmail/engine/core"
)

// committer makes everything that has gathered at all workers durable with one write to the store.
// Then it sends the messages and reports that had to wait for that.
type committer struct {
	e     *Engine
	sends outbox // only for the committer's goroutine: messages that had to wait for the disk

	writes atomic.Uint64
	took   atomic.Int64 // nanoseconds that the writes took

	mu      sync.Mutex
	notFull *sync.Cond
	wait    durable
	wake    chan struct{} // capacity 1
}

func (c *committer) init(e *Engine) {
	c.e, c.sends.e = e, e
	c.notFull = sync.NewCond(&c.mu)
	c.wake = make(chan struct{}, 1)
}

// durable has what the store must write, and the effects that must wait for that.
type durable struct {
	puts       []core.Put
	size       int // bytes of their pages
	messages   []core.Message
	memberWide []core.Effect // placements and reports, which concern all shards
}

// add takes the content of an effect. It keeps only effects that concern all shards.
func (d *durable) add(x core.Effect) {
	if core.Concerns(x) {
		d.memberWide = append(d.memberWide, x)
		return
	}
	switch x := x.(type) {
	case *core.Send:
		d.messages = append(d.messages, x.Msg)
	case *core.Persist:
		d.puts = append(d.puts, x.Puts...)
		for i := range x.Puts {
			d.size += pageData(x.Puts[i].Pages)
		}
	}
}

func (d *durable) len() int { return len(d.puts) + len(d.messages) + len(d.memberWide) }

// takeFrom moves the content of o behind that of d.
func (d *durable) takeFrom(o *durable) {
	if d.len() == 0 {
		*d, *o = *o, *d
		return
	}
	*d = durable{append(d.puts, o.puts...), d.size + o.size, append(d.messages, o.messages...), append(d.memberWide, o.memberWide...)}
	o.reset()
}

// spareEffects is the most effects whose memory is used again.
const spareEffects = 4096

func (d *durable) reset() {
	if d.len() > spareEffects {
		*d = durable{}
		return
	}
	clear(d.puts)
	clear(d.messages)
	*d = durable{puts: d.puts[:0], messages: d.messages[:0]}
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
func (c *committer) full() bool { return c.wait.len() > maxEffects || c.wait.size > maxBytes }

// take queues a worker's effects. With wait, it first waits while the committer is behind.
func (c *committer) take(d *durable, wait bool) {
	if d.len() == 0 {
		return
	}
	c.mu.Lock()
	for wait && c.full() && c.e.ctx.Err() == nil {
		c.notFull.Wait()
	}
	c.wait.takeFrom(d)
	c.mu.Unlock()
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

func (c *committer) run() {
	defer c.end()
	var batch durable
	for {
		select {
		case <-c.wake:
		case <-c.e.ctx.Done():
			return
		}
		c.mu.Lock()
		batch.takeFrom(&c.wait)
		c.notFull.Broadcast()
		c.mu.Unlock()
		if err := c.commit(&batch); err != nil {
			if c.e.ctx.Err() == nil { // an error after Close is no failure
				c.e.Fail(fmt.Errorf("%w: %w", ErrStore, err))
			}
			return
		}
		batch.reset()
	}
}

// end wakes a loop that waits for room. It holds the lock, because otherwise the loop could miss
// the signal between checking ctx and waiting.
func (c *committer) end() {
	c.mu.Lock()
	c.notFull.Broadcast()
	c.mu.Unlock()
}

// commit makes a batch durable and then carries out its other effects.
func (c *committer) commit(batch *durable) error {
	var placement *core.Placement
	for _, x := range batch.memberWide {
		if p, ok := x.(*core.Persist); ok && c.e.passes(p) {
			placement = p.Placement
		}
	}
	if len(batch.puts) > 0 || placement != nil {
		began := time.Now()
		if err := c.e.cfg.Store.Apply(c.e.ctx, batch.puts, placement); err != nil {
			return err
		}
		c.writes.Add(1)
		c.took.Add(int64(time.Since(began)))
	}
	for i := range batch.messages {
		c.sends.add(&batch.messages[i])
	}
	c.sends.flush(true)
	for _, x := range batch.memberWide {
		if r, ok := x.(*core.Report); ok {
			c.e.report(r)
		}
	}
	return nil
}
