package engine

// pair joins two workers, so that their messages can share frames. A frame costs its two ends more
// than several messages do. While the second worker has few inputs, the first loop takes them too.
// So a slow Inline handler may hold up both workers.
//
// A worker has the field for the other one set. With an odd number, the last worker has none.
type pair struct{ first, second *worker }

// fewInputs is the number of queued messages from which the second worker of a pair uses its own
// loop. Larger numbers save no more time, and would leave a processor idle.
const fewInputs = 32

func pairUp(workers []*worker) {
	for i := 1; i < len(workers); i += 2 {
		workers[i-1].pair.second, workers[i].pair.first = workers[i], workers[i-1]
	}
}

// rouse wakes a loop for the inputs that are queued. If the first loop of a pair is held up before it
// has borrowed the second worker, the second loop begins at its next tick.
func (w *worker) rouse() {
	if w.pair.first != nil && w.in.len() < fewInputs {
		w = w.pair.first
	}
	w.in.poke()
}

// borrow takes the turn of the second worker of a pair, if that has few inputs. It reports whether it has
// done so. Like help, borrow never waits. The caller holds w's turn.
func (w *worker) borrow() bool {
	second := w.pair.second
	return second != nil && second.in.len() < fewInputs && !w.commits.behind() && second.turn.TryLock()
}

// relieve makes sure that the inputs of the second worker of a pair are taken. If that worker is borrowed
// and has few inputs, relieve steps it, and its messages join those of w. Otherwise its loop is woken.
// relieve reports whether that loop now waits for the turn that w has borrowed.
func (w *worker) relieve(borrowed bool) (waits bool) {
	second := w.pair.second
	if second == nil {
		return false
	}
	n := second.in.len()
	if n == 0 {
		return false
	}
	if !borrowed || n >= fewInputs {
		second.in.poke()
		return borrowed
	}
	second.finish()
	swap := func() { w.sends, second.sends = second.sends, w.sends }
	swap()
	defer swap()
	second.gatherQueued()
	w.durable.takeFrom(&second.durable)
	w.commits.take(&w.durable, false) // before its next turn, to keep its puts in order
	if second.overdue() != 0 {
		second.in.poke()
	}
	return false
}
