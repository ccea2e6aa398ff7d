package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/budget"
	"chainmail/internal/syncx"
	"chainmail/internal/watchdog"
)

// Store persists the copies of a member, and reads them back for the cores. *store.Store
// implements it.
type Store interface {
	protocol.Storage
	// Begin starts to write puts, and placement unless it is nil. finish returns when they are durable. Both
	// may be slow, but must return when ctx is done. Begin must not retain the puts slice. The engine may
	// begin the next write before it calls finish, but finishes the writes in order.
	Begin(ctx context.Context, puts []protocol.Put, placement *protocol.Placement) (finish func() error, err error)
	Spools
}

// Runner runs the handlers of actors. Several workers may call it at the same time, for different
// activations.
//
// Run handles one message. It returns the outcome if it is available immediately. Otherwise it
// returns nil and calls done exactly once, later and from another goroutine. Run blocks many
// keys until it returns, and may be called on the goroutine of a caller or a connection. So it must not
// wait, nor run code of the application. Ended tells the Runner that an
// activation has ended.
type Runner interface {
	Run(e *protocol.Execute, done func(*protocol.Executed)) *protocol.Executed
	Ended(e *protocol.Ended)
}

// Cluster connects an Engine to the other members and to the Raft log. Several goroutines may call
// its methods concurrently.
type Cluster interface {
	// Send sends messages to another member. They have the same header fields and lane, so they
	// may share a frame (see wire.Append). Send must not block or retain the slice. now is the
	// engine's time, against which deadlines are encoded. alone reports that no other message is
	// about to follow.
	Send(ms []protocol.Message, now protocol.Time, alone bool)
	// Report submits a report to Raft. It is called on a dedicated goroutine and may block until
	// ctx is done.
	Report(ctx context.Context, r core.Report) error
	// WantPlacement reports that another member has a newer placement. It must not block.
	WantPlacement()
}

// Clock is a member's clock. It may be skewed and may drift, but it must not go backwards.
type Clock interface{ Now() time.Time }

// WallClock is the time of day by which keys expire and wake up.
type WallClock interface {
	// DueWall returns the time up to which work is due, as Unix time in nanoseconds. It must not block.
	DueWall() uint64
}

// Config has the settings of an Engine and the parts that connect it to the rest of the member.
type Config struct {
	Core    core.Config
	Saved   protocol.Saved // what Store had when it was opened
	Store   Store
	Runner  Runner
	Cluster Cluster

	// Workers is the number of goroutines that step cores, from 1 to protocol.Shards. 0 means half of
	// GOMAXPROCS, but at least 1.
	Workers int
	Watch   *watchdog.Watch // watchdog that detects a hung core; nil: none
	Logger  hclog.Logger
	Clock   Clock     // nil: time.Now
	Wall    WallClock // nil: Clock
	// Committed, unless it is nil, is called for each protocol.Committed, by several workers at once. It must not block.
	Committed func(*protocol.Committed)
	// Span is called for each core.Span, if Core.Spans is set. It must not block.
	Span func(s *core.Span, began, ended time.Time)
}

const (
	tickEvery     = 10 * time.Millisecond
	reportTimeout = 2 * time.Second
)

// Errors of an Engine.
var (
	// ErrClosed is returned for calls after Close.
	ErrClosed = errors.New("engine is closed")
	// ErrStore is wrapped by the result of Engine.Err if the store has failed.
	ErrStore = errors.New("store failed")
	// ErrMemory is wrapped by the result of Engine.Err if a page in memory does not match its
	// checksum.
	ErrMemory = errors.New("memory is damaged")
)

