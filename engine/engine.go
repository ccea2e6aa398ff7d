package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail/engine/core"
	"chainmail/internal/stall"
	"chainmail/internal/syncx"
)

// Store makes copies durable. Apply may take long, but must return when ctx ends. It must not keep
// the list of puts.
type Store interface {
	Apply(ctx context.Context, puts []core.Put, placement *core.Placement) error
}

// Runner runs the handlers of actors. Several workers may call it at the same time, for different
// activations.
//
// Run runs one message. It returns the outcome if it is available immediately. Otherwise it
// returns nil and calls done exactly once, later and from another goroutine. The core waits while
// Run runs, and Run may be called in the goroutine of a caller. Ended tells the Runner that an
// activation has ended.
type Runner interface {
	Run(e *core.Execute, done func(*core.Executed)) *core.Executed
	Ended(e *core.Ended)
}

// Config has the settings of an Engine and the functions that connect it to the rest of the member.
type Config struct {
	Core   core.Config
	Saved  *core.Saved // the content of the store when it was opened
	Store  Store       // nil: state is in memory only
	Runner Runner
	// Send sends messages to another member. They have the same head and lane, and may share a
	// frame (see wire.Append). Send does not block, and must not keep the slice. Deadlines in the
	// messages are relative to now. alone reports that no other message is about to follow. Several
	// workers may call Send and WantPlacement at the same time.
	Send func(ms []core.Message, now core.Time, alone bool)
	// Report submits a report to the log. It is called in a goroutine of its own and may block
	// until ctx ends.
	Report func(ctx context.Context, r core.Report) error
	// WantPlacement asks for the newest placement of the local log. It does not block.
	WantPlacement func()
	// Workers is how many goroutines step cores, 1 to core.Shards. 0: see workersFor.
	Workers int
	Watch   *stall.Watch // detects a core that hangs; nil: nobody does
	Logger  hclog.Logger
	Now     func() time.Time // the member's clock; nil: time.Now
	// Span is called for each core.Span, if Core.Spans is set. It must not block.
	Span func(s *core.Span, began, ended time.Time)
}

const (
	tickEvery = 10 * time.Millisecond
	// maxEffects and maxBytes limit what may wait for the committer. Beyond them, the core waits.
	// Otherwise a disk that is slower than those of the other replicas would fill the memory.
	maxEffects    = 65536
	maxBytes      = 64 << 20
	reportTimeout = 2 * time.Second
)

// Errors of an Engine.
var (
	// ErrClosed is returned for calls after Close.
	ErrClosed = errors.New("engine is closed")
	// ErrStore stops the member: its store failed.
	ErrStore = errors.New("store failed")
	// ErrFull is returned by Tell if too many inputs are queued.
	ErrFull = errors.New("queue is full")
	// ErrMemory stops the member: a page in its memory does not match its checksum.
	ErrMemory = errors.New("memory is damaged")
)

// Engine runs the cores of one member.
//
//	goroutine  started by        ended by  waited for by
//	loops      Start             Close     Close
//	watch      Start             Close     Close
//	committer  Start (a store)   Close     Close
//	reporter   Start             Close     Close
type Engine struct {
	cfg   Config
	log   hclog.Logger
	cores []*core.Core // one for each shard; each is guarded by its worker's lock
	start time.Time
	ctx   context.Context
	stop  context.CancelFunc
	wg    sync.WaitGroup

	workers    []*worker
	aggregator aggregator
	prepares   *prepares
	refused    atomic.Uint64 // messages for which the queue had no room
	served     atomic.Uint64 // batches with work of callers, see notice
	commits    committer
	reports    reporter

	failOnce sync.Once
	failed   chan struct{}
	failure  error
}

// aggregator is the core.Aggregator of this member.
type aggregator struct {
	mu sync.Mutex
	*core.Aggregator
}

// passes reports whether an effect must be carried out, see core.Aggregator.
func (e *Engine) passes(x core.Effect) bool {
	if !core.Concerns(x) {
		return true
	}
	e.aggregator.mu.Lock()
	defer e.aggregator.mu.Unlock()
	return e.aggregator.Passes(e.Now(), x)
}

