package whole

import (
	"sync"

	"chainmail/internal/syncx"
)

// periods counts periods of time, which may overlap.
type periods struct {
	mu           sync.Mutex
	begun, ended int
}

// begin begins a period, and returns the function that ends it.
func (p *periods) begin() (end func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.begun++
	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.ended++
	}
}

// mark returns a value that stands for the present in a later call of anySince.
func (p *periods) mark() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.ended
}

// anySince reports whether a period was under way at a mark, or has begun since.
func (p *periods) anySince(mark int) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.begun > mark
}

// phase has marks of world.faults, world.losses and world.rollouts. The zero value is the beginning of the run.
type phase struct{ faults, losses, rollouts int }

func (w *world) phase() phase { return phase{w.faults.mark(), w.losses.mark(), w.rollouts.mark()} }

// noFaultSince reports whether nothing could make a call fail since a phase.
func (w *world) noFaultSince(p phase) bool { return !w.faults.anySince(p.faults) }

// lostSince reports whether writes may have been lost since a phase.
func (w *world) lostSince(p phase) bool { return w.losses.anySince(p.losses) }

// beginFault allows the calls of workers to fail until end is called and the cluster is stable.
// They need keys that the model does not know, so checkProgress does not apply to them.
func (w *world) beginFault() (end func()) {
	endPeriod := w.faults.begin()
	return func() {
		w.watches.Go(func() {
			defer endPeriod()
			for syncx.Sleep(w.ctx, reconnectDelay) {
				if w.checkStable() == nil {
					return
				}
			}
		})
	}
}
