package engine

import (
	"fmt"
	"math/bits"
	"runtime"
	"runtime/debug"
	"time"

	"chainmail/engine/core"
)

// loop steps the core for everybody who does not do it themselves. If a handler ends this
// goroutine, the loop continues in a new one.
func (w *worker) loop() {
	defer func() {
		if w.ctx.Err() == nil {
			w.wg.Go(w.loop)
		}
	}()
	tick := time.NewTicker(tickEvery)
	defer tick.Stop()
	for {
		var ticked bool
		select {
		case <-w.in.wake:
			runtime.Gosched() // whoever is ready to run may queue more, and then all of it is answered together
			w.in.clearWake()
		case <-w.transfers.timer.C:
		case <-tick.C:
			ticked = true
		case <-w.ctx.Done():
			return
		}
		w.round(ticked)
	}
}

// round steps the core with all queued inputs.
func (w *worker) round(ticked bool) {
	w.lock.Lock()
	defer w.unlock()
	w.finish()
	batch := w.in.take()
	w.notice(batch)
	w.work(batch)
	if ticked {
		w.work(w.ticks.next(w.shards))
	} else if shards := w.overdue(); shards != 0 {
		w.work([]item{{in: &core.Again{}, shards: shards}})
	}
	if w.overdue() != 0 {
		w.in.wakeLoop()
	}
	w.transfer()
	w.commits.take(&w.durable, true)
	w.rounds.Add(1)
}

// enqueue queues an input for the loop.
func (w *worker) enqueue(it item) {
	w.in.put(it)
	w.in.wakeLoop()
}

// schedule makes sure that the input that the caller has just queued is taken. With self, and if
// nothing else is queued, the caller steps the core itself. Otherwise the loop does.
//
// A caller that steps the core also runs the Inline handler that its input is for, if there is one.
// So a caller that may hold a lock that such a handler takes must pass false. slow tells that the
// input is in transfers.
func (w *worker) schedule(self, slow bool) {
	if !self || !w.stepInline(slow) {
		w.in.wakeLoop()
	}
}

// stepInline steps the core in the goroutine that has queued an input. The core is usually idle then, and
// switching to the loop and back takes longer than the work. help never waits and does nobody
// else's work. It returns false if another goroutine steps the core, if more inputs are queued, or
// if the store is behind.
func (w *worker) stepInline(slow bool) bool {
	if !w.lock.TryLock() {
		return false
	}
	defer w.unlock()
	if w.ctx.Err() != nil {
		return true
	}
	if w.commits.behind() {
		return false
	}
	w.finish()
	batch, ok := w.in.takeOne()
	if !ok {
		return false
	}
	w.alone = true
	w.notice(batch)
	w.work(batch)
	if slow {
		w.transfer()
	}
	w.commits.take(&w.durable, false)
	return true
}

// unlock lets the next goroutine step the core. If the core has panicked, unlock ends the process
// instead. It panics in a new goroutine, because a caller might recover from the panic and go on
// with a broken core.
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
	w.finish()
}

// finish does all work that is left in this turn, and sends its messages. Between turns something
// is left only if a handler has ended the goroutine that did the work. The caller holds lock.
//
// It carries out the effects of the last step, then takes the inputs that these have made, then the
// next item of the batch. With alone, messages to other members leave before this member takes its
// own messages, because the others take longer to answer.
func (w *worker) finish() {
	for {
		switch {
		case w.outDone < len(w.out):
			x := w.out[w.outDone]
			w.out[w.outDone] = nil // frees its memory, which may be large
			w.outDone++
			w.carryOut(x)
		case w.localDone < len(w.local):
			if w.alone {
				w.sends.flush(true)
			}
			in := w.local[w.localDone]
			w.local[w.localDone] = nil
			w.localDone++
			w.step(bits.TrailingZeros64(core.Takers(in, core.Shards)), in)
		case len(w.batch) > 0:
			it := &w.batch[0]
			shard := bits.TrailingZeros64(it.shards)
			it.shards &^= 1 << shard
			if it.shards == 0 {
				w.batch = w.batch[1:]
			}
			w.local, w.localDone = w.local[:0], 0
			if it.do != nil {
				it.do(w.cores[shard])
				continue
			}
			w.step(shard, it.in)
		default:
			w.sends.flush(true)
			return
		}
	}
}

func (w *worker) step(shard int, in core.Input) {
	now := w.Now()
	if w.sends.late(now) {
		w.sends.flush(false)
	}
	w.out, w.outDone = w.cores[shard].Step(now, in, w.out[:0]), 0
}

// overdue returns the shards whose cores are Overdue. The caller holds lock.
func (w *worker) overdue() (shards uint64) {
	for shard, c := range w.cores {
		if w.shards>>shard&1 != 0 && c.Overdue() {
			shards |= 1 << shard
		}
	}
	return shards
}
