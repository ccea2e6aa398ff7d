package engine

import (
	"time"

	"chainmail/engine/core"
)

const (
	// While there are callers, the core rests from transfers for throttleFactor times as long as the
	// last message took, but at most maxThrottleDelay. Otherwise the transfers of all members together
	// would take all processors, and callers would wait for them. If the processors are busy with
	// something else, messages take longer, and so do the rests.
	throttleFactor = 10
	// repairThrottleFactor replaces throttleFactor while keys may lack a replica.
	repairThrottleFactor = 4
	maxThrottleDelay     = 10 * time.Millisecond
)

// transfers has the messages of members that copy many keys. One of them takes the core as
// long as hundreds of others. So each has to wait until nothing else is queued at its worker.
type transfers struct {
	inbox

	// The rest is guarded by worker.lock.
	batch []item      // taken from the queue and not handled yet
	until time.Time   // the core rests until then
	timer *time.Timer // wakes the loop after a rest
	busy  bool        // the member has worked for callers since the last message
}

func (t *transfers) init(workers int) {
	t.inbox.init(workers)
	t.timer = time.NewTimer(0)
}

// isTransfer reports whether a message belongs to a transfer. The pull of a single key does not,
// because a caller waits for it.
func isTransfer(b core.Body) bool {
	switch b := b.(type) {
	case *core.Pull:
		return !b.One
	case *core.Pulled:
		return !b.One
	case *core.Offer, *core.Offered:
		return true
	}
	return false
}

// restAfter returns the length of the rest after a patient message, as a multiple of the time that
// the message took. fragile is the result of core.Core.Fragile.
func restAfter(b core.Body, fragile bool) time.Duration {
	mode := core.PullRefill // offers repair copies too
	switch b := b.(type) {
	case *core.Pull:
		mode = b.Mode
	case *core.Pulled:
		mode = b.Mode
	}
	switch {
	case fragile && mode == core.PullSwitch:
		return 0 // calls and listings may need the member that fills
	case fragile || mode == core.PullRefill:
		return repairThrottleFactor
	}
	return throttleFactor
}

// notice notes whether a batch has work of callers, or another worker has had some. They all need the same
// processors. The caller holds lock.
func (w *worker) notice(batch []item) {
	if serves(batch) {
		w.served.Add(1)
	}
	if n := w.served.Load(); n != w.noticed {
		w.noticed = n
		w.transfers.busy, w.ticks.busy = true, true
	}
}

// serves reports whether some inputs are the work of callers, who would notice a transfer.
func serves(batch []item) bool {
	for _, it := range batch {
		switch in := it.in.(type) {
		case *core.Call, *core.Group:
			return true
		case *core.Recv:
			switch in.Msg.Body.(type) {
			case *core.Ask, *core.Prepare, *core.Accept, *core.Confirm:
				return true
			}
		}
	}
	return false
}

// transfer steps the core with the next message of a transfer, if there is one and no rest. The
// caller holds lock.
func (w *worker) transfer() {
	t := &w.transfers
	if len(t.batch) == 0 {
		t.batch = t.take()
	}
	if len(t.batch) == 0 {
		return
	}
	began := time.Now()
	if left := t.until.Sub(began); left > 0 {
		t.timer.Reset(left)
		return
	}
	next := t.batch[:1]
	t.batch = t.batch[1:]
	var times time.Duration
	m := &next[0].in.(*core.Recv).Msg // read before the work, which frees the message
	endsPull := m.Body.Kind() == core.KindPulled
	if t.busy {
		times = restAfter(m.Body, w.cores[m.Shard].Fragile())
	}
	w.work(next)
	if times > 0 {
		now := time.Now()
		t.until = now.Add(min(times*now.Sub(began), maxThrottleDelay))
	}
	t.busy = false
	for _, x := range w.workers {
		if x == w || endsPull { // for the next message, and for shards that wait to begin a pull
			x.in.wakeLoop()
		}
	}
}
