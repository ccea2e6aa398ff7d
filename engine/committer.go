package engine

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/syncx"
)

// committer implements group commit. It writes the pending records of all workers to the store in
// one call. Then it sends the messages and reports that had to wait for the write.
type committer struct {
	e     *Engine
	sends outbox // messages that waited for the disk; used only by the committer's goroutine

	writes atomic.Uint64
	took   atomic.Int64 // total duration of the writes, in nanoseconds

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

// durable is a batch of records to write, with the effects that must wait until they are durable.
type durable struct {
	puts       []protocol.Put
	size       int // bytes of their pages
	messages   []protocol.Message
	memberWide []core.Effect // placements and reports, which concern all shards
}

// add adds a core's effect to the batch: records to write, or something that must wait for the
// write. Effects that concern the whole member are kept as they are. Of the others, only the
// message or the records are copied.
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

// takeFrom appends the content of o to d, and leaves o empty.
func (d *durable) takeFrom(o *durable) {
	if d.len() == 0 {
		*d, *o = *o, *d
		return
	}
	*d = durable{append(d.puts, o.puts...), d.size + o.size, append(d.messages, o.messages...), append(d.memberWide, o.memberWide...)}
	o.reset()
}

// maxReusedEffects is the maximum length of a batch whose buffers are kept for reuse.
const maxReusedEffects = 4096

func (d *durable) reset() {
	if d.len() > maxReusedEffects {
		*d = durable{}
		return
	}
	clear(d.puts)
	clear(d.messages)
	*d = durable{puts: d.puts[:0], messages: d.messages[:0]}
}

// behind reports whether too many effects or bytes are waiting to be written (maxEffects,
// maxBytes), so that the workers should not add more.
func (c *committer) behind() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.full()
}

// full reports whether the backlog of unwritten effects exceeds its limits. The caller holds mu.
func (c *committer) full() bool { return c.wait.len() > maxEffects || c.wait.size > maxBytes }

// mayDefer reports whether a worker may keep its records until its next tick. With a store in
// memory no reply waits for a write, so larger batches cost nothing.
func (c *committer) mayDefer(d *durable) bool {
	return !c.e.cfg.Core.Durable && d.len() < maxReusedEffects/2 && d.size < maxBytes/protocol.Shards
}

// awaitCapacity blocks until the backlog is within its limits.
func (c *committer) awaitCapacity() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.full() && c.e.ctx.Err() == nil {
		c.notFull.Wait()
	}
}

// take hands a worker's records, and the effects that wait for them, to the committer for writing.
func (c *committer) take(d *durable) {
	c.mu.Lock()
	c.wait.takeFrom(d)
	c.mu.Unlock()
	syncx.Signal(c.wake)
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

// end wakes the workers that are blocked in awaitCapacity, when the committer exits. It holds mu, because a
// worker could otherwise miss the signal between checking ctx and waiting.
func (c *committer) end() {
	c.mu.Lock()
	c.notFull.Broadcast()
	c.mu.Unlock()
}

// commit makes a batch durable and then carries out its other effects.
func (c *committer) commit(batch *durable) error {
	var placement *protocol.Placement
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
	c.sends.flush(nothingFollows)
	for _, x := range batch.memberWide {
		if r, ok := x.(*core.Report); ok {
			c.e.report(r)
		}
	}
	return nil
}