// Start creates the cores and begins to run them. It answers other members as soon as a placement
// lists its incarnation.
func Start(cfg Config) (*Engine, error) {
	if cfg.Runner == nil || cfg.Send == nil || cfg.Report == nil {
		return nil, errors.New("engine: a runner, a sender and a reporter are needed")
	}
	if cfg.Logger == nil {
		cfg.Logger = hclog.NewNullLogger()
	}
	if cfg.Saved != nil {
		cfg.Saved.Each = syncx.ParallelFor
	}
	cfg.Core.Durable = cfg.Store != nil
	e := &Engine{cfg: cfg, log: cfg.Logger.Named("engine"), prepares: newPrepares(), failed: make(chan struct{})}
	e.start = e.clock()
	e.ctx, e.stop = context.WithCancel(context.Background())
	e.cores, e.aggregator.Aggregator = core.NewShards(cfg.Core, core.Shards, e.Now(), cfg.Saved), core.NewAggregator(core.Shards)
	e.cfg.Saved = nil // it would keep every stored value in memory, also after it was replaced
	n := min(max(cmp.Or(cfg.Workers, workersFor(runtime.GOMAXPROCS(0))), 1), core.Shards)
	for i := range n {
		e.workers = append(e.workers, newWorker(e, i, n))
	}
	e.limit(cfg.Core.Limits)
	e.commits.init(e)
	e.reports.init(e)
	for _, w := range e.workers {
		cfg.Watch.Loop("the engine's loop, which a handler that runs inline can hold up,", w.rounds.Load)
		e.wg.Go(w.loop)
	}
	e.wg.Go(e.watch)
	e.wg.Go(e.reports.run)
	if cfg.Store != nil {
		e.wg.Go(e.commits.run)
	}
	return e, nil
}

// Now returns the time on the clock that the core and the deadlines of messages use.
func (e *Engine) Now() core.Time {
	if e.cfg.Now == nil {
		return core.Time(time.Since(e.start)) // saves a call to Now for every message
	}
	return core.Time(e.cfg.Now().Sub(e.start))
}

func (e *Engine) clock() time.Time {
	if e.cfg.Now == nil {
		return time.Now()
	}
	return e.cfg.Now()
}

// Writes returns how many writes the store has done, and the time that they took.
func (e *Engine) Writes() (n uint64, took time.Duration) {
	return e.commits.writes.Load(), time.Duration(e.commits.took.Load())
}

// Refused returns how many messages of other members were refused because too many were queued, and
// how many because their sender prepared the same key too often.
func (e *Engine) Refused() (full, prepares uint64) {
	return e.refused.Load(), e.prepares.refused.Load()
}

// Failed returns a channel that is closed when this member must stop, for example because its store
// has failed. Err then returns the reason.
func (e *Engine) Failed() <-chan struct{} { return e.failed }

// Err returns why this member must stop, or nil while Failed is open.
func (e *Engine) Err() error {
	select {
	case <-e.failed:
		return e.failure
	default:
		return nil
	}
}

// Fail stops the engine because of an error that the member must not survive. Only the first error
// counts.
func (e *Engine) Fail(err error) {
	e.failOnce.Do(func() {
		e.failure = err
		e.log.Error("this member stops", "member", e.cfg.Core.Self, "error", err)
		e.stop()
		close(e.failed)
	})
}

// Close stops all goroutines and answers the open calls. Their outcome is unknown.
func (e *Engine) Close() error {
	e.stop()
	e.wg.Wait()
	for _, w := range e.workers {
		w.lock.Lock() // waits for the last step
		defer w.lock.Unlock()
	}
	return nil
}

// SetPlacement passes a placement of the local log to the core. Older placements are ignored. lead
// reports that this member leads the log.
func (e *Engine) SetPlacement(v *core.Placement, lead bool) {
	if v != nil {
		e.give(&core.PlacementChanged{Placement: withRings(v), Lead: lead})
	}
}

