package engine

import (
	"cmp"
	"context"
	"fmt"
	"math/bits"
	"sync"
	"time"

	"chainmail/engine/core"
)

// Call is a message for an actor, as Ask and Tell take it. Its Body must not be changed afterwards:
// when Ask has given up, the message may still be queued.
type Call struct {
	core.Request
	Shown string    // the method's name in errors; "": Method
	First time.Time // as in core.Call
}

// fewCalls is the largest number of open calls at which the caller of a new one steps the core
// itself. With more, the loop does it, so that their messages go out together.
const fewCalls = 2

// Ask sends a message to its actor, on whatever member it is, and waits for the answer. If ctx ends
// first, the outcome is unknown. If too many messages are queued on this member, Ask returns
// CodeOverloaded immediately.
func (e *Engine) Ask(ctx context.Context, c Call) (r core.Result, err error) {
	err = e.Exchange(ctx, &c, &r)
	return r, err
}

// Exchange is Ask for callers that have memory for the call and its result. It keeps neither pointer.
func (e *Engine) Exchange(ctx context.Context, c *Call, r *core.Result) error {
	if e.ctx.Err() != nil {
		return ErrClosed
	}
	deadline := e.deadline(ctx)
	in := e.input(c, deadline)
	w, shards := e.workerOf(in)
	answer := w.calls.channel()
	id, n := w.calls.begin(openCall{answer: answer, until: deadline})
	if id == 0 {
		return ErrClosed
	}
	in.ID = id
	if !w.in.offer(item{in: in, shards: shards}) {
		w.calls.take(id)
		*r = e.full()
		return nil
	}
	w.schedule(n <= fewCalls, false)
	if !await(ctx, answer, r) {
		w.giveUp(ctx, id, answer, r)
		return nil
	}
	w.calls.free(answer)
	reuse(in, r.Code)
	return nil
}

// await waits for an answer. It reports false if ctx ends first.
func await(ctx context.Context, answer <-chan core.Result, r *core.Result) bool {
	done := ctx.Done()
	if done == nil { // saves the select
		*r = <-answer
		return true
	}
	select {
	case *r = <-answer:
		return true
	case <-done:
		return false
	}
}

// giveUp ends a call whose context has ended. It waits a moment, because the core answers at the
// deadline, and says more than ctx.Err does.
func (w *worker) giveUp(ctx context.Context, id uint64, answer <-chan core.Result, r *core.Result) {
	select {
	case *r = <-answer:
	case <-time.After(2 * tickEvery):
		w.calls.answer(id, core.Result{Code: core.CodeUnknownOutcome, Text: "the caller gave up: " + ctx.Err().Error()})
		*r = <-answer // this result, or an answer that came just before it
	}
}

func (e *Engine) full() core.Result {
	return core.Result{Code: core.CodeOverloaded, Text: "member " + e.cfg.Core.Self + " has too many messages waiting"}
}

// Start is Ask for a client's call, which nobody here waits for. answer is called once with the result, perhaps
// before Start returns, and must not block. left is the time left for the answer. cancel gives up
// the call, whose outcome is then unknown. After an error, answer is not called.
//
// The call is only queued. Call Flush when no more calls are about to follow.
func (e *Engine) Start(c Call, left time.Duration, answer func(core.Result)) (cancel func(), err error) {
	deadline := e.Now().Add(min(left, core.MaxWait))
	in := e.input(&c, deadline)
	in.Afar = true
	w, shards := e.workerOf(in)
	id, n := w.calls.begin(openCall{reply: answer, in: in, until: deadline})
	if id == 0 {
		return nil, ErrClosed
	}
	in.ID = id
	if !w.in.offer(item{in: in, shards: shards}) {
		w.calls.answer(id, e.full())
		return nil, nil
	}
	w.started.Store(int64(n))
	return func() {
		// Not immediately, or a client that gives up all its calls could fill the core with them.
		time.AfterFunc(giveUpAfter, func() { w.calls.answer(id, core.Result{Code: core.CodeUnknownOutcome, Text: "the caller gave up"}) })
	}, nil
}

// Flush makes the workers take the calls that Start has queued. Without it, they wait for the next
// tick. Like Deliver, it may run an Inline handler.
func (e *Engine) Flush() {
	var own *worker // comes last, because the others must not wait for its step
	for _, w := range e.workers {
		switch n := w.started.Swap(0); {
		case n == 0:
		case n <= fewCalls && own == nil:
			own = w
		default:
			w.in.wakeLoop()
		}
	}
	if own != nil {
		own.schedule(true, false)
	}
}

// giveUpAfter is how much longer a call takes when its caller has given up.
const giveUpAfter = 100 * time.Millisecond

