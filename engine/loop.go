package engine

import (
	"fmt"
	"math/bits"
	"runtime"
	"runtime/debug"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/syncx"
)

// loop is the worker's goroutine. It processes ticks and all inputs that are not stepped inline.
func (w *worker) loop() {
	defer w.ticker.Stop()
	for {
		var tickedAt time.Time
		select {
		case <-w.in.wake:
			// Let runnable goroutines queue more inputs, for a larger batch. Removing this yield made
			// the rows change/* no faster.
			runtime.Gosched()
			w.in.clearWake()
		case <-w.transfers.timer.C:
		case tickedAt = <-w.ticker.C:
		case <-w.ctx.Done():
			return
		}
		w.round(tickedAt)
	}
}

// round is one iteration of the worker's loop. It steps the cores with all queued inputs, then
// with any tick or overdue work, and then with a turn of transfers. tickedAt is when a tick was due, or zero.
func (w *worker) round(tickedAt time.Time) {
	w.lock.Lock()
	defer w.unlock()
	ticked := !tickedAt.IsZero()
	if ticked {
		w.transfers.throttle.adapt(time.Since(tickedAt))
	}
	batch := w.in.take()
	w.noteForeground(batch)
	w.work(batch)
	if ticked {
		w.work([]item{w.nextTick()})
	} else if shards := w.overdue(); shards != 0 {
		w.work([]item{{in: &core.Again{}, shards: shards}})
	}
	// A step fires a limited number of timers. The rest get another round, after the new inputs.
	if w.overdue() != 0 {
		w.in.wakeLoop()
	}
	w.beginTransfers()
	w.finish()
	if ticked || !w.commits.mayDefer(&w.durable) {
		w.commit()
	}
	if ticked && w.areCoresIdle() {
		w.isIdle = true
		w.ticker.Reset(syncx.UntilNext(time.Duration(core.IdleTickInterval)))
	}
	w.rounds.Add(1)
}

// areCoresIdle reports whether all cores of this worker need fewer ticks. The caller holds w.lock.
func (w *worker) areCoresIdle() bool {
	for shard, c := range w.cores {
		if w.shards>>shard&1 != 0 && !c.IsIdle() {
			return false
		}
	}
	return true
}

// commit hands the worker's records to the committer, when that has capacity. The caller holds w.lock.
func (w *worker) commit() {
	if w.durable.len() > 0 {
		w.commits.awaitCapacity()
		w.commits.take(&w.durable)
	}
}

// enqueue queues an input for the loop.
func (w *worker) enqueue(it item) {
	w.in.put(it)
	w.in.wakeLoop()
}

// stepOrWake ensures that the input that the caller has just put into w.in is processed. If
// nothing else is queued, it tries to step the core on the calling goroutine. Otherwise it wakes
// the worker's loop.
func (w *worker) stepOrWake() {
	if !w.stepInline() {
		w.in.wakeLoop()
	}
}

// stepInline steps the core on the goroutine that has just queued an input. The core is usually
// idle, and switching to the loop and back would take longer than the work itself. stepInline
// never blocks and does not process a backlog of other inputs: it returns false if another
// goroutine holds the lock, if several inputs are queued, or if the committer is behind.
func (w *worker) stepInline() bool {
	if !w.lock.TryLock() {
		return false
	}
	defer w.unlock()
	// Close may have returned, so no core may be stepped. Engine.watch answers the pending calls.
	if w.ctx.Err() != nil {
		return true
	}
	// An inline step cannot wait for capacity, so it would let the backlog grow without bound.
	if w.commits.behind() {
		return false
	}
	batch, ok := w.in.takeOne()
	if !ok {
		return false
	}
	w.alone = true
	w.noteForeground(batch)
	w.work(batch)
	if w.durable.len() > 0 && !w.commits.mayDefer(&w.durable) {
		w.commits.take(&w.durable)
	}
	return true
}

// unlock releases w.lock, and must be deferred. If the core has panicked, unlock crashes the
// process instead. It re-panics in a new goroutine, because a caller might recover from the panic
// and continue with a broken core.
func (w *worker) unlock() {
	if p := recover(); p != nil {
		text := fmt.Sprintf("%v\n%s", p, debug.Stack())
		go panic(text)
		select {}
	}
	w.alone = false
	w.lock.Unlock()
}

// work steps the core with a batch of items. The caller holds lock.
func (w *worker) work(batch []item) {
	w.batch = batch
	w.effects = 0
	w.finish()
}

// finish steps the cores and carries out their effects until the current batch of inputs
// (w.unfinished) is done, and then flushes the outgoing messages. The caller holds w.lock.
//
// It carries out the effects of the last step first, then processes the inputs that those effects
// produced, then the next item of the batch. If w.alone is set, messages to other members are
// flushed before such local inputs are processed, because remote answers take longer.
func (w *worker) finish() {
	for {
		switch {
		case w.outDone < len(w.out):
			x := w.out[w.outDone]
			w.out[w.outDone] = nil // frees its memory, which may be large
			w.outDone++
			w.effects++
			w.carryOut(x)
		case w.localDone < len(w.local):
			if w.alone {
				w.sends.flush(nothingFollows)
			}
			in := w.local[w.localDone]
			w.local[w.localDone] = nil
			w.localDone++
			w.step(bits.TrailingZeros64(core.ShardsOf(in, protocol.Shards)), in)
		case w.localDone > 0:
			// All local inputs are done, so their buffer can be reused.
			w.local = w.local[:0]
			w.localDone = 0
		case w.transfers.turnBudget > 0:
			w.transfer()
			// The effects of a transfer do not count. This is 0 again when they have been carried out.
			w.effects = w.outDone - len(w.out)
		case len(w.batch) > 0 && w.effects >= maxEffectsPerTurn && !w.alone:
			// A long batch must not starve the transfers. An inline step leaves them to the loop.
			w.beginTransfers()
		case len(w.batch) > 0 && w.commits.isTooLarge(w.durable.size) && !w.alone:
			// The rest of the batch could add records without bound. commit may block, so an inline
			// step must not call it.
			w.sends.flush(nothingFollows) // they need not wait for the disk
			w.commit()
		case len(w.batch) > 0:
			it, shard := popShard(&w.batch)
			if it.do != nil {
				it.do(w.cores[shard])
				continue
			}
			w.step(shard, it.in)
		default:
			w.sends.flush(nothingFollows)
			return
		}
	}
}

func (w *worker) step(shard int, in core.Input) {
	now := w.Now()
	if w.sends.late(now) {
		w.sends.flush(moreFollows)
	}
	w.out = w.cores[shard].Step(now, in, w.out[:0])
	w.outDone = 0
	if w.isIdle && !w.cores[shard].IsIdle() {
		w.isIdle = false
		w.ticker.Reset(tickEvery)
	}
}

// overdue returns a bit mask of this worker's shards that have work that should not wait for the
// next tick, such as due timers. The caller holds w.lock.
func (w *worker) overdue() (shards uint64) {
	for shard, c := range w.cores {
		if w.shards>>shard&1 != 0 && c.Overdue() {
			shards |= 1 << shard
		}
	}
	return shards
}
