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

// relieve steps the second worker of a pair with its few inputs. The messages that w has gathered
// leave together with the new ones. Like help, relieve never waits. The caller holds turn.
func (w *worker) relieve() {
	other := w.pair.second
	if other == nil {
		return
	}
	n := other.in.len()
	if n == 0 {
		return
	}
	if n >= fewInputs || w.commits.behind() || !other.turn.TryLock() {
		other.in.poke()
		return
	}
	defer other.endTurn()
	other.finish()
	w.sends, other.sends = other.sends, w.sends
	defer other.sends.flush(true) // even if a handler ends this goroutine, to keep w's messages in order
	other.gatherQueued()
	w.durable.takeFrom(&other.durable)
	w.commits.take(&w.durable, false) // before the other's next turn, to keep its puts in order
	if other.overdue() != 0 {
		other.in.poke()
	}
}
