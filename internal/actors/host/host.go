package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sync/semaphore"
	"golang.org/x/sync/singleflight"
	"golang.org/x/time/rate"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/actors/messages"
	"chainmail/internal/budget"
	"chainmail/rpc"
)

// Host runs the actors of one member. It is the engine's Runner. Handlers of one key run one at a
// time. Handlers and interceptors of the application run on goroutines of their own, so a slow one
// delays only its key. The engine's goroutine runs only this module's code, such as the type kv.
//
//	goroutine          started by           ended by               waited for by
//	handler            Host.Run             its return             Close
//	Run function       the first message    end of the activation  Close
//	timer message      the timer            the answer             Close
//	delivery call      an endpoint          the answer             Close
//	read of a record   takeLookup           the answer             Close
//	move of outcomes   dispatch, runOnce    enough have moved      Close
//	erasure            resumeErasure        a step that must wait  Close
//	OnDeactivate       Ended                its return             Close
type Host struct {
	cfg   Config
	log   hclog.Logger
	types map[string]*Type
	feeds map[string][]*Feed // by source type
	keys  keyPatterns

	logLimits sync.Map // subject -> *rate.Limiter; see mayLog
	ctx       context.Context
	stop      context.CancelFunc
	wg        sync.WaitGroup

	old           sync.Map // type name -> *atomic.Int64; see OldStates
	indexProblems sync.Map // TYPE/INDEX -> string; see IndexProblem

	stats        Stats
	recordWrites *semaphore.Weighted // see maxRecordWrites
	erasures     *semaphore.Weighted // see maxErasures
	erasing      sync.Map            // the keys for which resumeErasure has started an attempt

	orphanSearches singleflight.Group // see dropOrphans
	searchedAt     sync.Map           // by partition: the placement version of the last loss or restore before its search

	process atomic.Uint64 // see messages.Env.Process
	lastJob atomic.Uint64

	activations sync.Map // ID -> *activation
	attempts    *attempts

	// Only Close locks closing exclusively. It keeps goroutines from starting afterwards.
	closing sync.RWMutex
	closed  bool
}

// Config configures a Host.
type Config struct {
	Types        []*Type       // a result of TypesOf
	Caller       *calls.Caller // has the member's ID and limits
	Node         calls.Holder  // makes the calls of actors
	Peers        Peers         // only workflows need it
	Member       Member
	Clock        Clock         // nil: time.Now
	Retention    time.Duration // of the outcomes of calls with a caller's idempotency key
	Incoming     []rpc.Interceptor
	Dependencies []any
	Logger       hclog.Logger    // nil: nothing is logged
	Outcomes     *budget.Account // for outcomes that were read from their records; nil: no limit
	Messages     *budget.Account // for decoded messages from outside the program; nil: no limit
}

// Clock has the cluster time. member.Clock implements it.
type Clock interface {
	Wall() uint64 // Unix time in nanoseconds
}

// Stats counts what the actors of a member have done.
type Stats struct {
	messages.Stats
	Panics  atomic.Uint64 // handlers that have panicked
	Expired atomic.Uint64 // keys whose TTL has ended

	Events map[Event]*atomic.Uint64 // see Turn.Count; the map itself never changes
}

// Event identifies a counter that an actor type defines for its own metrics, such as the started
// runs of a workflow.
type Event struct{ Type, Name string }

// StepObserver is a test hook that is called after each step of a workflow, so that package
// chainmailtest can crash the run there. It is an optional value in Config.Dependencies.
type StepObserver interface {
	// AfterStep is called before a run continues after a step, also in a replay. id is unique for the step.
	// If the step has just run a function, its result is not committed yet.
	AfterStep(member, id string)
}

// builtin has the handlers of the built-in types, which are pure functions.
var builtin = kinds.Builtin()

