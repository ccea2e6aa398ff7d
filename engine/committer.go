package engine

import (
	"fmt"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/syncx"
)

// committer implements group commit. It writes the pending records of all workers to the store in
// one call. Then it sends the messages and reports that had to wait for the write.
//
// One goroutine begins the writes, and another finishes them, in the same order. So a large batch is encoded
// and applied while the previous one is synced, and no message overtakes an earlier record.
type committer struct {
	e     *Engine
	sends outbox // messages that waited for the disk; used only by finishWrites

	writes atomic.Uint64
	took   atomic.Int64 // total duration of the writes, in nanoseconds

	mu      sync.Mutex
	notFull *sync.Cond
	wait    durable
	idle    []*write      // unused; the others of the maxWrites are in progress
	wake    chan struct{} // capacity 1; signaled when mayBegin is true

	begun chan *write // capacity maxWrites, so a send never blocks
}

// write is a batch on its way to the store.
type write struct {
	durable
	began  time.Time
	finish func() error // nil if the batch has no records
}

const (
	// maxEffects and the account Writes limit the backlog. Beyond them, the workers block. Otherwise a
	// member whose disk is slower than those of the other replicas would run out of memory.
	maxEffects = 65536
	// A batch that is being written takes writeCopies times the size of its pages. They are in memory as
	// records, in the backend and in its WAL, and the next batch can be as large.
	writeCopies = 4
	// maxWrites is the number of batches in progress: one that is being synced, and the next.
	maxWrites = 2
	// minOverlapPuts is the size from which a batch begins during the previous sync. Applying it then takes
	// about as long as a sync. A smaller one waits and grows, which saves syncs and frames.
	minOverlapPuts = 128
	// After a write of minYieldPuts or more, the committer lets waiting work run first. So a busy machine
	// needs fewer syncs, and an idle one is not delayed.
	minYieldPuts = 8
)

func (c *committer) init(e *Engine) {
	c.e, c.sends.e = e, e
	c.notFull = sync.NewCond(&c.mu)
	c.wake = make(chan struct{}, 1)
	c.begun = make(chan *write, maxWrites)
	for range maxWrites {
		c.idle = append(c.idle, new(write))
	}
}

// durable is a batch of records to write, with the effects that must wait until they are durable.
type durable struct {
	puts       []protocol.Put
	size       int // bytes of the pages in puts and messages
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
		d.size += protocol.PageDataOf(x.Msg.Body)
	case *core.Persist:
		d.puts = append(d.puts, x.Puts...)
		for i := range x.Puts {
			d.size += protocol.PageData(x.Puts[i].Pages)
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

// behind reports whether too many effects or bytes are waiting to be written, so that the workers
// should not add more.
func (c *committer) behind() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.full()
}

// full reports whether the backlog of unwritten effects exceeds its limits. The caller holds mu.
func (c *committer) full() bool { return c.wait.len() > maxEffects || c.isTooLarge(c.wait.size) }

// isTooLarge reports whether a batch with pages of the given size takes all memory for writes.
func (c *committer) isTooLarge(size int) bool {
	writes := &c.e.cfg.Core.Budget.Writes
	return size*writeCopies > writes.Share() && size*writeCopies > writes.Limit() // the first is cheaper
}

// mayDefer reports whether a worker may keep its records until its next tick. With a store in
// memory no reply waits for a write, so larger batches cost nothing.
func (c *committer) mayDefer(d *durable) bool {
	return !c.e.cfg.Core.Durable && d.len() < maxReusedEffects/2 && !c.isTooLarge(d.size*protocol.Shards)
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
	defer c.mu.Unlock()
	c.e.cfg.Core.Budget.Writes.Charge(d.size * writeCopies)
	c.wait.takeFrom(d)
	if c.mayBegin() {
		syncx.Signal(c.wake)
	}
}

// mayBegin reports whether the waiting batch should be written now. The caller holds mu.
func (c *committer) mayBegin() bool {
	if len(c.idle) == maxWrites {
		return c.wait.len() > 0
	}
	return len(c.idle) > 0 && len(c.wait.puts) >= minOverlapPuts
}

// next returns the waiting batch as a write, or nil if it should not begin now.
func (c *committer) next() *write {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.mayBegin() {
		return nil
	}
	w := c.idle[0]
	c.idle = slices.Delete(c.idle, 0, 1)
	w.takeFrom(&c.wait)
	c.notFull.Broadcast()
	return w
}

// release makes room for the next write, after w has finished.
func (c *committer) release(w *write) {
	c.e.cfg.Core.Budget.Writes.Release(w.size * writeCopies)
	w.reset()
	w.finish = nil
	c.mu.Lock()
	defer c.mu.Unlock()
	c.idle = append(c.idle, w)
	if c.mayBegin() {
		syncx.Signal(c.wake)
	}
}

func (c *committer) beginWrites() {
	defer c.end()
	for {
		select {
		case <-c.wake:
		case <-c.e.ctx.Done():
			return
		}
		w := c.next()
		if w == nil {
			continue
		}
		if err := c.begin(w); err != nil {
			c.fail(err)
			return
		}
		c.begun <- w
	}
}

func (c *committer) finishWrites() {
	for {
		select {
		case w := <-c.begun:
			if err := c.finish(w); err != nil {
				c.fail(err) // the next write must not be acknowledged either
				return
			}
			if len(w.puts) >= minYieldPuts {
				runtime.Gosched()
				yieldProcessor()
			}
			c.release(w)
		case <-c.e.ctx.Done():
			return
		}
	}
}

func (c *committer) fail(err error) {
	if c.e.ctx.Err() == nil { // an error after Close is no failure
		c.e.Fail(fmt.Errorf("%w: %w", ErrStore, err))
	}
}

// end wakes the workers that are blocked in awaitCapacity, when the committer exits. It holds mu, because a
// worker could otherwise miss the signal between checking ctx and waiting.
func (c *committer) end() {
	c.mu.Lock()
	c.notFull.Broadcast()
	c.mu.Unlock()
}

// begin passes the records of a batch to the store.
func (c *committer) begin(w *write) (err error) {
	var placement *protocol.Placement
	for _, x := range w.memberWide {
		// Each shard emits the placement, and only the first is saved. The messages of the other
		// shards still wait for it, because writes finish in order.
		if p, ok := x.(*core.Persist); ok && c.e.passes(p) {
			placement = p.Placement
		}
	}
	if len(w.puts) > 0 || placement != nil {
		w.began = time.Now()
		w.finish, err = c.e.cfg.Store.Begin(c.e.ctx, w.puts, placement)
	}
	return err
}

// finish waits until a batch is durable, and then carries out its other effects.
func (c *committer) finish(w *write) error {
	if w.finish != nil {
		if err := w.finish(); err != nil {
			return err
		}
		c.writes.Add(1)
		c.took.Add(int64(time.Since(w.began)))
	}
	// A batch without records may hold messages for those of the previous batch. That one is
	// durable too, because finishWrites takes the batches in order.
	for i := range w.messages {
		c.sends.add(&w.messages[i])
	}
	c.sends.flush(nothingFollows)
	for _, x := range w.memberWide {
		if r, ok := x.(*core.Report); ok {
			c.e.report(r)
		}
	}
	return nil
}
