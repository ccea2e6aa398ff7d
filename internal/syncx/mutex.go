package syncx

import "sync/atomic"

// Mutex is a lock that may be held while a handler waits for something. The zero value is unlocked.
//
// Waiting goroutines block on a channel. With a sync.Mutex, time would stand still in a synctest
// bubble, and a handler that sleeps would never wake up.
type Mutex struct {
	held    atomic.Bool
	waiting atomic.Int32
	wake    atomic.Pointer[chan struct{}] // capacity 1: the lock was released while somebody waited
}

// TryLock takes the lock if it is free and nobody waits for it. It reports whether it has done so.
// A caller that tries all the time cannot keep the lock from those that wait.
func (l *Mutex) TryLock() bool {
	return l.waiting.Load() == 0 && l.held.CompareAndSwap(false, true)
}

// Lock waits for the lock and takes it.
func (l *Mutex) Lock() {
	if l.TryLock() {
		return
	}
	l.waiting.Add(1) // before the next attempt, because Unlock checks it after the release
	defer l.waiting.Add(-1)
	for !l.held.CompareAndSwap(false, true) {
		<-l.woken()
	}
}

// Unlock releases the lock. It panics if the lock is not held.
func (l *Mutex) Unlock() {
	if !l.held.Swap(false) {
		panic("syncx: unlock of a lock that is not held")
	}
	if l.waiting.Load() == 0 {
		return
	}
	select {
	case l.woken() <- struct{}{}:
	default: // somebody has been woken already
	}
}

// woken returns the channel on which goroutines wait. It is made when the first one waits, because
// most locks never have one.
func (l *Mutex) woken() chan struct{} {
	if l.wake.Load() == nil {
		c := make(chan struct{}, 1)
		l.wake.CompareAndSwap(nil, &c)
	}
	return *l.wake.Load()
}
