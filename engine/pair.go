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

// rouse wakes a loop for the inputs that are queued. If the first loop of a pair is held up by its
// own inputs, the second loop begins at its next tick.
func (w *worker) rouse() {
	if w.pair.first != nil && w.in.len() < fewInputs {
		w = w.pair.first
	}
	w.in.poke()
}

// borrow returns the second worker of a pair if it has few inputs, or nil. The caller holds w's turn,
// and has to end the turn of the result. Like help, borrow never waits.
func (w *worker) borrow() *worker {
	second := w.pair.second
	if second == nil {
		return nil
	}
	if n := second.in.len(); n >= fewInputs || w.commits.behind() || !second.turn.TryLock() {
		if n > 0 {
			second.in.poke()
		}
		return nil
	}
	return second
}

// relieve steps a borrowed worker with its inputs. Its messages join those of w. It returns false if
// the worker has too many inputs by now, and waits for its turn.
func (w *worker) relieve(second *worker) bool {
	if second == nil {
		return true
	}
	if second.in.len() >= fewInputs {
		second.in.poke()
		return false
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
	return true
}
