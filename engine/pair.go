package engine

import "chainmail/engine/wire"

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

// rouse wakes a loop for the inputs that are queued. If the first loop of a pair is held up, the
// second loop begins at its next tick, unless its turn is borrowed.
func (w *worker) rouse() {
	if w.pair.first != nil && w.in.len() < fewInputs {
		w = w.pair.first
	}
	w.in.poke()
}

// borrow takes the turn of the second worker of a pair, if that has some inputs but few. It reports
// whether it has done so. Like help, borrow never waits: it wakes the second loop instead.
func (w *worker) borrow() bool {
	second := w.pair.second
	if second == nil {
		return false
	}
	n := second.in.len()
	if n == 0 {
		return false
	}
	if n >= fewInputs || w.commits.behind() || !second.turn.TryLock() {
		second.in.poke()
		return false
	}
	return true
}

// relieve steps the second worker of a pair with its inputs. Its messages join those of w. relieve
// reports whether that worker has work left for its own loop. Both turns must be held.
func (w *worker) relieve() (left bool) {
	second := w.pair.second
	second.finish()
	swap := func() { w.sends, second.sends = second.sends, w.sends }
	swap()
	defer swap()
	second.gatherQueued()
	w.durable.takeFrom(&second.durable)
	w.commits.take(&w.durable, false) // before the second's next turn, to keep its puts in order
	if left = second.overdue() != 0; left {
		second.in.poke()
	}
	return left
}

// crowded reports whether the second worker of the pair should get its turn back. Either it has
// many inputs itself, or it would wait long for those of w.
func (w *worker) crowded() bool {
	return w.in.len() >= wire.Most || w.pair.second.in.len() >= fewInputs
}
