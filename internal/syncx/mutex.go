package syncx

import "sync/atomic"

// Mutex is a lock that may be held while an actor's handler blocks. The zero value is unlocked.
//
// Waiters block on a channel. A goroutine that waits for a sync.Mutex stops virtual time in a
// synctest bubble, so a handler that sleeps while holding the lock would never wake up.
type Mutex struct {
	held    atomic.Bool
	waiting atomic.Int32
	wake    atomic.Pointer[chan struct{}] // capacity 1; Unlock signals a waiter on it
}

// TryLock takes the lock if it is free and has no waiters, and reports whether it did. So repeated
// calls of TryLock cannot starve the goroutines that wait in Lock.
func (l *Mutex) TryLock() bool {
	return l.waiting.Load() == 0 && l.held.CompareAndSwap(false, true)
}

// Lock waits for the lock and takes it.
func (l *Mutex) Lock() {
	if l.TryLock() {
		return
	}
	l.waiting.Add(1) // must precede the next attempt: Unlock reads it after releasing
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
	if l.waiting.Load() != 0 {
		Signal(l.woken())
	}
}

// woken returns the channel on which waiters block. It is allocated lazily, because most locks are
// never contended.
func (l *Mutex) woken() chan struct{} {
	if l.wake.Load() == nil {
		c := make(chan struct{}, 1)
		l.wake.CompareAndSwap(nil, &c)
	}
	return *l.wake.Load()
}