// New returns a Host that runs the actors of the types in cfg.
func New(cfg Config) *Host {
	cfg.Outcomes = cmp.Or(cfg.Outcomes, new(budget.Account))
	cfg.Messages = cmp.Or(cfg.Messages, new(budget.Account))
	h := &Host{cfg: cfg, log: cmp.Or(cfg.Logger, hclog.NewNullLogger()).Named("actor"), types: map[string]*Type{},
		feeds: map[string][]*Feed{}, recordWrites: semaphore.NewWeighted(maxRecordWrites),
		erasures: semaphore.NewWeighted(maxErasures)}
	h.stats.Events = map[Event]*atomic.Uint64{}
	for _, d := range withAllDerived(cfg.Types) {
		h.types[d.Name] = d
		if d.Feed != nil {
			h.feeds[d.Feed.Source] = append(h.feeds[d.Feed.Source], d.Feed)
		}
		for _, name := range d.Events {
			h.stats.Events[Event{d.Name, name}] = new(atomic.Uint64)
		}
	}
	h.lastJob.Store(rand.Uint64()) // random, so that a delayed message from a former owner matches no job here
	h.process.Store(rand.Uint64())
	h.attempts = new(attempts)
	h.keys = newKeyPatterns(h.typeNames())
	h.ctx, h.stop = context.WithCancel(context.Background())
	return h
}

// Types returns the application's actor types that this member runs.
func (h *Host) Types() []*Type { return h.cfg.Types }

// Stats returns the counters of what this member's actors have done, such as panics and expiries.
func (h *Host) Stats() *Stats { return &h.stats }

// Now returns the cluster time.
func (h *Host) Now() due.Wall {
	if h.cfg.Clock == nil {
		return due.WallOf(time.Now())
	}
	return due.Wall(h.cfg.Clock.Wall())
}

// Run runs one message for its actor, on behalf of the engine. It either returns the outcome, or
// returns nil and passes the outcome to done later.
func (h *Host) Run(e *protocol.Execute, done func(*protocol.Executed)) *protocol.Executed {
	if e.First && e.Seq > 1 {
		// The core has refused the last changes or acquired an epoch, so cached state may be wrong.
		// Discarding it cannot be left to the actor, which not every message reaches.
		h.invalidate(e.Activation)
	}
	d := h.types[e.Key.Type]
	switch {
	case e.Key.Type == protocol.PreImageType: // it only stores another key's state, and has no actor
		return messages.RunPreImage(e, h.Now())
	case e.Method == protocol.RestoreMethod && h.isOutsidePause(e):
		return failed(e, protocol.Errorf(protocol.AppRetry, "the owner of %s does not know the pause of its restore", e.Key))
	case e.Method == protocol.ErasureMethod:
		return h.runErasure(e)
	case needsOnlyEndpoint(e.Method):
		h.resumeErasure(e)
		// This comes before the expiry, which may need room in the outbox. Only delivery frees it.
		return h.finishWrite(e, h.runEndpoint(h.activation(e), e, nil))
	case e.Method == protocol.MoveOutcomesMethod: // also before the expiry, because it frees room too
		return h.finishWrite(e, h.runMoveOutcomes(e))
	case !h.hasType(e.Key.Type) && h.cfg.Caller.Placements.Placement().IsAbandoned(e.Key.Type):
		return h.runAbandoned(e, done)
	case e.Method == protocol.DueMethod && h.placement().Delivery.AwaitsRestore(): // the core wakes the key again
		return e.Outcome()
	case e.IsReadOnly && due.IsExpired(e.State, h.Now): // the key must be deleted first, which is a write
		return needsEpoch(e)
	case due.IsExpired(e.State, h.Now) && !messages.DelaysExpiry(e.State):
		// No message may see an expired state. The key is deleted, and then the core repeats e.
		// If earlier reminders must run first, dispatch keeps the callers away.
		h.stats.Expired.Add(1)
		return h.finishWrite(e, messages.Expire(e, h.env(nil)))
	case d != nil && d.runsAsSegment(e):
		// Its restore and its delete wait for the key of the log, which a worker of the engine must not do.
	case e.Method == protocol.RestoreMethod && h.hasType(e.Key.Type):
		return h.restore(d, e)
	case (e.Method == protocol.DeleteMethod || e.Method == protocol.EraseMethod) && h.hasType(e.Key.Type):
		return h.runRemoval(d, e)
	case protocol.IsRecordType(e.Key.Type):
		return h.finishWrite(e, h.runRecord(e))
	case d == nil && len(h.cfg.Incoming) == 0: // a built-in type, or an unknown one, which is refused
		return h.runBuiltin(e, builtinActor{Host: h})
	case d == nil:
		// Interceptors are code of the application, which must not run on a worker of the engine.
		a := builtinActor{Host: h, act: h.activation(e)}
		return h.goRun(e, done, func() *protocol.Executed { return h.runBuiltin(e, a) })
	}
	i := h.instance(d, e)
	return h.goRun(e, done, func() *protocol.Executed { return i.runLocked(e) })
}

