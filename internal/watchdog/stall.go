package watchdog

import "sync"

// Disk wraps disk writes, for example to inject faults. It has the same method as machine.Disk.
type Disk interface {
	Write(file string, write func() error) error
}

// Watch detects stalls in one process: it tracks how long each operation, such as a disk write,
// has been running, and how long each event loop has made no progress.
type Watch struct {
	Disk Disk // wraps the writes of Write; may be nil; must be set before the first write

	mu    sync.Mutex
	ops   map[*op]struct{}
	loops []*loop
}

type op struct {
	what string
	age  int
}

type loop struct {
	what       string
	iterations func() uint64
	last       uint64
	age        int
}

// Begin starts to watch an operation that may hang. The argument describes it. The caller calls
// the returned function when the operation has ended.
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
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.ops, o)
	}
}

// Write runs a write to the given file, and watches it so that a hanging disk is detected. The
// argument what describes the write.
func (w *Watch) Write(file, what string, write func() error) error {
	defer w.Begin(what)()
	if w == nil || w.Disk == nil {
		return write()
	}
	return w.Disk.Write(file, write)
}

// Loop registers a loop to watch for progress. iterations returns a counter that changes with each
// iteration of the loop. It must not block.
func (w *Watch) Loop(what string, iterations func() uint64) {
	if w == nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.loops = append(w.loops, &loop{what: what, iterations: iterations, last: iterations()})
}

// Look finds the operation or loop that has been stalled longest, and returns its description and
// its age, or "" and 0 if there is none. The age counts calls of Look since the operation began or
// the loop made progress. The last result reports whether it is a loop, which may merely be short
// of CPU time.
func (w *Watch) Look() (what string, age int, loop bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for o := range w.ops {
		o.age++
		if o.age > age || o.age == age && o.what < what {
			what = o.what
			age = o.age
		}
	}
	for _, l := range w.loops {
		l.age++
		if now := l.iterations(); now != l.last {
			l.last = now
			l.age = 0
		}
		if l.age > age { // on a tie, blame the operation: the loop may be waiting for it
			what = l.what
			age = l.age
			loop = true
		}
	}
	return what, age, loop
}