// Engine runs the cores of one member.
//
//	goroutine  started by        ended by  waited for by
//	loops      Start             Close     Close
//	watch      Start             Close     Close
//	committers Start             Close     Close
//	loaders    Start (Durable)   Close     Close
//	spooler    Start             Close     Close
//	reporter   Start             Close     Close
type Engine struct {
	cfg   Config
	log   hclog.Logger
	cores []*core.Core // one for each shard; each is guarded by its worker's lock
	start time.Time
	ctx   context.Context
	stop  context.CancelFunc
	wg    sync.WaitGroup

	workers     []*worker
	aggregator  aggregator
	assignments assignments
	refused     atomic.Uint64 // messages refused because the queue was full
	served      atomic.Uint64 // number of batches that contained foreground work, see noteForeground
	commits     committer
	loads       loader
	spools      spooler
	reports     reporter

	failOnce sync.Once
	failed   chan struct{}
	failure  error
}

// aggregator merges the reports and placements that each shard's core produces, so that the member
// submits or saves them only once. Its mutex lets all workers share it.
type aggregator struct {
	mu sync.Mutex
	*core.Aggregator
}

// passes reports whether an effect should be carried out or dropped. Only effects for the whole
// member are dropped: one that another shard has already produced, or a report that not all shards
// have made yet.
func (e *Engine) passes(x core.Effect) bool {
	if !core.Concerns(x) {
		return true
	}
	e.aggregator.mu.Lock()
	defer e.aggregator.mu.Unlock()
	return e.aggregator.Passes(x)
}

// Start creates the cores and starts the engine's goroutines. The engine serves other members as
// soon as a placement lists this member's incarnation and current process start. Start returns an
// error if cfg.Store, cfg.Runner or cfg.Cluster is nil.
func Start(cfg Config) (*Engine, error) {
	if cfg.Store == nil || cfg.Runner == nil || cfg.Cluster == nil {
		return nil, errors.New("engine: a Store, a Runner and a Cluster are needed")
	}
	if cfg.Logger == nil {
		cfg.Logger = hclog.NewNullLogger()
	}
	cfg.Core.Budget = cmp.Or(cfg.Core.Budget, new(budget.Budget))
	e := &Engine{cfg: cfg, log: cfg.Logger.Named("engine"), failed: make(chan struct{})}
	e.start = e.clock()
	e.ctx, e.stop = context.WithCancel(context.Background())
	e.cores = core.NewShards(cfg.Core, protocol.Shards, e.Now(), cfg.Store, cfg.Saved)
	e.aggregator.Aggregator = core.NewAggregator(protocol.Shards)
	// A shard belongs to one worker, so further workers would have nothing to step.
	n := min(max(cmp.Or(cfg.Workers, workersFor(runtime.GOMAXPROCS(0))), 1), protocol.Shards)
	for i := range n {
		e.workers = append(e.workers, newWorker(e, i, n))
	}
	e.commits.init(e)
	e.loads.start(e)
	e.spools.start(e)
	e.reports.e, e.reports.wake = e, make(chan struct{}, 1)
	for _, w := range e.workers {
		cfg.Watch.Loop("the engine's loop", w.rounds.Load)
		e.wg.Go(w.loop)
	}
	e.wg.Go(e.watch)
	e.wg.Go(e.reports.run)
	e.wg.Go(e.commits.beginWrites)
	e.wg.Go(e.commits.finishWrites)
	return e, nil
}

// Now returns the time on the clock that the core and the deadlines of messages use.
func (e *Engine) Now() protocol.Time {
	if e.cfg.Clock == nil {
		return protocol.Time(time.Since(e.start)) // saves a call to Now for every message
	}
	return protocol.Time(e.cfg.Clock.Now().Sub(e.start))
}

// wall returns the time for core.Tick.Wall.
func (e *Engine) wall() uint64 {
	if e.cfg.Wall != nil {
		return e.cfg.Wall.DueWall()
	}
	return uint64(max(e.clock().UnixNano(), 0))
}

func (e *Engine) clock() time.Time {
	if e.cfg.Clock == nil {
		return time.Now()
	}
	return e.cfg.Clock.Now()
}