// Deliver passes messages of another member to the core, in order. They have come in one frame. It
// drops the Prepares of a member that prepares the same key too often. It returns the messages that
// it has not taken, also because too many of that member are queued. The sender sends them again,
// except callers' messages, which must be refused. more reports that another message is about to
// follow. Deliver does not keep the slice, but nobody else may use the messages afterwards. The
// caller must not hold a lock that an Inline handler
// takes, because Deliver may run one (see schedule).
func (e *Engine) Deliver(ms []core.Message, more bool) (refused []core.Message) {
	if len(ms) == 1 {
		if !e.deliver(ms[0], !more) {
			return ms
		}
		return nil
	}
	for _, w := range e.workers {
		refused = append(refused, w.deliver(ms)...)
	}
	return refused
}

// deliver passes one message to the shards that take it. It returns false if it has not taken it.
// alone reports that no other is about to follow.
func (e *Engine) deliver(m core.Message, alone bool) (taken bool) {
	if !e.admit(&m) {
		return false
	}
	in, slow := &core.Recv{Msg: m}, isTransfer(m.Body)
	takers := core.Takers(in, core.Shards)
	for _, w := range e.workers {
		queue := &w.in
		if slow {
			queue = &w.transfers.inbox
		}
		if s := takers & w.shards; s != 0 && queue.offer(item{in: in, shards: s}) {
			taken = true
			w.schedule(alone, slow)
		}
	}
	if !taken {
		e.refused.Add(1)
	}
	return taken
}

// admit makes a message ready for the core, or returns false if it must be dropped.
func (e *Engine) admit(m *core.Message) bool {
	switch b := m.Body.(type) {
	case *core.NewPlacement:
		m.Body = &core.NewPlacement{Placement: withRings(b.Placement)}
	case *core.Prepare:
		return e.prepares.take(m.From, b.Key, e.Now())
	}
	return true
}

// PeerLost tells the core that messages to a member may have been lost.
func (e *Engine) PeerLost(member string) { e.give(&core.PeerLost{Member: member}) }

// AnswersLost tells the core that answers from a member may have been lost.
func (e *Engine) AnswersLost(member string) { e.give(&core.AnswersLost{Member: member}) }

// SetReach tells the core what this member knows about the connections between members.
func (e *Engine) SetReach(r core.Reach) { e.give(&core.ReachChanged{Reach: r}) }

// Behind tells the core that a member knows a newer placement than this member's log.
func (e *Engine) Behind(member string) { e.give(&core.Behind{Member: member}) }

// Drain tells the core to start no new activations on this member.
func (e *Engine) Drain() { e.give(&core.Drain{}) }

// SaveMemory tells the core whether this member has too little memory for more copies.
func (e *Engine) SaveMemory(on bool) { e.give(&core.SaveMemory{On: on}) }

// SetLimits replaces the limits of the core and of its queue.
func (e *Engine) SetLimits(l core.Limits) {
	e.limit(l)
	e.give(&core.SetLimits{Limits: l})
}

// limit sets the limits of what comes to the core.
func (e *Engine) limit(l core.Limits) {
	l = l.WithDefaults()
	e.prepares.maximum.Store(int64(l.Prepares))
	for _, w := range e.workers {
		w.in.limit(l.Pulls)
		w.transfers.limit(l.Pulls)
	}
}

// Do runs f between two steps of the core of a shard, for queries. If ctx or the engine ends before
// f has begun, Do returns an error and f is not run.
func (e *Engine) Do(ctx context.Context, shard int, f func(*core.Core)) error {
	done := make(chan struct{})
	var taken atomic.Bool // by the core, which then runs f, or by Do, which gives up
	e.workers[shard%len(e.workers)].enqueue(item{shards: 1 << shard, do: func(c *core.Core) {
		if taken.CompareAndSwap(false, true) {
			f(c)
			close(done)
		}
	}})
	err := ErrClosed
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		err = ctx.Err()
	case <-e.ctx.Done():
	}
	if taken.CompareAndSwap(false, true) {
		return err
	}
	<-done
	return nil
}

