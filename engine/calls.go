package engine

import (
	"cmp"
	"context"
	"math/bits"
	"sync"
	"sync/atomic"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/syncx"
)

// maxInlineCalls is the maximum number of pending calls at which a new caller steps the core inline.
// With more, the loop does it, so that their messages are batched.
const maxInlineCalls = 2

// Ask sends a message to its actor, on whichever member owns it, and waits for the answer. Its Body
// must not be modified afterwards, because the message may still be queued after Ask has returned.
//
// Failures are reported in the result's Code: CodeUnknownOutcome if ctx is done first, and
// CodeOverloaded, immediately, if too many messages are queued on this member. The only error is
// ErrClosed. If ctx has no deadline, the timeout is protocol.DefaultTimeout.
func (e *Engine) Ask(ctx context.Context, q protocol.Request) (r protocol.Result, err error) {
	err = e.Exchange(ctx, &q, time.Time{}, &r)
	return r, err
}

// Exchange sends a message to its actor, waits for the answer and stores it in *r. It fails as Ask
// does, and retains neither pointer. The argument first is the time of the first attempt with q's
// request ID; see core.Call.First.
func (e *Engine) Exchange(ctx context.Context, q *protocol.Request, first time.Time, r *protocol.Result) error {
	if e.ctx.Err() != nil {
		return ErrClosed
	}
	deadline := e.deadline(ctx)
	in := e.input(q, first, deadline)
	w, shard := e.workerOf(in)
	if w.sheds(in, shard) {
		*r = core.Shed(e.cfg.Core.Self)
		return nil
	}
	answer := w.calls.channel()
	// Register the call before it is queued, because the core may answer at once.
	id, n := w.calls.begin(openCall{answer: answer, until: deadline, key: q.Key, shard: shard, countsUntil: e.countsUntil(q)})
	if id == 0 {
		return ErrClosed
	}
	in.ID = id
	if !w.in.offer(item{in: in, shards: 1 << shard}) {
		// No core has seen the call, so none will answer it.
		w.calls.take(id)
		*r = e.full()
		return nil
	}
	// With few calls pending, stepping inline saves a wake-up. With more, the loop batches their messages.
	if n <= maxInlineCalls {
		w.stepOrWake()
	} else {
		w.in.wakeLoop()
	}
	select {
	case *r = <-answer:
	case <-ctx.Done():
		// The channel is reused, so its one answer must be received. Engine.watch soon sends one.
		w.calls.abandon(id, e.Now())
		*r = <-answer
	}
	w.calls.free(answer)
	reuse(in, r.Code)
	return nil
}

func (e *Engine) full() protocol.Result {
	return protocol.Result{Code: protocol.CodeOverloaded, Text: "member " + e.cfg.Core.Self + " has too many messages waiting"}
}

// Start sends a message to its actor and reports the result through a callback, so that a remote
// client's call needs no goroutine. The callback, answer, is called once, possibly before Start
// returns, and must not block. The argument left is the timeout. Calling cancel abandons the call,
// whose outcome is then unknown; cancel is nil if the call was refused immediately. If Start
// returns an error (ErrClosed), answer is not called.
//
// The call is only queued. Call Flush when no more calls are about to follow.
func (e *Engine) Start(q *protocol.Request, first time.Time, left time.Duration, answer func(protocol.Result)) (cancel func(), err error) {
	now := e.Now()
	deadline := now.Add(min(left, protocol.MaxWait))
	in := e.input(q, first, deadline)
	in.ReceivedAt = max(now, 1) // 0 means a local caller
	w, shard := e.workerOf(in)
	if w.sheds(in, shard) {
		answer(core.Shed(e.cfg.Core.Self))
		return nil, nil
	}
	id, n := w.calls.begin(openCall{reply: answer, in: in, until: deadline, key: q.Key, shard: shard, countsUntil: e.countsUntil(q)})
	if id == 0 {
		return nil, ErrClosed
	}
	in.ID = id
	if !w.in.offer(item{in: in, shards: 1 << shard}) {
		// Answer through the table, because Engine.watch may have ended the call already.
		w.calls.answer(id, e.full())
		return nil, nil
	}
	w.started.Store(int64(n))
	return func() { w.calls.abandon(id, e.Now()) }, nil
}