// Writes returns the number of writes to the store, and their total duration.
func (e *Engine) Writes() (n uint64, took time.Duration) {
	return e.commits.writes.Load(), time.Duration(e.commits.took.Load())
}

// Refused returns how many messages from other members were refused because the queue was full.
func (e *Engine) Refused() uint64 { return e.refused.Load() }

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

// Fail stops the engine because of a fatal error, and closes the Failed channel. Only the first
// call has an effect.
func (e *Engine) Fail(err error) {
	e.failOnce.Do(func() {
		e.failure = err
		e.log.Error("this member stops", "member", e.cfg.Core.Self, "error", err)
		e.stop()
		close(e.failed)
	})
}

// Close stops all goroutines and waits for them. Pending calls are answered with
// protocol.CodeUnknownOutcome. It always returns nil.
func (e *Engine) Close() error {
	e.stop()
	e.wg.Wait()
	for _, w := range e.workers {
		w.lock.Lock() // waits for the last step
		defer w.lock.Unlock()
	}
	return nil
}

// StorePromises prepares an orderly Close: the cores store the promises that they hold in memory, and hold
// no further ones. Without it, the next start counts as one after a crash, which is safe but ends the
// activations of this member's keys on all members. It fails as Do does.
func (e *Engine) StorePromises(ctx context.Context) error {
	e.give(&core.Stop{})
	for {
		hasCeiling := false
		if err := e.Each(ctx, func(c *core.Core) { hasCeiling = hasCeiling || c.HasCeiling() }); err != nil || !hasCeiling {
			return err
		}
		syncx.Sleep(ctx, time.Millisecond)
	}
}

// SetPlacement passes a committed placement to the cores. Older placements are ignored.
func (e *Engine) SetPlacement(v *protocol.Placement) {
	if v != nil {
		e.give(&core.PlacementChanged{Placement: e.assignments.prebuild(v, e.cfg.Core.Self)})
	}
}

// Deliver passes the messages of one frame from another member to the cores, in order. more
// reports that another message is about to follow.
//
// It returns the messages that it refused, because their sender has too many queued. The sender
// retransmits protocol messages by itself, but the caller must answer a refused protocol.Ask with an error.
// A refused protocol.Answer still reaches its core, without its body.
//
// Deliver does not retain the slice, but takes ownership of the messages that it accepts. It may
// step a core on the calling goroutine; see stepOrWake.
func (e *Engine) Deliver(ms []protocol.Message, more bool) (refused []protocol.Message) {
	if len(ms) == 1 {
		if e.deliver(ms[0], !more) {
			return nil
		}
		refused = ms
	} else {
		// Transfer messages never share a frame (see wire.Together), so these are all ordinary inputs.
		for _, w := range e.workers {
			refused = append(refused, w.deliver(ms)...)
		}
	}
	for _, m := range refused {
		if answer, ok := m.Body.(*protocol.Answer); ok {
			e.deliverWithoutBody(m, *answer)
		}
	}
	return refused
}

// deliverWithoutBody queues what must be kept of an answer that the inbox has refused. Nobody retransmits an
// answer, so its caller would wait for the deadline. The calls of this member bound the number of these inputs.
func (e *Engine) deliverWithoutBody(m protocol.Message, answer protocol.Answer) {
	if r := answer.Result; len(r.Body) > 0 { // the caller asks again if that is safe
		answer.Result = protocol.Result{Code: protocol.CodeUnknownOutcome, HasSideEffects: true, Version: r.Version,
			Text: "member " + m.To + " had no room for the answer"}
	}
	m.Body = &answer
	e.workers[int(m.Shard)%len(e.workers)].enqueue(item{in: &core.Recv{Msg: m}, shards: 1 << m.Shard})
}

