// Package stall detects operations that hang and so cannot report it themselves: a disk write that
// does not return, or an event loop that makes no progress.
//
// The age of an operation is measured in calls of Look, not in wall time. The owner of a Watch
// calls Look at regular intervals. So the time during which the process was suspended does not
// count, and operations get more time on a machine that is too busy to call Look on schedule.
//
// Begin and Loop do nothing on a nil *Watch. All methods are safe for concurrent use.
package stall

import "sync"

// Watch tracks the running operations and the loops of one process.
type Watch struct {
	// Before, if not nil, is called at the start of each operation. Tests block in it to simulate
	// a hang. It must be set before the first operation.
	Before func(what string)

	mu    sync.Mutex
	ops   map[*op]struct{}
	loops []*loop
}

type op struct {
	what  string
	looks int
}

type loop struct {
	what  string
	round func() uint64
	last  uint64
	looks int
}

// Begin records the beginning of an operation. The caller calls end when the operation has ended.
func (w *Watch) Begin(what string) (end func()) {
	if w == nil {
		return func() {}
	}
	o := &op{what: what}
	w.mu.Lock()
	if w.ops == nil {
		w.ops = map[*op]struct{}{}
	}
	w.ops[o] = struct{}{}
	w.mu.Unlock()
	if w.Before != nil {
		w.Before(what)
	}
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.ops, o)
	}
}

// Loop registers a loop to watch for progress. round returns a counter that changes with each
// iteration of the loop. It must not block.
func (w *Watch) Loop(what string, round func() uint64) {
	if w == nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.loops = append(w.loops, &loop{what: what, round: round, last: round()})
}

// Look adds one to the age of every running operation, and of every loop that has made no progress
// since the last call. It returns the description and the age of the oldest of them, or "" and 0
// if there is none. loop reports whether that is a loop, which may merely be short of CPU time.
func (w *Watch) Look() (what string, looks int, loop bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for o := range w.ops {
		o.looks++
		if o.looks > looks || o.looks == looks && o.what < what {
			what, looks = o.what, o.looks
		}
	}
	for _, l := range w.loops {
		l.looks++
		if now := l.round(); now != l.last {
			l.last, l.looks = now, 0
		}
		if l.looks > looks { // on a tie, blame the operation: the loop may be waiting for it
			what, looks, loop = l.what, l.looks, true
		}
	}
	return what, looks, loop
}