// Tell sends a message to its actor, on whatever member it is, and does not wait. Nobody learns the
// outcome. The deadline of ctx limits when the actor may run the message.
func (e *Engine) Tell(ctx context.Context, c Call) error {
	if e.ctx.Err() != nil {
		return ErrClosed
	}
	in := e.input(&c, e.deadline(ctx))
	w, shards := e.workerOf(in)
	in.ID = w.calls.number()
	if !w.in.offer(item{in: in, shards: shards}) {
		return fmt.Errorf("member %s has too many messages waiting: %w", e.cfg.Core.Self, ErrFull)
	}
	w.schedule(false, false) // the caller of Tell may hold a lock that a handler takes
	return nil
}

func (e *Engine) deadline(ctx context.Context) core.Time {
	if d, ok := ctx.Deadline(); ok {
		return e.Now().Add(min(time.Until(d), core.MaxWait))
	}
	return e.Now().Add(core.DefaultTimeout)
}

// inputs has the memory of calls that were answered.
var inputs = sync.Pool{New: func() any { return new(core.Call) }}

// reuse takes back a call with its answer, if the core has given it up.
func reuse(in *core.Call, code core.Code) {
	if code == core.CodeOK {
		*in = core.Call{}
		inputs.Put(in)
	}
}

func (e *Engine) input(c *Call, deadline core.Time) *core.Call {
	in := inputs.Get().(*core.Call)
	in.Request, in.First, in.Deadline = c.Request, e.first(c), deadline
	return in
}

// workerOf returns the worker that is responsible for a call, and the bit of its key's shard.
func (e *Engine) workerOf(in *core.Call) (w *worker, shards uint64) {
	shards = core.Takers(in, core.Shards)
	return e.workers[bits.TrailingZeros64(shards)%len(e.workers)], shards
}

// first returns Call.First on the engine's clock. A time in the future counts as now.
func (e *Engine) first(c *Call) core.Time {
	if c.First.IsZero() {
		return 0
	}
	ago := min(max(time.Since(c.First), 1), core.MaxWait)
	return cmp.Or(e.Now()-core.Time(ago), -1)
}

// watchEvery is the interval between searches for calls that the core has not answered in time.
const watchEvery = 50 * time.Millisecond

// watch ends calls that the core does not end. A core that waits for its disk must not hold up a
// caller beyond its deadline, and a stopped core answers nobody. A timer for each call would cost
// more than the rest of the call.
func (e *Engine) watch() {
	tick := time.NewTicker(watchEvery)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			for _, w := range e.workers {
				w.calls.expire(e.Now().Add(-2*tickEvery), core.Result{Code: core.CodeUnknownOutcome, Text: "the caller gave up: " + context.DeadlineExceeded.Error()})
			}
		case <-e.ctx.Done():
			for _, w := range e.workers {
				w.calls.end(core.Result{Code: core.CodeUnknownOutcome, Text: "member " + e.cfg.Core.Self + " is closing"})
			}
			return
		}
	}
}

// calls are the open calls of callers at this member. Whoever removes a call sends its answer, so
// each call gets exactly one.
type calls struct {
	mu    sync.Mutex
	last  uint64
	open  map[uint64]openCall // nil once the engine has ended
	spare sync.Pool           // channels of answered calls: empty, and nobody else uses them
}

type openCall struct {
	answer chan core.Result  // capacity 1, so that sending never blocks; nil: reply takes the answer
	reply  func(core.Result) // does not block
	in     *core.Call        // with reply
	until  core.Time
}

func (x openCall) end(r core.Result) {
	if x.reply != nil {
		reuse(x.in, r.Code)
		x.reply(r)
	} else {
		x.answer <- r
	}
}

// begin registers a call and returns how many are open. The id is 0 if the engine has ended.
func (c *calls) begin(x openCall) (id uint64, n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.open == nil {
		return 0, 0
	}
	c.last++
	c.open[c.last] = x
	return c.last, len(c.open)
}

// number returns an id for a message that nobody waits for.
func (c *calls) number() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.last++
	return c.last
}

// channel returns a channel for an answer. free takes it back.
func (c *calls) channel() chan core.Result {
	if answer, ok := c.spare.Get().(chan core.Result); ok {
		return answer
	}
	return make(chan core.Result, 1)
}

func (c *calls) free(answer chan core.Result) { c.spare.Put(answer) }

// take removes a call. It reports whether the call was still open.
func (c *calls) take(id uint64) (x openCall, open bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	x, open = c.open[id]
	delete(c.open, id)
	return x, open
}

func (c *calls) answer(id uint64, r core.Result) {
	if x, open := c.take(id); open {
		x.end(r)
	}
}

func (c *calls) expire(now core.Time, r core.Result) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, x := range c.open {
		if x.until < now {
			delete(c.open, id)
			x.end(r)
		}
	}
}

// end answers all open calls. After it, begin accepts no new ones.
func (c *calls) end(r core.Result) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, x := range c.open {
		x.end(r)
	}
	c.open = nil
}