// deliver queues one message for its shard, and reports whether it was accepted. alone reports that no
// other message is about to follow.
func (e *Engine) deliver(m protocol.Message, alone bool) (taken bool) {
	w := e.workers[int(m.Shard)%len(e.workers)]
	queue, isBackground := &w.in, isTransfer(m.Body)
	if isBackground {
		queue = &w.transfers.inbox
	}
	if !queue.offer(item{in: &core.Recv{Msg: m}, shards: 1 << m.Shard}) {
		e.refused.Add(1)
		return false
	}
	// Only the loop runs transfers. If more messages follow, it also batches their answers.
	if alone && !isBackground {
		w.stepOrWake()
	} else {
		w.in.wakeLoop()
	}
	return true
}

// PeerLost tells the core that messages to a member may have been lost.
func (e *Engine) PeerLost(member string) { e.give(&core.PeerLost{Member: member}) }

// AnswersLost tells the core that answers from a member may have been lost.
func (e *Engine) AnswersLost(member string) { e.give(&core.AnswersLost{Member: member}) }

// SetReach tells the core which members can reach each other, as far as this member knows.
func (e *Engine) SetReach(r core.Reach) { e.give(&core.ReachChanged{Reach: r}) }

// SaveMemory tells the cores whether this member is short of memory. While it is, they pause the
// bulk copy of newly gained ranges.
func (e *Engine) SaveMemory(on bool) { e.give(&core.SaveMemory{On: on}) }

// Throttle tells the cores whether the store's compactions are behind. While they are, the cores
// pull ranges only slowly, so that the store does not stall all writes.
func (e *Engine) Throttle(on bool) { e.give(&core.Throttle{On: on}) }

// SetLimits changes the running cores' limits on queued messages, cache memory and the size of keys.
func (e *Engine) SetLimits(l protocol.Limits) { e.give(&core.SetLimits{Limits: l}) }

// Do runs f on the core of a shard, between two steps. It is meant for queries. If ctx is done or
// the engine stops before f has begun, Do returns ctx.Err() or ErrClosed and does not run f. It also
// returns ErrClosed if the core has failed, and the caller must then discard what f has found.
func (e *Engine) Do(ctx context.Context, shard int, f func(*core.Core)) error {
	done := make(chan error, 1)
	var taken atomic.Bool // set by whichever comes first: the worker, to run f, or Do, to give up
	e.workers[shard%len(e.workers)].enqueue(item{shards: 1 << shard, do: func(c *core.Core) {
		if taken.CompareAndSwap(false, true) {
			f(c)
			if c.Failed() {
				done <- ErrClosed
			}
			close(done)
		}
	}})
	err := ErrClosed
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		err = ctx.Err()
	case <-e.ctx.Done():
	}
	if taken.CompareAndSwap(false, true) {
		return err
	}
	// f has begun. Wait for it, or it could write to the caller's variables after Do has returned.
	return <-done
}

// Each runs f on the core of each shard in sequence, as Do does. The cores keep running between
// the calls, so f does not see a consistent snapshot.
func (e *Engine) Each(ctx context.Context, f func(*core.Core)) error {
	for i := range e.cores {
		if err := e.Do(ctx, i, f); err != nil {
			return err
		}
	}
	return nil
}

// With lets f inspect the core of the shard that holds key k, between two steps. It fails as Do
// does.
func (e *Engine) With(ctx context.Context, k protocol.Key, f func(*core.Core)) error {
	return e.Do(ctx, protocol.ShardOf(k, protocol.Shards), f)
}

// Stats returns the combined statistics of all cores.
func (e *Engine) Stats(ctx context.Context) (s core.Stats, err error) {
	n := 0
	err = e.Each(ctx, func(c *core.Core) {
		n++
		if n == 1 {
			s = c.Stats()
		} else {
			s.Add(c.Stats())
		}
	})
	return s, err
}

