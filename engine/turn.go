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
		ticked := false
		select {
		case <-w.in.wake:
			runtime.Gosched() // whoever is ready to run may queue more, and then all of it is answered together
			w.in.unpoke()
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
	w.turn.Lock()
	defer w.endTurn()
	w.finish()
	w.batch = w.in.take()
	w.notice(w.batch)
	w.gather()
	w.relieve()
	w.sends.flush(true)
	if ticked {
		w.work(w.ticks.next(w.shares))
	} else if shares := w.overdue(); shares != 0 {
		w.work([]item{{in: &core.Again{}, shares: shares}})
	}
	if w.overdue() != 0 {
		w.in.poke()
	}
	w.transfer()
	w.commits.take(&w.durable, true)
	w.rounds.Add(1)
}

// later queues an input for a loop. Inputs that are not part of a call may take long, so they wake the
// worker's own loop.
func (w *worker) later(it item) {
	w.in.put(it)
	switch it.in.(type) {
	case *core.Executed, *core.Group:
		w.rouse()
	default:
		w.in.poke()
	}
}

// attend makes sure that the input that the caller has just queued is taken. With self, and if
// nothing else is queued, the caller steps the core itself. Otherwise the loop does.
//
// A caller that steps the core also runs the Inline handler that its input is for, if there is one.
// So a caller that may hold a lock that such a handler takes must pass false. slow tells that the
// input is in transfers.
func (w *worker) attend(self, slow bool) {
	switch {
	case self && w.help(slow):
	case slow:
		w.in.poke()
	default:
		w.rouse()
	}
}

// help steps the core in the goroutine that has queued an input. The core is usually idle then, and
// switching to the loop and back takes longer than the work. help never waits and does nobody
// else's work. It returns false if another goroutine steps the core, if more inputs are queued, or
// if the store is behind.
func (w *worker) help(slow bool) bool {
	if !w.turn.TryLock() {
		return false
	}
	defer w.endTurn()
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

// endTurn lets the next goroutine step the core. If the core has panicked, endTurn ends the process
// instead. It panics in a new goroutine, because a caller might recover from the panic and go on
// with a broken core.
func (w *worker) endTurn() {
	if p := recover(); p != nil {
		text := fmt.Sprintf("%v\n%s", p, debug.Stack())
		go panic(text)
		select {}
	}
	w.alone = false
	w.turn.Unlock()
}

// work steps the cores with a batch of items, and sends their messages. The caller holds turn.
func (w *worker) work(batch []item) {
	w.batch = batch
	w.finish()
}

// finish does all work that is left in this turn, and sends its messages. Between turns something is
// left only if a handler has ended the goroutine that did the work. The caller holds turn.
func (w *worker) finish() {
	w.gather()
	w.sends.flush(true)
}

// gather is finish without sending. It goes in stages: the steps of some items, their effects, the steps of
// the inputs that these have made, and so on. The code of one stage fits into the processor's cache.
func (w *worker) gather() {
	for {
		switch {
		case w.outDone < len(w.out):
			x := w.out[w.outDone]
			w.out[w.outDone] = nil // frees its memory, which may be large
			w.outDone++
			w.carryOut(x)
		case len(w.local) > 0:
			w.stepLocal()
		case len(w.batch) > 0:
			w.stepSome()
		default:
			return
		}
	}
}

// beginStage returns the time for the steps of a stage. All effects of earlier steps were carried out.
func (w *worker) beginStage() core.Time {
	w.out, w.outDone = w.out[:0], 0
	now := w.Now()
	if w.sends.late(now) {
		w.sends.flush(false)
	}
	return now
}

// stepLocal steps the cores with the inputs that effects have made. With alone, messages to other members
// leave before that, because the others take longer to answer.
func (w *worker) stepLocal() {
	if w.alone {
		w.sends.flush(true)
	}
	now := w.beginStage()
	for _, in := range w.local {
		w.step(now, item{in: in, shares: core.Takers(in, core.Shares)})
	}
	clear(w.local)
	w.local = w.local[:0]
}

// stepSome steps the cores with as many items of the batch as the warmer takes. A query comes alone, after
// the effects of all items before it.
func (w *worker) stepSome() {
	n := 1
	if !w.alone {
		n = w.warm()
	}
	some, now := w.batch[:n], w.beginStage()
	w.batch = w.batch[n:]
	for _, it := range some {
		w.step(now, it)
		free(it.in)
	}
}

// warm has the keys of the next items read together. It returns how many items these are.
func (w *worker) warm() (n int) {
	for more := true; more && n < len(w.batch) && w.batch[n].do == nil; n++ {
		more = w.warmer.Add(w.batch[n].in) && n < stageMost
	}
	w.warmer.Warm(w.cores)
	return max(n, 1)
}

// stageMost limits the items of a stage, also if they have no keys.
const stageMost = 64

// step gives an item to the cores of its shares.
func (w *worker) step(now core.Time, it item) {
	for shares := it.shares; shares != 0; shares &= shares - 1 {
		if c := w.cores[bits.TrailingZeros64(shares)]; it.do != nil {
			it.do(c)
		} else {
			w.out = c.Step(now, it.in, w.out)
		}
	}
}

// free takes back the memory of messages that the cores have taken.
func free(in core.Input) {
	switch in := in.(type) {
	case *core.Recv:
		core.Free([]core.Message{in.Msg})
	case *core.Group:
		core.Free(in.Msgs)
		in.Msgs = in.Msgs[:0]
		groups.Put(in)
	}
}

// overdue returns the shares whose cores are Overdue. The caller holds turn.
func (w *worker) overdue() (shares uint64) {
	for share, c := range w.cores {
		if w.shares>>share&1 != 0 && c.Overdue() {
			shares |= 1 << share
		}
	}
	return shares
}
