package engine

// pair joins two workers. While the second one has few inputs, the loop of the first one takes them too. The
// messages of both then share their frames. A frame costs its two ends more than several messages do.
//
// Only one of the fields is set, and none for a worker without a partner.
type pair struct{ first, second *worker }

// fewInputs is the number of queued messages from which the second worker of a pair needs its own loop.
const fewInputs = 32

func pairUp(workers []*worker) {
	for i := 1; i < len(workers); i += 2 {
		workers[i-1].pair.second, workers[i].pair.first = workers[i], workers[i-1]
	}
}

// rouse wakes a loop for the inputs that are queued. If the first loop of a pair is held up, the second one
// takes its inputs at its next tick.
func (w *worker) rouse() {
	if w.pair.first != nil && w.in.len() < fewInputs {
		w = w.pair.first
	}
	w.in.poke()
}

// relieve takes a turn of the second worker, if that has inputs. The messages that w has gathered leave with
// those of this turn. Like help, it never waits. The caller holds turn.
func (w *worker) relieve() {
	other := w.pair.second
	if other == nil || other.in.len() == 0 {
		return
	}
	if w.commits.behind() || !other.turn.TryLock() {
		other.in.poke()
		return
	}
	defer other.endTurn()
	other.finish()
	w.sends, other.sends = other.sends, w.sends
	defer other.sends.flush(true) // also if a handler ends this goroutine, or later messages of w would overtake these
	other.batch = other.in.take()
	other.notice(other.batch)
	other.gather()
	other.sends.flush(true)
	w.durable.takeFrom(&other.durable)
	w.commits.take(&w.durable, false) // within the other's turn, or its later puts could overtake these
	if other.overdue() != 0 {
		other.in.poke()
	}
}
