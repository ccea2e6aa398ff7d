package engine

import (
	"cmp"
	"math/bits"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/budget"
	"chainmail/internal/view"
)

// transfers is a worker's queue for background work: bulk transfer messages (see isTransfer), and the
// ticks in which cores scan and compare their copies. Messages and ticks share the queue, so that
// neither can starve the other.
//
// Transfers and ordinary inputs take turns. A turn of transfers is short, so that calls do not wait
// long, and is throttled while the member serves calls. A turn of ordinary inputs ends after
// maxEffectsPerTurn, so that transfers get their share under any load.
type transfers struct {
	inbox
	// hasTwoShares is set for the only worker on two or three processors. It also gets the share of time that
	// a second worker would have, or changes would take a third longer (row change/baseline).
	hasTwoShares bool

	// The remaining fields are guarded by worker.lock.
	batch      []item // taken from the queue and not handled yet
	hasTick    bool   // a tick is in the queue or in batch
	turnBudget int    // cost that the current turn may still have; 0 between turns
	throttle   throttle
	timer      *time.Timer // wakes the loop after a pause
	served     [2]uint64   // Engine.served at the last two ticks, the older one first
}

const (
	// costPerTurn ends a turn of transfers, in units of core.Core.Cost. One full message of a transfer
	// costs more, so only trivial inputs share a turn with it.
	costPerTurn = 64
	// maxEffectsPerTurn ordinary effects take about as long as one full message of a transfer.
	maxEffectsPerTurn = 256
)

func (t *transfers) init(workers int, b *budget.Budget) {
	t.inbox.init(workers, b)
	// Throttled transfers wait long in their queue. In a shared account, they would leave no room for writes.
	t.accounts[forPages] = &b.Transfers
	t.timer = time.NewTimer(0)
}

// isTransfer reports whether a message belongs to a transfer or to tombstone GC, which both read many
// copies. The pull of a single key does not, because a caller waits for it. Cheap answers belong to it
// too, or a LossChecked could overtake them.
func isTransfer(b protocol.Body) bool {
	switch b.(type) {
	case *protocol.CopyRanges, *protocol.RangesCopied, *protocol.DiffRanges, *protocol.RangesDiffed,
		*protocol.Fetch, *protocol.Fetched, *protocol.Compare, *protocol.Compared, *protocol.Offer, *protocol.Offered,
		*protocol.TombstoneCheck, *protocol.TombstoneChecked, *protocol.Purge, *protocol.LossCheck, *protocol.LossChecked:
		return true
	}
	return false
}

// continueTransfer queues an input with which a core continues a transfer.
func (e *Engine) continueTransfer(in core.Input) {
	shards := core.ShardsOf(in, protocol.Shards)
	w := e.workers[bits.TrailingZeros64(shards)%len(e.workers)]
	w.transfers.put(item{in: in, shards: shards})
	w.in.wakeLoop()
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
	return item{in: &core.Tick{Busy: isBusy, Wall: w.wall()}, shards: w.shards}
}

// beginTransfers begins a turn of transfers, which worker.finish carries out. The caller holds w.lock.
func (w *worker) beginTransfers() {
	// The calls so far must not wait for it.
	w.sends.flush(nothingFollows)
	if !w.commits.mayDefer(&w.durable) {
		w.commit()
	}
	w.effects = 0
	w.transfers.turnBudget = costPerTurn
}

// transfer steps one core with the next queued input. It ends the turn if there is none, or if transfers
// have used up their share of the time. The caller holds w.lock.
func (w *worker) transfer() {
	t := &w.transfers
	if len(t.batch) == 0 {
		t.batch = t.take()
	}
	if len(t.batch) == 0 {
		t.turnBudget = 0
		return
	}
	now := time.Now()
	isThrottled := w.servesCalls()
	if pause := t.throttle.until.Sub(now); isThrottled && pause > 0 {
		// Transfers pause only in favor of calls. Without calls, they may use all the time.
		t.timer.Reset(pause)
		t.turnBudget = 0
		return
	}
	next, shard := popShard(&t.batch)
	if tick, ok := next.in.(*core.Tick); ok {
		// The tick has waited in the queue, so it gets its time only now.
		tick.Wall = w.wall()
		// nextTick queues no other tick until the last shard has had this one.
		t.hasTick = next.shards != 0
	}
	c := w.cores[shard]
	before := c.Cost()
	w.step(shard, next.in)
	// Each input costs at least 1, so that a turn of trivial inputs ends too.
	cost := 1 + c.Cost() - before
	if p := c.Placement(); isThrottled && p != nil {
		t.throttle.charge(now, time.Duration(cost)*timePerCost, t.percent(p))
	}
	t.turnBudget = max(t.turnBudget-cost, 0)
	if t.turnBudget == 0 {
		w.in.wakeLoop() // for the next turn
	}
}

// percent returns the share of the worker's time that transfers get now, while the member serves calls.
func (t *transfers) percent(p *protocol.Placement) int {
	percent := cmp.Or(p.CPUPercent, view.DefaultCPUPercent)
	mayYield := percent < 100 // otherwise the operator has put the change first
	if t.hasTwoShares {
		percent *= 2
	}
	if mayYield {
		percent = max(int(float64(percent)/max(t.throttle.slowdown, 1)), view.MinCPUPercent)
	}
	return percent
}