// Flush makes the workers process the calls that Start has queued, which otherwise wait for the
// next tick.
func (e *Engine) Flush() {
	var own *worker // stepped inline, after the other workers have been woken
	for _, w := range e.workers {
		switch n := w.started.Swap(0); {
		case n == 0:
		case n <= maxInlineCalls && own == nil:
			own = w
		default:
			w.in.wakeLoop()
		}
	}
	if own != nil {
		own.stepOrWake()
	}
}

// Tell sends a message to its actor, on whichever member owns it, without waiting. The actor does not
// run the message after the deadline of ctx. Tell sets *r only if too many messages are queued. The
// only error is ErrClosed.
func (e *Engine) Tell(ctx context.Context, q *protocol.Request, first time.Time, r *protocol.Result) error {
	if e.ctx.Err() != nil {
		return ErrClosed
	}
	in := e.input(q, first, e.deadline(ctx))
	w, shard := e.workerOf(in)
	in.ID = w.calls.nextID()
	if !w.in.offer(item{in: in, shards: 1 << shard}) {
		*r = e.full()
		return nil
	}
	w.in.wakeLoop() // the caller may be a Runner that this worker is running
	return nil
}

func (e *Engine) deadline(ctx context.Context) protocol.Time {
	if d, ok := ctx.Deadline(); ok {
		return e.Now().Add(min(time.Until(d), protocol.MaxWait))
	}
	return e.Now().Add(protocol.DefaultTimeout)
}

// inputs is a pool of the structs that carry callers' messages to a core. It saves an allocation
// for each call.
var inputs = sync.Pool{New: func() any { return new(core.Call) }}

// reuse returns an answered call to the inputs pool if it has succeeded. After a failure, the core
// may still refer to it.
func reuse(in *core.Call, code protocol.Code) {
	if code == protocol.CodeOK {
		recycle(in)
	}
}

func recycle(in *core.Call) {
	*in = core.Call{}
	inputs.Put(in)
}

func (e *Engine) input(q *protocol.Request, first time.Time, deadline protocol.Time) *core.Call {
	in := inputs.Get().(*core.Call)
	in.Request, in.First, in.Deadline = *q, e.toEngineTime(first), deadline
	return in
}

// workerOf returns the worker that is responsible for a call, and the shard of its key.
func (e *Engine) workerOf(in *core.Call) (w *worker, shard int) {
	shard = bits.TrailingZeros64(core.ShardsOf(in, protocol.Shards))
	return e.workers[shard%len(e.workers)], shard
}

// maxLoadAge is the age up to which a pending call counts as load. An older one probably waits for
// a slow actor or a quorum, which is no reason to refuse other calls.
const maxLoadAge = time.Second

func (e *Engine) countsUntil(q *protocol.Request) protocol.Time {
	if e.cfg.Core.IsLongPoll(q) {
		return 0
	}
	return e.Now().Add(maxLoadAge)
}

// sheds reports whether to refuse a call because this member is overloaded, and then frees it.
func (w *worker) sheds(in *core.Call, shard int) bool {
	if !w.cores[shard].Sheds(&in.Request, int(w.calls.busyKeys[shard].Load())) {
		return false
	}
	recycle(in)
	return true
}

// toEngineTime converts the time of a first attempt to the engine's clock. A time in the future
// counts as now.
func (e *Engine) toEngineTime(first time.Time) protocol.Time {
	if first.IsZero() {
		return 0
	}
	ago := min(max(time.Since(first), 1), protocol.MaxWait)
	return cmp.Or(e.Now()-protocol.Time(ago), -1)
}

// expiryScanInterval is the interval between scans for calls that the core has not answered in time.
const expiryScanInterval = 50 * time.Millisecond

// watch fails the calls that are overdue or abandoned, and all pending calls when the engine stops. It
// is the only place in this package that enforces deadlines. The core normally answers at the deadline
// with a more specific error, so watch waits two ticks longer. It is needed when the core is blocked on
// the disk or has stopped. It scans periodically, because a timer per call would cost more than the
// rest of the call.
func (e *Engine) watch() {
	gaveUp := protocol.Result{Code: protocol.CodeUnknownOutcome, Text: "the caller gave up: its context ended before the answer came"}
	for {
		select {
		case <-time.After(syncx.UntilNext(expiryScanInterval)):
			for _, w := range e.workers {
				for id, x := range w.calls.takeExpired(e.Now().Add(-2 * tickEvery)) {
					e.give(&core.Abandon{ID: id, Shard: x.shard}) // first, so that a retry finds its place free
					x.end(gaveUp)
				}
			}
		case <-e.ctx.Done():
			for _, w := range e.workers {
				w.calls.end(protocol.Result{Code: protocol.CodeUnknownOutcome, Text: "member " + e.cfg.Core.Self + " is closing"})
			}
			return
		}
	}
}

