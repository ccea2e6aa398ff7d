package load

import (
	"slices"
	"sync/atomic"
	"time"
)

// Window is a measurement period. It records the maximum request latency of each key.
type Window struct {
	longest []atomic.Int64 // nanoseconds, by key
	machine atomic.Int64   // nanoseconds: see Pauses
}

// Pauses summarizes how long callers had to wait: percentiles, over all keys, of each key's
// maximum request latency.
type Pauses struct {
	P50 float64 `json:"p50"` // milliseconds
	P99 float64 `json:"p99"`
	Max float64 `json:"max"`
	// Machine is the longest stall of the local machine itself, in milliseconds: the scheduling
	// delay of a thread, or the latency of a small synced write. Other work on the machine causes
	// such stalls. One request can be hit by several of them.
	Machine float64 `json:"machine"`
}

// Open starts measuring request latencies in a new window. It covers the requests that begin or
// end before Shut is called.
func (l *Load) Open() *Window {
	w := &Window{longest: make([]atomic.Int64, len(l.counters)+len(l.rows))}
	l.window.Store(w)
	return w
}

// Shut ends the latency measurement that Open has started.
func (l *Load) Shut() { l.window.Store(nil) }

// note records the latency d of a request for key k, both in the window in which it began and in
// the window in which it ended.
func (l *Load) note(began *Window, k int, d time.Duration) {
	for _, w := range [2]*Window{began, l.window.Load()} {
		if w != nil {
			storeMax(&w.longest[k], d)
		}
	}
}

// PausesOf computes the latency statistics of the given windows combined.
func PausesOf(ws ...*Window) (p Pauses) {
	var all []int64
	for _, w := range ws {
		p.Machine = max(p.Machine, float64(w.machine.Load())/1e6)
		for i := range w.longest {
			if d := w.longest[i].Load(); d > 0 {
				all = append(all, d)
			}
		}
	}
	if len(all) == 0 {
		return p
	}
	slices.Sort(all)
	at := func(q float64) float64 { return float64(all[int(q*float64(len(all)-1))]) / 1e6 }
	p.P50, p.P99, p.Max = at(0.5), at(0.99), at(1)
	return p
}
