package transport

import (
	"sync/atomic"
	"time"
)

// wakeup keeps a timer running while sockets are read. It ends by itself, at most two time slices
// after the last read.
//
// The runtime's monitor interrupts goroutines that compute for long. In an idle program it sleeps until
// the next timer or the next ordinary system call. So a socket may avoid those calls only while a timer
// is near. Otherwise a goroutine that it wakes could keep the others from running.
type wakeup struct{ state atomic.Int32 }

// States of a wakeup.
const (
	noTimer = iota
	notRead // since the timer was set
	wasRead
)

// timeSlice is how long Go lets a goroutine run while others wait.
const timeSlice = 10 * time.Millisecond

// keep notes a read. It reports whether the timer was running before.
func (t *wakeup) keep() bool {
	if t.state.Load() == wasRead || t.state.Swap(wasRead) != noTimer {
		return true
	}
	t.tick()
	return false
}

func (t *wakeup) tick() {
	if t.state.Add(-1) != noTimer {
		time.AfterFunc(timeSlice, t.tick)
	}
}
