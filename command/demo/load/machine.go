package load

import (
	"os"
	"sync/atomic"
	"time"
)

const (
	threadEvery = 2 * time.Millisecond
	writeEvery  = 20 * time.Millisecond
	writeSize   = 4 << 10
)

// watchThread measures this machine's scheduling delay, as the overshoot of short sleeps. Any step
// of a member can be delayed as much, so a busy machine increases all measured latencies.
func (l *Load) watchThread() {
	for l.ctx.Err() == nil {
		began := time.Now()
		time.Sleep(threadEvery)
		l.stood(time.Since(began) - threadEvery)
	}
}

// watchDisk measures the latency of small synced writes on this machine.
func (l *Load) watchDisk() {
	f, err := os.CreateTemp("", "cluster-load-")
	if err != nil {
		return // then only threads are measured
	}
	defer os.Remove(f.Name())
	defer f.Close()
	for b := make([]byte, writeSize); l.ctx.Err() == nil; {
		began := time.Now()
		if _, err := f.WriteAt(b, 0); err != nil || f.Sync() != nil {
			return
		}
		l.stood(time.Since(began))
		select {
		case <-time.After(writeEvery):
		case <-l.ctx.Done():
		}
	}
}

func (l *Load) stood(d time.Duration) {
	if w := l.window.Load(); w != nil {
		raise(&w.machine, d)
	}
}

// raise sets x to d if d is longer.
func raise(x *atomic.Int64, d time.Duration) {
	for old := x.Load(); int64(d) > old; old = x.Load() {
		if x.CompareAndSwap(old, int64(d)) {
			return
		}
	}
}