// calls is the table of a worker's pending calls. Whoever removes a call sends its answer, so each
// call gets exactly one.
type calls struct {
	mu    sync.Mutex
	last  uint64
	open  map[uint64]openCall // nil once the engine has ended
	spare sync.Pool           // pool of empty answer channels

	// The load is measured in keys, because one long mailbox must not make a shard refuse other calls.
	byKey    map[protocol.Key]int32        // the number of open calls that count as load
	busyKeys [protocol.Shards]atomic.Int32 // the number of those keys in each shard
}

type openCall struct {
	answer      chan protocol.Result  // capacity 1, so that sending never blocks; nil if reply is used
	reply       func(protocol.Result) // must not block
	in          *core.Call            // set only if reply is
	until       protocol.Time
	key         protocol.Key
	shard       int
	countsUntil protocol.Time // it is in calls.byKey until then; 0: it is not
}

func (x openCall) end(r protocol.Result) {
	if x.reply != nil {
		reuse(x.in, r.Code)
		x.reply(r)
	} else {
		x.answer <- r
	}
}

// begin registers a call that waits for its answer. It returns the call's id and the number of
// pending calls. The id is 0 if the engine has stopped.
func (c *calls) begin(x openCall) (id uint64, n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.open == nil {
		return 0, 0
	}
	c.last++
	c.open[c.last] = x
	c.count(x, 1)
	return c.last, len(c.open)
}

// count adds a call to the load if n is 1, and subtracts it if n is -1. The caller holds mu.
func (c *calls) count(x openCall, n int32) {
	if x.countsUntil == 0 {
		return
	}
	before := c.byKey[x.key]
	after := before + n
	if after == 0 {
		delete(c.byKey, x.key)
	} else {
		c.byKey[x.key] = after
	}
	if before == 0 || after == 0 {
		c.busyKeys[x.shard].Add(n)
	}
}

// nextID returns an id for a message that nobody waits for.
func (c *calls) nextID() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.last++
	return c.last
}

// channel returns an empty channel on which a caller can wait for its answer. The channel comes
// from a pool, to which the free method returns it.
func (c *calls) channel() chan protocol.Result {
	if answer, ok := c.spare.Get().(chan protocol.Result); ok {
		return answer
	}
	return make(chan protocol.Result, 1)
}

func (c *calls) free(answer chan protocol.Result) { c.spare.Put(answer) }

// take removes a pending call from the table, so that nobody else can answer it. It reports
// whether the call was still pending.
func (c *calls) take(id uint64) (x openCall, open bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	x, open = c.open[id]
	if open {
		delete(c.open, id)
		c.count(x, -1)
	}
	return x, open
}

func (c *calls) answer(id uint64, r protocol.Result) {
	if x, open := c.take(id); open {
		x.end(r)
	}
}

// abandon gives up a call whose caller no longer waits. It moves the deadline to now, so that the
// next expiry scan (Engine.watch) fails the call. The delay keeps a client that cancels all its
// calls from flooding the core with them.
func (c *calls) abandon(id uint64, now protocol.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if x, open := c.open[id]; open {
		x.until = min(x.until, now)
		c.open[id] = x
	}
}

// takeExpired removes and returns the calls whose deadline is before the given time. It also stops
// counting old calls as load.
func (c *calls) takeExpired(before protocol.Time) map[uint64]openCall {
	c.mu.Lock()
	defer c.mu.Unlock()
	expired := map[uint64]openCall{}
	for id, x := range c.open {
		if x.until < before {
			delete(c.open, id)
			c.count(x, -1)
			expired[id] = x
		} else if x.countsUntil != 0 && x.countsUntil < before {
			c.count(x, -1)
			x.countsUntil = 0
			c.open[id] = x
		}
	}
	return expired
}

// end answers all pending calls with r when the engine stops. No new calls are accepted
// afterwards.
func (c *calls) end(r protocol.Result) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, x := range c.open {
		x.end(r)
	}
	c.open = nil
}
