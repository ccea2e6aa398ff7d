package engine

import (
	"time"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
)

const (
	// throttleFactor throttles transfers while the member serves calls. After each transfer
	// message, the worker pauses transfers for throttleFactor times as long as the message took,
	// but at most maxThrottleDelay. Otherwise transfers would use all CPUs and delay calls. The
	// pause adapts to load: on a busy machine messages take longer, and so do the pauses.
	throttleFactor = 10
	// repairThrottleFactor replaces throttleFactor while keys may lack a replica.
	repairThrottleFactor = 4
	maxThrottleDelay     = 50 * time.Millisecond
)

// transfers is a worker's low-priority queue for bulk transfer messages (see isTransfer). One of
// them takes the core as long as hundreds of ordinary messages. So they are handled one at a time,
// each after the ordinary queue has been drained.
type transfers struct {
	inbox

	// The remaining fields are guarded by worker.lock.
	batch []item        // taken from the queue and not handled yet
	until time.Time     // transfers are paused until then
	spent time.Duration // in ticks and overdue work since the last transfer message; they also scan copies
	timer *time.Timer   // wakes the loop after a pause
	busy  bool          // the member has done foreground work since the last transfer message
}

func (t *transfers) init(workers int) {
	t.inbox.init(workers)
	t.timer = time.NewTimer(0)
}

// isTransfer reports whether a message belongs to a transfer or to tombstone GC, which both read many
// copies. The pull of a single key does not, because a caller waits for it.
func isTransfer(b protocol.Body) bool {
	switch b := b.(type) {
	case *protocol.Pull:
		return !b.One
	case *protocol.Pulled:
		return !b.One
	case *protocol.Fetch, *protocol.Fetched, *protocol.Compare, *protocol.Offer, *protocol.Offered, *protocol.Empty,
		*protocol.Emptied, *protocol.Purge:
		return true
	}
	return false
}

// throttleAfter returns how long to pause bulk transfers after a transfer message, as a multiple
// of the time that the message took. The pause is shorter if fragile is true, which means that
// some keys may not tolerate the loss of another replica.
func throttleAfter(b protocol.Body, fragile bool) time.Duration {
	mode := protocol.PullRefill // offers also repair copies, and tombstone GC has to keep up with the calls
	switch b := b.(type) {
	case *protocol.Pull:
		mode = b.Mode
	case *protocol.Pulled:
		mode = b.Mode
	case *protocol.Fetch, *protocol.Fetched:
		mode = protocol.PullSwitch
	}
	switch {
	case fragile && mode == protocol.PullSwitch:
		return 0 // calls and listings may need the filling member for a quorum
	case fragile || mode == protocol.PullRefill:
		return repairThrottleFactor
	}
	return throttleFactor
}

// noteForeground makes the worker throttle transfers and handovers if the member is serving calls:
// if batch contains foreground work, or if another worker has had some since the last check. All
// workers compete for the same CPUs. The caller holds w.lock.
func (w *worker) noteForeground(batch []item) {
	if hasForeground(batch) {
		w.served.Add(1)
	}
	if n := w.served.Load(); n != w.seenServed {
		w.seenServed = n
		w.transfers.busy, w.ticks.busy = true, true
	}
}

// hasForeground reports whether batch contains foreground work: calls, or the replication requests that
// they cause. An unthrottled transfer would delay these.
func hasForeground(batch []item) bool {
	for _, it := range batch {
		switch in := it.in.(type) {
		case *core.Call, *core.Group:
			return true
		case *core.Recv:
			switch in.Msg.Body.(type) {
			case *protocol.Ask, *protocol.Prepare, *protocol.Accept, *protocol.Confirm:
				return true
			}
		}
	}
	return false
}

// transfer steps a core with the next queued bulk transfer message, unless there is none or
// transfers are paused to leave the CPU to calls. The caller holds w.lock.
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
	m := &next[0].in.(*core.Recv).Msg // inspect it before the core takes ownership of it
	endsPull := m.Body.Kind() == protocol.KindPulled
	if t.busy {
		times = throttleAfter(m.Body, w.cores[m.Shard].Fragile())
	}
	w.work(next)
	if times > 0 {
		now := time.Now()
		t.until = now.Add(min(times*(t.spent+now.Sub(began)), maxThrottleDelay))
	}
	t.busy = false
	t.spent = 0
	for _, x := range w.workers {
		if x == w || endsPull { // for the next message, and for shards that wait to begin a pull
			x.in.wakeLoop()
		}
	}
}