// goRun passes the outcome of run to done, on a new goroutine. If the application calls runtime.Goexit, as
// t.FailNow does, the outcome is a failure. It returns as Run does.
func (h *Host) goRun(e *protocol.Execute, done func(*protocol.Executed), run func() *protocol.Executed) *protocol.Executed {
	hasStarted := h.goUnlessClosed(func() {
		growStack(0)
		var x *protocol.Executed
		began := time.Now()
		defer func() {
			if x == nil {
				x = h.goexitOutcome(e)
			}
			x.Took = time.Since(began)
			done(x)
		}()
		x = run()
	})
	if !hasStarted {
		return failed(e, protocol.Errorf(protocol.AppFailed, "member %s is closing", h.cfg.Caller.Self))
	}
	return nil
}

// needsEpoch returns the outcome of a message that cannot run in a read-only activation.
func needsEpoch(e *protocol.Execute) *protocol.Executed {
	x := e.Outcome()
	x.Again = true
	return x
}

// hasType reports whether this member knows a type, and so its schema versions and its indexes.
func (h *Host) hasType(typ string) bool {
	return h.types[typ] != nil || builtin[typ] != nil || protocol.IsRecordType(typ)
}

// runLocked runs a message under mu.
func (i *instance) runLocked(e *protocol.Execute) (x *protocol.Executed) {
	i.mu.Lock()
	defer func() {
		if x == nil { // the handler has called runtime.Goexit, so its changes must be discarded
			i.Discard()
		}
		i.mu.Unlock()
	}()
	if i.isStale.Swap(false) {
		i.Discard()
	}
	x = i.h.finishWrite(e, i.h.dispatch(e, i))
	i.removals.Note(e, x.Changes)
	isActive := protocol.IsActive(e.State)
	if isActive && !x.Stop && (protocol.MethodOf(e.Method).RunsStoredWork || hostMethodOf(e.Method).resumesRun) {
		// A key with the @active marker must run. These methods may have run no handler, which
		// would start it, and the core sends no protocol.TouchMethod after them.
		i.startRun()
	}
	x.Pinned = len(i.timers) > 0 // an eviction would lose the timers
	return x
}

// goexitOutcome returns the outcome of a message whose handler called runtime.Goexit.
func (h *Host) goexitOutcome(e *protocol.Execute) *protocol.Executed {
	x := failed(e, protocol.Errorf(protocol.AppPanic, "%s of %s ended its goroutine", displayName(e.Method), e.Key))
	x.HasSideEffects = true // the handler may already have changed other actors
	// As after a crash, the next activation counts the attempt of a message or a reminder.
	h.process.Add(1)
	x.Stop = protocol.MethodOf(e.Method).RunsStoredWork
	x.Reason = stopped
	return x
}