// Each runs f for the core of each shard, one after the other. Other steps may come between.
func (e *Engine) Each(ctx context.Context, f func(*core.Core)) error {
	for i := range e.cores {
		if err := e.Do(ctx, i, f); err != nil {
			return err
		}
	}
	return nil
}

// With runs f for the core that is responsible for a key. See Do.
func (e *Engine) With(ctx context.Context, k core.Key, f func(*core.Core)) error {
	return e.Do(ctx, core.ShardOf(k, core.Shards), f)
}

// Stats returns the numbers of all cores together.
func (e *Engine) Stats(ctx context.Context) (s core.Stats, err error) {
	n := 0
	err = e.Each(ctx, func(c *core.Core) {
		if n++; n == 1 {
			s = c.Stats()
		} else {
			s.Add(c.Stats())
		}
	})
	return s, err
}

// Copies lists copies of all shards, as core.Core.Copies does for one.
func (e *Engine) Copies(ctx context.Context, typ, prefix, after string, limit int, without []string) (out core.Listing, err error) {
	first := true
	err = e.Each(ctx, func(c *core.Core) {
		x := c.Copies(typ, prefix, after, limit, without)
		out.Copies = append(out.Copies, x.Copies...)
		if x.More && (!out.More || x.Next < out.Next) { // the names beyond are not complete
			out.Next, out.More = x.Next, true
		}
		if first {
			out.Standing, first = x.Standing, false
		}
		out.Standing = out.Standing.And(x.Standing)
	})
	slices.SortFunc(out.Copies, func(a, b core.ListedCopy) int { return strings.Compare(a.Key.Name, b.Key.Name) })
	if out.More {
		out.Copies = slices.DeleteFunc(out.Copies, func(x core.ListedCopy) bool { return x.Key.Name > out.Next })
	}
	if len(out.Copies) > limit {
		out.Copies, out.Next, out.More = out.Copies[:limit], out.Copies[limit-1].Key.Name, true
	}
	return out, err
}

// carryOut carries out an effect that need not wait for the disk. It queues any other effect for
// the committer, in order.
func (w *worker) carryOut(x core.Effect) {
	switch x := x.(type) {
	case *core.Execute:
		if done := w.cfg.Runner.Run(x, w.executed); done != nil {
			w.local = append(w.local, done)
		}
	case *core.GrantLease:
		if r, ok := w.cfg.Runner.(interface{ GrantLease(*core.GrantLease) }); ok {
			r.GrantLease(x)
		}
	case *core.RevokeLeases:
		if r, ok := w.cfg.Runner.(interface{ RevokeLeases(*core.RevokeLeases) }); ok {
			r.RevokeLeases(x)
		}
	case *core.Ended:
		w.cfg.Runner.Ended(x)
	case *core.WantPlacement:
		if w.cfg.WantPlacement != nil {
			w.cfg.WantPlacement()
		}
	case *core.Corrupt:
		w.Fail(fmt.Errorf("%w: a page of the %s of %s, stamp %s, does not match its checksum on member %s: test its memory before you start it again",
			ErrMemory, x.What, x.Key.Hashed(), x.Stamp, w.cfg.Core.Self))
	case *core.Span:
		w.cfg.Span(x, w.start.Add(time.Duration(x.Began)), w.start.Add(time.Duration(x.Ended)))
	case *core.Note:
		w.log.Debug(x.What, "key", x.Key.Hashed(), "peer", x.Peer, "error", x.Text)
	case *core.Reply:
		w.calls.answer(x.ID, x.Result)
	case *core.Persist:
		w.durable.add(x)
	case *core.Report:
		if w.cfg.Store != nil {
			w.durable.add(x)
		} else {
			w.report(x)
		}
	case *core.Send:
		if w.cfg.Store != nil && !core.Early(x) {
			w.durable.add(x)
		} else if w.passes(x) {
			w.sends.add(&x.Msg)
		}
	}
}

// report passes the report of a shard on. The caller has made everything before it durable.
func (e *Engine) report(x *core.Report) {
	if e.passes(x) {
		e.reports.put(*x)
	}
}
