package watchdog

import (
	"context"
	"fmt"
	"math"
	"runtime"
	"runtime/metrics"
	"slices"
	"sync/atomic"
	"time"

	"chainmail/internal/syncx"
)

// Level is the degree of memory pressure, which determines what work a member refuses. Each level
// includes the restrictions of the lower ones.
type Level int32

// The levels of memory pressure. No level stops replication, because other members depend on it.
const (
	Enough Level = iota
	Low          // new calls are refused
	Scarce       // the member also stops fetching copies of the ranges that it gains
)

// thresholds holds the fraction of the memory limit at which each level of memory pressure is
// entered. A level is left when usage falls more than hysteresis below that, which keeps the level
// from flapping.
var thresholds = [...]float64{Low: 0.90, Scarce: 0.95}

const hysteresis = 0.05

// Usage is a measurement of the memory that a process uses.
type Usage struct {
	Used, Limit uint64 // bytes; a Limit of 0 means that there is none
	Collections uint64 // number of completed garbage collections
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
	sampleInterval = 100 * time.Millisecond
	// confirmations is how many consecutive collections must show high usage before the level
	// rises. In a process that allocates 10 GB/s of garbage, a quarter of the collections
	// overestimate the live heap.
	confirmations = 8
	// forceGCAfter is how many samples a Gauge waits for a collection that it needs before it
	// forces one.
	forceGCAfter = 10
	// gcTimeDivisor limits forced collections to about 1/gcTimeDivisor of the elapsed time.
	gcTimeDivisor = 20
)

// Source measures the memory of a process, in bytes. A limit of 0 means that there is none.
type Source interface{ Usage() (used, limit uint64) }

// Gauge monitors the memory usage of this process. Only Watch modifies it. The other methods may
// be called from any goroutine.
type Gauge struct {
	Source  Source       // nil: the statistics of the Go runtime
	Process ProcessLimit // which Watch enforces

	level atomic.Int32
	usage atomic.Pointer[Usage]

	last    [confirmations]uint64 // ring buffer of usage after recent collections; oldest at seen%confirmations
	seen    int                   // number of collections recorded in last so far
	idle    int                   // samples since the last collection
	needsGC bool                  // another collection could change the level
	pause   int                   // minimum value of idle before the next forced collection
}

// Level returns the current level of memory pressure. It costs one atomic load.
func (g *Gauge) Level() Level { return Level(g.level.Load()) }

// Usage returns the latest measurement of memory usage. Usage.Used is the minimum over the recent
// garbage collections.
func (g *Gauge) Usage() Usage {
	if u := g.usage.Load(); u != nil {
		return *u
	}
	return Usage{}
}

// Watch samples the memory usage until ctx ends. It calls the given function whenever the level of
// memory pressure has changed.
func (g *Gauge) Watch(ctx context.Context, changed func(Level)) {
	read := newReader()
	if g.Source != nil {
		read = func() Usage { // every sample of a Source is a new measurement
			used, limit := g.Source.Usage()
			return Usage{Used: used, Limit: limit, Collections: uint64(g.seen + 1)}
		}
	}
	for syncx.Sleep(ctx, syncx.UntilNext(sampleInterval)) {
		// enforce lowers the runtime's limit by the memory outside the Go runtime. Add that back, so that
		// the usage covers the whole process.
		outside := g.Process.enforce()
		u := read()
		u.Used += outside
		u.Limit += outside
		if g.record(u) {
			changed(g.Level())
		}
		// Usage is measured only by garbage collections, and an idle process may run none. Force one if
		// it could change the level. g.pause limits the CPU time that this takes.
		if g.needsGC && g.idle >= max(g.pause, forceGCAfter) {
			began := time.Now()
			runtime.GC()
			g.pause = int(time.Since(began) * gcTimeDivisor / sampleInterval)
		}
	}
}

// record stores a measurement of memory usage, and reports whether the level of memory pressure
// has changed.
func (g *Gauge) record(u Usage) bool {
	g.idle++
	if old := g.Usage(); g.seen == 0 || u.Collections != old.Collections {
		g.last[g.seen%confirmations] = u.Used
		g.seen++
		g.idle = 0
	}
	latest := u.Fraction()
	u.Used = slices.Min(g.last[:])
	g.usage.Store(&u)
	now := g.Level()
	next := levelOf(now, u.Fraction())
	g.level.Store(int32(next))
	g.needsGC = next != Enough || latest >= thresholds[Low]
	return next != now
}

// levelOf returns the new level of memory pressure, given the current level l and the fraction of
// the memory limit that is in use.
func levelOf(l Level, fraction float64) Level {
	for l < Scarce && fraction >= thresholds[l+1] {
		l++
	}
	for l > Enough && fraction < thresholds[l]-hysteresis {
		l--
	}
	return l
}

// newReader returns a function that measures this process's memory usage with runtime/metrics: the
// live heap after the last collection, plus the runtime's non-heap memory that counts against the
// limit.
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