// Interrupt cancels the contexts of the handlers and of the actors' background Run functions that
// are currently running. Later messages run normally. The result of an interrupted handler is
// processed as usual.
func (h *Host) Interrupt() {
	for _, i := range h.instances() {
		i.interrupt()
	}
}

// closeTimeout is how long Close waits for handlers that ignore their contexts.
const closeTimeout = 2 * time.Second

// Close cancels all contexts and waits for everything that runs. A handler that does not return is
// abandoned, and Close returns an error.
func (h *Host) Close() error {
	h.closing.Lock()
	h.closed = true
	instances := h.instances() // those that are created from now on never run a message
	h.closing.Unlock()
	h.stop()
	finished := make(chan struct{})
	go func() {
		for _, i := range instances {
			i.end("closing")
		}
		h.wg.Wait()
		close(finished)
	}()
	select {
	case <-finished:
		return nil
	case <-time.After(closeTimeout):
		return fmt.Errorf("member %s: handlers did not return within %s after their contexts ended",
			h.cfg.Caller.Self, closeTimeout)
	}
}

// incomingContext returns the context for the interceptors of a message that has no handler
// context, such as one for a built-in type. It carries the message's metadata.
func (h *Host) incomingContext(e *protocol.Execute) context.Context {
	return context.WithValue(h.ctx, calls.ReceivedMetadata, e.Metadata)
}

// interceptDuplicate runs the Incoming interceptors for a duplicate request, which is answered with x
// from the dedup table instead of being run. Otherwise a caller that the interceptors reject could
// obtain the answer to another caller's request.
func (h *Host) interceptDuplicate(ctx context.Context, e *protocol.Execute, x *protocol.Executed) (out *protocol.Executed) {
	if len(h.cfg.Incoming) == 0 {
		return x
	}
	defer func() {
		if p := recover(); p != nil {
			out = failed(e, protocol.Errorf(protocol.AppPanic, "an interceptor of %s of %s panicked: %v", e.Method, e.Key, p))
			out.HasSideEffects = true
		}
	}()
	allowed := false
	err := calls.Intercept(ctx, h.cfg.Incoming, &e.Request, func(context.Context) error {
		allowed = true
		if x.AppCode != 0 { // the interceptors see the stored failure as the handler's
			return &protocol.AppError{Code: x.AppCode, Text: x.Text}
		}
		return nil
	})
	switch {
	case allowed && (err == nil || x.AppCode != 0): // they have not turned a success into a failure
		return x
	case e.RequestID != "":
		// This is an automatic retry. A plain rejection would tell the caller that nothing has
		// changed, but the first attempt may have taken effect.
		return failed(e, protocol.Errorf(protocol.AppUnknown,
			"an interceptor has refused the repeat of a request of %s, which may have taken effect: %v", e.Key, err))
	}
	return refused(e, err)
}

// refused returns the outcome of a message that an interceptor or a watch has failed with err.
func refused(e *protocol.Execute, err error) *protocol.Executed {
	x := failed(e, err)
	x.Body = calls.PassOn(err, x.HasSideEffects)
	return x
}

// checkAnswer returns an error if an answer is too large. It is called before anything is committed. The
// limit also applies to callers on the same member, so that behavior does not depend on where a key is.
func checkAnswer(k protocol.Key, method string, body []byte) error {
	if maximum := protocol.MaxStateBytes; len(body) > maximum {
		return protocol.Errorf(protocol.AppFailed, "the answer of %s of %s is %d bytes; at most %d are allowed; "+
			"return it in parts", method, k, len(body), maximum)
	}
	return nil
}

