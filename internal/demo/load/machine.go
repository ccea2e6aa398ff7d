package load

import (
	"os"
	"sync/atomic"
	"time"
)

const (
	sleepProbeInterval = 2 * time.Millisecond
	diskProbeInterval  = 20 * time.Millisecond
	writeSize          = 4 << 10
)

// watchThread measures this machine's scheduling delay, as the overshoot of short sleeps. Any step
// of a member can be delayed as much, so a busy machine increases all measured latencies.
func (l *Load) watchThread() {
	for l.ctx.Err() == nil {
		began := time.Now()
		time.Sleep(sleepProbeInterval)
		l.recordStall(time.Since(began) - sleepProbeInterval)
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
		l.recordStall(time.Since(began))
		l.sleep(diskProbeInterval)
	}
}

// recordStall records a stall of this machine in the open window, if there is one.
func (l *Load) recordStall(d time.Duration) {
	if w := l.window.Load(); w != nil {
		storeMax(&w.machine, d)
	}
}

// storeMax sets x to d if d is longer.
func storeMax(x *atomic.Int64, d time.Duration) {
	for old := x.Load(); int64(d) > old; old = x.Load() {
		if x.CompareAndSwap(old, int64(d)) {
			return
		}
	}
}
