package engine

import (
	"runtime"
	"sync/atomic"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/syncx"
)

// worker steps the cores of some shards. Workers share the committer, the connections and the
// runner, and never wait for each other.
type worker struct {
	*Engine
	shards    uint64 // a bit for each shard that this worker steps
	calls     calls  // pending calls to keys of these shards
	in        inbox
	transfers transfers
	started   atomic.Int64  // number of pending calls at the last Start; reset to 0 by Flush
	rounds    atomic.Uint64 // iterations of the loop, for the watchdog (Config.Watch)
	lock      syncx.Mutex   // held while a core is stepped; only the loop and Close wait for it, others use TryLock
	alone     bool          // guarded by lock: a single input is being processed, see stepInline
	ticker    *time.Ticker
	isIdle    bool    // guarded by lock: ticker has the interval of idle cores
	sends     outbox  // guarded by lock: messages to other members
	durable   durable // guarded by lock: effects for the committer
	unfinished
	executed func(*protocol.Executed) // returns an outcome to its core; made once, to save allocations
}

// unfinished holds the inputs and effects that a worker has yet to process in its current batch.
// It is guarded by worker.lock.
type unfinished struct {
	batch     []item
	local     []core.Input  // inputs produced by the effects of the current item
	localDone int           // number of elements of local already processed
	out       []core.Effect // effects of the last step
	outDone   int           // number of elements of out already carried out
	effects   int           // carried out since the last turn of transfers
}

// workersFor returns the default number of workers: half the processors, because handlers and
// connections need the rest. Each worker sends frames of its own, so a second one on two processors costs
// a sixth of the row durable/256.
func workersFor(processors int) int { return max(processors/2, 1) }

// newWorker returns worker i of n. Every n-th shard belongs to it.
func newWorker(e *Engine, i, n int) *worker {
	w := &worker{Engine: e, ticker: time.NewTicker(tickEvery)}
	for shard := i; shard < protocol.Shards; shard += n {
		w.shards |= 1 << shard
	}
	w.executed = func(x *protocol.Executed) { e.give(x) }
	w.sends.e = e
	w.calls.open = map[uint64]openCall{}
	w.calls.byKey = map[protocol.Key]int32{}
	w.in.init(n, e.cfg.Core.Budget)
	w.transfers.init(n, e.cfg.Core.Budget)
	w.transfers.hasTwoShares = e.cfg.Workers == 0 && n == 1 && runtime.GOMAXPROCS(0) > 1
	return w
}

// give passes an input to the cores that must process it, by queuing it for their workers.
func (e *Engine) give(in core.Input) {
	takers := core.ShardsOf(in, protocol.Shards)
	for _, w := range e.workers {
		if s := takers & w.shards; s != 0 {
			w.enqueue(item{in: in, shards: s})
		}
	}
}

// giveAll queues the messages that this member has sent to itself, once the writes that they
// waited for are durable.
func (e *Engine) giveAll(ms []protocol.Message) {
	for _, w := range e.workers {
		if g := w.group(ms); len(g.Msgs) > 0 {
			w.enqueue(item{in: g, shards: core.ShardsOf(g, protocol.Shards)})
		}
	}
}

// group returns the messages that are for this worker's shards, as one input.
func (w *worker) group(ms []protocol.Message) *core.Group {
	n := 0
	for i := range ms {
		n += int(w.shards >> ms[i].Shard & 1)
	}
	g := &core.Group{Msgs: make([]protocol.Message, 0, n)}
	for i := range ms {
		if w.shards>>ms[i].Shard&1 != 0 {
			g.Msgs = append(g.Msgs, ms[i])
		}
	}
	return g
}

// deliver queues those messages of a frame that are for this worker's shards. It returns the ones
// that it refused.
func (w *worker) deliver(ms []protocol.Message) (refused []protocol.Message) {
	g := w.group(ms)
	if len(g.Msgs) == 0 {
		return nil
	}
	if !w.in.offer(item{in: g, shards: core.ShardsOf(g, protocol.Shards)}) {
		w.refused.Add(uint64(len(g.Msgs)))
		return g.Msgs
	}
	w.in.wakeLoop()
	return nil
}