// replaceState runs an operator's write, which bypasses the actor, at most once.
func (h *Host) replaceState(e *protocol.Execute, write func() *protocol.Executed) *protocol.Executed {
	var table *dedup.Table
	if e.RequestID != "" { // a retry must not overwrite later writes
		table = dedup.Load(e, dedup.Answers)
		defer table.Free()
		if x := findDuplicate(table, e); x != nil {
			return x
		}
	}
	x := recordRequest(table, e, write())
	switch {
	case x.Stop: // the old instance's timers and Run function must not act on the new state
		h.Ended(&protocol.Ended{Activation: e.Activation, Key: e.Key, Reason: x.Reason})
	case len(x.Changes) > 0: // a cached dedup table lacks this request
		h.invalidate(e.Activation)
	}
	return x
}

// findDuplicate looks e up in the dedup table. It returns nil if the message is new and must run.
// Otherwise it returns the outcome to use instead: the stored answer, or an error.
func findDuplicate(table *dedup.Table, e *protocol.Execute) *protocol.Executed {
	x, found := table.Find(e)
	switch found {
	case dedup.RanBefore:
		// Not protocol.AppFailed: that would mean that the changes were undone, but they are committed.
		x = failed(e, protocol.Errorf(protocol.AppUnknown, "a request of %s has run before, but its answer is no "+
			"longer kept (only recent answers of up to %d bytes are, until the key is erased); read what it changed",
			e.Key, dedup.MaxKept))
		x.HasSideEffects = true
	case dedup.Unknown:
		// Only the caller knows whether there was another attempt. If not, it sends the request
		// again.
		x = failed(e, protocol.Errorf(protocol.AppTooOld, "a request of %s was first sent %s ago, which is longer than the "+
			"key remembers; it may have taken effect, so it was not run again; read what it changes", e.Key, e.Tried))
	}
	return x
}

// recordRequest passes a message and its outcome to the dedup table, which may be nil. It returns x.
func recordRequest(table *dedup.Table, e *protocol.Execute, x *protocol.Executed) *protocol.Executed {
	if table != nil {
		table.Note(e, x)
	}
	return x
}

// maxErrorText is the maximum length of an error text on the wire, in bytes.
const maxErrorText = 2 << 10

// failed returns the outcome of a message that has failed with err.
func failed(e *protocol.Execute, err error) *protocol.Executed {
	x := &protocol.Executed{Activation: e.Activation, Seq: e.Seq, AppCode: protocol.AppFailed, Text: err.Error()}
	if own, ok := errors.AsType[*protocol.AppError](err); ok {
		x.AppCode = own.Code
	}
	x.Text = x.Text[:min(len(x.Text), maxErrorText)]
	return x
}

// logInterval is the minimum interval between log lines on one subject, such as the panics of one method. So
// callers cannot flood the log.
const logInterval = 10 * time.Second

func (h *Host) mayLog(subject string) bool {
	limiter, _ := h.logLimits.LoadOrStore(subject, rate.NewLimiter(rate.Every(logInterval), 1))
	return limiter.(*rate.Limiter).Allow()
}

// recoverPanic recovers from a panic and stores it in *err. It must be deferred.
func (i *instance) recoverPanic(what string, err *error) {
	p := recover()
	if p == nil {
		return
	}
	if own, ok := p.(*protocol.AppError); ok { // a page that cannot be decoded or encoded
		*err = own
		return
	}
	i.h.stats.Panics.Add(1)
	if i.h.mayLog(i.d.Name + "." + displayName(what)) {
		i.h.log.Error("handler panicked", "member", i.h.cfg.Caller.Self, "key", i.key.Hashed(),
			"error", i.redact(p), "stack", string(debug.Stack()))
	}
	*err = protocol.Errorf(protocol.AppPanic, "%s of %s panicked: %v", displayName(what), i.key, p)
	if cause, ok := p.(error); ok {
		*err = &withCause{*err, cause} // cause may be the error of a call, and carry its class
	}
}

// growStack grows the stack of a new goroutine to 16 KiB up front. Go grows a stack by copying it,
// which is cheap while the stack is almost empty. Later it would take longer than most handlers
// do.
//
//go:noinline
func growStack(i int) byte {
	var buf [8 << 10]byte
	return buf[i]
}