// Copies returns one batch of a paginated list of the copies that this member stores. It merges
// the copies that match q from all shards, sorted by name in q.Direction.
func (e *Engine) Copies(ctx context.Context, q protocol.CopyQuery) (out protocol.Listing, err error) {
	// Each copy is a read from the store, so ask each shard for only slightly more than limit/Shards. If
	// the keys are distributed unevenly, the result is short and has More set.
	first, limit := true, q.Limit
	compare := q.Direction.Compare
	q.Limit = min(limit, limit/protocol.Shards+16)
	err = e.Each(ctx, func(c *core.Core) {
		x := c.Copies(q)
		out.Copies = append(out.Copies, x.Copies...)
		out.IsPartial = out.IsPartial || x.IsPartial
		if x.More && (!out.More || compare(x.Next, out.Next) < 0) { // this shard has not listed the names after x.Next
			out.Next = x.Next
			out.More = true
		}
		// And needs a real report to begin with, because the zero FillState would stay zero.
		if first {
			out.FillState = x.FillState
			first = false
		}
		out.FillState = out.FillState.And(x.FillState)
	})
	slices.SortFunc(out.Copies, func(a, b protocol.ListedCopy) int { return compare(a.Name, b.Name) })
	if out.More {
		// After out.Next, the names of some shard are missing. The next batch lists that part.
		out.Copies = slices.DeleteFunc(out.Copies, func(x protocol.ListedCopy) bool { return compare(x.Name, out.Next) > 0 })
	}
	if len(out.Copies) > limit {
		out.Copies, out.Next, out.More = out.Copies[:limit], out.Copies[limit-1].Name, true
	}
	return out, err
}

// carryOut carries out an effect that need not wait for the disk. It queues any other effect for
// the committer, in order.
func (w *worker) carryOut(x core.Effect) {
	switch x := x.(type) {
	case *protocol.Execute:
		if done := w.cfg.Runner.Run(x, w.executed); done != nil {
			// The core cannot be stepped yet, because w.out still has effects of its last step.
			w.local = append(w.local, done)
		}
	case *protocol.Committed:
		if w.cfg.Committed != nil {
			w.cfg.Committed(x)
		}
	case *protocol.Ended:
		w.cfg.Runner.Ended(x)
	case *core.WantPlacement:
		w.cfg.Cluster.WantPlacement()
	case *core.Corrupt:
		w.Fail(fmt.Errorf("%w: a page of the %s of %s, stamp %s, does not match its checksum on member %s: "+
			"test its memory before you start it again",
			ErrMemory, x.What, x.Key.Hashed(), x.Stamp, w.cfg.Core.Self))
	case *core.ReadFailed:
		if errors.Is(x.Err, context.Canceled) { // the member is being closed
			w.stop()
		} else {
			w.Fail(fmt.Errorf("%w: %w", ErrStore, x.Err))
		}
	case *core.Load:
		w.loads.add(x.Key)
	case *core.Spool, *core.Ingest:
		w.spools.jobs <- x
	case *core.Resume:
		w.continueTransfer(x)
	case *core.Span:
		w.cfg.Span(x, w.start.Add(time.Duration(x.Began)), w.start.Add(time.Duration(x.Ended)))
	case *core.Note:
		w.log.Debug(x.What, "key", x.Key.Hashed(), "peer", x.Peer, "error", x.Text)
	case *core.Reply:
		// A reply need not wait for the disk. The acknowledgements that it rests on already have.
		w.calls.answer(x.ID, x.Result)
	case *core.Persist:
		w.durable.add(x)
	case *core.Report:
		// A report tells Raft what this member has stored, so it waits for the earlier writes.
		w.durable.add(x)
	case *core.Send:
		// A promise or an acknowledgement must not leave before the disk has what it vouches for.
		// A store in memory survives no crash, so there is nothing to wait for.
		if w.cfg.Core.Durable && !core.Early(x) {
			w.durable.add(x)
		} else {
			w.sends.add(&x.Msg)
		}
	}
}

// report queues a core's report for submission to Raft, once all shards have made the same report.
// The caller must have made all earlier effects durable.
func (e *Engine) report(x *core.Report) {
	if e.passes(x) {
		e.reports.put(*x)
	}
}
