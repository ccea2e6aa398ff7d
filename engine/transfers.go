package engine

import (
	"time"

	"chainmail/engine/core"
)

const (
	// While there are callers, the core rests from transfers for restShare times as long as the
	// last message took, but at most restMost. Otherwise the transfers of all members together
	// would take all processors, and callers would wait for them. If the processors are busy with
	// something else, messages take longer, and so do the rests.
	restShare = 10
	// repairShare replaces restShare for refills and offers. Some keys may lack a replica until these
	// are done.
	repairShare = 4
	restMost    = 10 * time.Millisecond
)

// transfers has the messages of members that copy keys without haste. One of them takes the core as
// long as hundreds of others. So each has to wait until nothing else is queued at its worker.
type transfers struct {
	inbox

	// The rest is guarded by worker.turn.
	batch []item      // taken from the queue and not handled yet
	until time.Time   // the core rests until then
	timer *time.Timer // wakes the loop after a rest
	busy  bool        // the core has worked for callers since the last message
}

func (t *transfers) init(workers int) {
	t.inbox.init(workers)
	t.timer = time.NewTimer(0)
}

// restAfter returns for how many times its own duration the core rests after a message, if there
// are callers. It returns 0 for a message that is not part of a transfer. Callers may wait for
// the pull of a single key, so that does not count as one.
func restAfter(b core.Body) time.Duration {
	switch b := b.(type) {
	case *core.Pull:
		return restAfterPull(b.One, b.Mode)
	case *core.Pulled:
		return restAfterPull(b.One, b.Mode)
	case *core.Offer, *core.Offered:
		return repairShare
	}
	return 0
}

func restAfterPull(one bool, mode core.PullMode) time.Duration {
	switch {
	case one:
		return 0
	case mode == core.PullRefill:
		return repairShare
	}
	return restShare
}

// notice notes whether a batch has work of callers. The caller holds turn.
func (w *worker) notice(batch []item) {
	if serves(batch) {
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
// caller holds turn.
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
	share := restAfter(next[0].in.(*core.Recv).Msg.Body)
	w.work(next)
	if t.busy {
		now := time.Now()
		t.until = now.Add(min(share*now.Sub(began), restMost))
	}
	t.busy = false
	if len(t.batch) > 0 || !t.empty() {
		w.in.poke()
	}
}
