package engine

import (
	"cmp"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/view"
)

// transfers is a worker's low-priority queue for background work: bulk transfer messages (see
// isTransfer), and the ticks in which cores scan and compare their copies. One of them takes a core
// as long as hundreds of ordinary messages. So they are handled one at a time, each after the
// ordinary queue has been drained, and are throttled while the member serves calls. Messages and
// ticks share the queue, so that neither can starve the other.
type transfers struct {
	inbox

	// The remaining fields are guarded by worker.lock.
	batch    []item // taken from the queue and not handled yet
	hasTick  bool   // a tick is in the queue or in batch
	throttle throttle
	timer    *time.Timer // wakes the loop after a pause
	served   [2]uint64   // Engine.served at the last two ticks, the older one first
}

func (t *transfers) init(workers, cacheBytes int) {
	t.inbox.init(workers, cacheBytes)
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

// noteForeground tells all workers if batch contains foreground work, because they compete for the
// same CPUs.
func (w *worker) noteForeground(batch []item) {
	if hasForeground(batch) {
		w.served.Add(1)
	}
}

// servesCalls reports whether the member has had foreground work since the tick before the last.
// The caller holds w.lock.
func (w *worker) servesCalls() bool { return w.served.Load() != w.transfers.served[0] }

// hasForeground reports whether batch contains foreground work: calls, or the replication requests that
// they cause. An unthrottled transfer would delay these.
func hasForeground(batch []item) bool {
	for _, it := range batch {
		switch in := it.in.(type) {
		case *core.Call, *core.Group:
			return true
		case *core.Recv:
			switch in.Msg.Body.(type) {
			case *protocol.Ask, *protocol.Prepare, *protocol.Accept, *protocol.Confirm, *protocol.Probe:
				return true
			}
		}
	}
	return false
}

// nextTick returns the periodic tick for the worker's cores. While the member serves calls, that
// tick is Busy, and another one for the background work waits with the transfers. The caller holds
// w.lock.
func (w *worker) nextTick() item {
	t := &w.transfers
	t.served = [2]uint64{t.served[1], w.served.Load()}
	isBusy := w.servesCalls()
	if isBusy && !t.hasTick {
		t.hasTick = true
		t.put(item{in: &core.Tick{}, shards: w.shards})
	}
	return item{in: &core.Tick{Busy: isBusy, Wall: w.Wall()}, shards: w.shards}
}

// transfer steps one core with the next queued input, unless there is none or transfers have used
// up their share of the time. The caller holds w.lock.
func (w *worker) transfer() {
	t := &w.transfers
	if len(t.batch) == 0 {
		t.batch = t.take()
	}
	if len(t.batch) == 0 {
		return
	}
	began := time.Now()
	isThrottled := w.servesCalls()
	if left := t.throttle.until.Sub(began); isThrottled && left > 0 {
		t.timer.Reset(left)
		return
	}
	next, shard := popShard(&t.batch)
	if tick, ok := next.in.(*core.Tick); ok {
		tick.Wall = w.Wall()
		t.hasTick = next.shards != 0
	}
	w.work([]item{{in: next.in, shards: 1 << shard}})
	if p := w.cores[shard].Placement(); isThrottled && p != nil {
		t.throttle.charge(began, time.Now(), cmp.Or(p.CPUPercent, view.DefaultCPUPercent))
	}
	w.in.wakeLoop() // for the next input
}
