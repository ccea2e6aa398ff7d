package memory

import (
	"context"
	"fmt"
	"math"
	"runtime"
	"runtime/metrics"
	"slices"
	"sync/atomic"
	"time"
)

// Level is what a member has to do without to save memory. Each level includes those before it.
type Level int32

// The levels. There is none at which replication stops, because other members rely on it.
const (
	Enough Level = iota
	Low          // new calls of callers are refused
	Scarce       // the member also stops fetching copies of the ranges that it gains
)

// Each level begins at a fraction of the limit, and ends when the share is lower by slack. The slack
// keeps the level from changing with every few calls.
var begins = [...]float64{Low: 0.90, Scarce: 0.95}

const slack = 0.05

// Usage is the memory that a process needs.
type Usage struct {
	Used, Limit uint64 // bytes; a Limit of 0 means that there is none
	Collections uint64 // how often garbage was collected so far
}

// Fraction returns the used fraction of the limit, or 0 without a limit.
func (u Usage) Fraction() float64 {
	if u.Limit == 0 {
		return 0
	}
	return float64(u.Used) / float64(u.Limit)
}

func (u Usage) String() string {
	return fmt.Sprintf("%d MiB of the memory limit of %d MiB are in use", u.Used>>20, u.Limit>>20)
}

const (
	lookEvery = 100 * time.Millisecond
	// confirm is how many collections have to agree that much is in use. While a program makes
	// 10 GB/s of garbage, a quarter of the collections count too much.
	confirm = 8
	// collectAfter is how many looks a Gauge waits for a collection that it needs before it starts
	// one.
	collectAfter = 10
	// gcTimeDivisor limits the time for these collections to one part in gcTimeDivisor.
	gcTimeDivisor = 20
)

// Gauge follows the memory of this process. Only Watch changes it. The other methods may be called
// from any goroutine.
type Gauge struct {
	Read func() Usage // nil: the runtime's numbers; tests replace it

	level atomic.Int32
	usage atomic.Pointer[Usage]

	last  [confirm]uint64 // what the last collections have left, the oldest at seen%confirm
	seen  int             // collections that were looked at
	idle  int             // looks since the last one
	doubt bool            // another collection could change the level
	pause int             // looks to wait before a collection is started
}

// Level returns the present level. It costs one atomic load.
func (g *Gauge) Level() Level { return Level(g.level.Load()) }

// Usage returns the numbers of the last look.
func (g *Gauge) Usage() Usage {
	if u := g.usage.Load(); u != nil {
		return *u
	}
	return Usage{}
}

// Watch follows the memory until ctx ends. It calls changed after each change of the level.
func (g *Gauge) Watch(ctx context.Context, changed func(Level)) {
	if g.Read == nil {
		g.Read = newReader()
	}
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		if g.look(g.Read()) {
			changed(g.Level())
		}
		if g.doubt && g.idle >= max(g.pause, collectAfter) {
			began := time.Now()
			runtime.GC()
			g.pause = int(time.Since(began) * gcTimeDivisor / lookEvery)
		}
	}
}

// look takes new numbers and reports whether the level has changed.
func (g *Gauge) look(u Usage) bool {
	g.idle++
	if old := g.Usage(); g.seen == 0 || u.Collections != old.Collections {
		g.last[g.seen%confirm] = u.Used
		g.seen++
		g.idle = 0
	}
	latest := u.Fraction()
	u.Used = slices.Min(g.last[:])
	g.usage.Store(&u)
	now := g.Level()
	next := levelOf(now, u.Fraction())
	g.level.Store(int32(next))
	g.doubt = next != Enough || latest >= begins[Low]
	return next != now
}

// levelOf returns the level for a fraction of the limit, if the level is l now.
func levelOf(l Level, fraction float64) Level {
	for l < Scarce && fraction >= begins[l+1] {
		l++
	}
	for l > Enough && fraction < begins[l]-slack {
		l--
	}
	return l
}

// newReader returns a function that reads the runtime's numbers. Used is what the last collection
// has left of the heap, plus all other memory of the runtime that counts for the limit.
func newReader() func() Usage {
	limit := []metrics.Sample{{Name: "/gc/gomemlimit:bytes"}}
	all := []metrics.Sample{{Name: "/gc/cycles/total:gc-cycles"}, {Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/total:bytes"},
		{Name: "/memory/classes/heap/objects:bytes"}, {Name: "/memory/classes/heap/unused:bytes"},
		{Name: "/memory/classes/heap/free:bytes"}, {Name: "/memory/classes/heap/released:bytes"}}
	return func() Usage {
		metrics.Read(limit)
		maximum := limit[0].Value.Uint64()
		if maximum == math.MaxInt64 {
			return Usage{}
		}
		metrics.Read(all)
		used := all[1].Value.Uint64() + all[2].Value.Uint64()
		for _, heap := range all[3:] {
			used -= min(used, heap.Value.Uint64())
		}
		return Usage{Used: used, Limit: maximum, Collections: all[0].Value.Uint64()}
	}
}
