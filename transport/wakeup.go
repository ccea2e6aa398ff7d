package transport

import (
	"sync/atomic"
	"time"
)

// wakeup keeps a short timer pending while sockets are being read, so that the Go runtime keeps
// preempting goroutines. The timer stops at most two time slices after the last read.
//
// The runtime's monitor thread (sysmon) preempts long-running goroutines. In an idle process it
// sleeps until the next timer or the next ordinary system call. So a socket may use raw system
// calls only while a timer is about to fire. Otherwise the goroutine that handles the data could
// starve the others.
type wakeup struct {
	state    atomic.Int32
	ordinary atomic.Uint32 // counts the reads without a timer
}

// States of the timer that keeps the Go runtime preempting goroutines while sockets are read.
const (
	noTimer = iota
	notRead // the timer is pending, and there was no read since it was set
	wasRead // the timer is pending, and there was a read since it was set
)

// timeSlice is how long the Go scheduler lets a goroutine run before it preempts it.
const timeSlice = 10 * time.Millisecond

// readsPerTimer is how many ordinary reads start the timer. A timer for each heartbeat would cost
// a tenth of the row million/idle.
const readsPerTimer = 32

// allowRawRead reports whether a socket read may use a raw system call, which is safe only if the
// wakeup timer is already pending. It records the read, and starts the timer if necessary.
func (t *wakeup) allowRawRead() bool {
	state := t.state.Load()
	if state == wasRead { // the usual case needs no write to shared memory
		return true
	}
	if state == noTimer && t.ordinary.Add(1)%readsPerTimer != 0 {
		return false
	}
	if previous := t.state.Swap(wasRead); previous != noTimer {
		return true
	}
	t.tick()
	return false
}

// tick moves from wasRead to notRead and sets the timer, or from notRead to noTimer.
func (t *wakeup) tick() {
	if t.state.Add(-1) != noTimer {
		time.AfterFunc(timeSlice, t.tick)
	}
}
