package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/time/rate"

	"chainmail/engine/core"
	"chainmail/engine/kinds"
	"chainmail/internal/calls"
	"chainmail/internal/feeds"
	"chainmail/rpc"
)

// Host runs the actors of one member. It is the engine's Runner. Handlers of one key run one at a
// time. A handler runs on its own goroutine, unless its type is Inline. An Inline handler also
// gets a goroutine if a local read holds the actor's lock, so that the engine does not block.
//
//	goroutine          started by           ended by               waited for by
//	handler            Host.Run             its return             Close
//	Run function       the first message    end of the activation  Close
//	timer message      the timer            the answer             Close
//	idle stream close  the next new stream  the answer             Close
//	OnDeactivate       Ended                its return             Close
type Host struct {
	cfg   Config
	log   hclog.Logger
	types map[string]*Type
	keys  keyPatterns

	panics   sync.Map      // "type.method" -> *rate.Limiter for its panic log lines
	panicked atomic.Uint64 // handlers that have panicked
	ctx      context.Context
	stop     context.CancelFunc
	wg       sync.WaitGroup

	old sync.Map // type name -> *atomic.Int64; see OldStates

	revokedUntil atomic.Int64 // see RevokeLeases

	mu        sync.RWMutex
	closed    bool
	instances map[uint64]*instance
	byKey     map[core.Key]*instance       // instances of types with LocalReads
	dedup     map[uint64]*kinds.DedupTable // cached large dedup tables of built-in types, by activation
	jobs      map[uint64]*job              // pending Self.Do calls, by job ID
	lastJob   uint64
}

// Config configures a Host.
type Config struct {
	Types        []*Type       // a result of TypesOf
	Caller       *calls.Caller // has the member's ID and limits
	Node         calls.Holder  // makes the calls of actors
	Clock        Clock         // nil: only RevokeLeases limits the age of local reads
	Feeds        *feeds.Keeper // required for prefix watches
	Incoming     []rpc.Interceptor
	Dependencies []any
	Logger       hclog.Logger // nil: nothing is logged
}

// Clock is the engine's clock.
type Clock interface{ Now() core.Time }

// builtin has the handlers of the built-in types, which are pure functions.
var builtin = kinds.Builtin()

// builtinDedup holds the size and retention of the dedup tables of the built-in types.
var builtinDedup = kinds.DedupConfig{Answers: 8, DedupTTL: kinds.DefaultDedupTTL}

// New returns a Host.
func New(cfg Config) *Host {
	h := &Host{cfg: cfg, log: cmp.Or(cfg.Logger, hclog.NewNullLogger()).Named("actor"), types: map[string]*Type{},
		instances: map[uint64]*instance{}, byKey: map[core.Key]*instance{}, dedup: map[uint64]*kinds.DedupTable{}, jobs: map[uint64]*job{}}
	for _, d := range cfg.Types {
		h.types[d.Name] = d
	}
	h.lastJob = rand.Uint64() // random, so that a delayed message from a former owner matches no job here
	h.keys = newKeyPatterns(h.typeNames())
	h.ctx, h.stop = context.WithCancel(context.Background())
	return h
}

// Types returns Config.Types.
func (h *Host) Types() []*Type { return h.cfg.Types }

// Run runs one message. It either returns the outcome, or returns nil and passes the outcome to
// done later.
func (h *Host) Run(e *core.Execute, done func(*core.Executed)) *core.Executed {
	d := h.types[e.Key.Type]
	if e.Method == kinds.RestoreMethod && (d != nil || builtin[e.Key.Type] != nil) {
		return h.restore(d, e)
	}
	if e.Key.Type == core.FeedType {
		return h.runFeed(e, done)
	}
	if d == nil {
		return h.runBuiltin(e, done)
	}
	i := h.instance(d, e)
	if i == nil {
		return failed(e, core.Errorf(core.AppFailed, "member %s is closing", h.cfg.Caller.Self))
	}
	i.lease.Store(nil)
	if d.Inline && i.mu.TryLock() { // the engine must not block on a lock held by a local read
		return i.runToEnd(e, done)
	}
	h.wg.Go(func() {
		growStack(0)
		i.mu.Lock()
		done(i.runToEnd(e, done))
	})
	return nil
}

// runToEnd runs a message and releases mu, which the caller holds. If the handler calls
// runtime.Goexit, as t.FailNow does, runToEnd does not return and passes a failure to done
// instead.
func (i *instance) runToEnd(e *core.Execute, done func(*core.Executed)) (x *core.Executed) {
	defer func() {
		if x != nil {
			i.mu.Unlock()
			return
		}
		i.st = nil // discards the handler's changes; the next message reloads the state
		x = exited(e, i.displayName(e.Method))
		i.mu.Unlock()
		done(x)
	}()
	x = i.run(e)
	x.Pinned = len(i.timers)+len(i.streams) > 0
	return x
}

// exited returns the outcome of a message whose handler called runtime.Goexit.
func exited(e *core.Execute, method string) *core.Executed {
	x := failed(e, core.Errorf(core.AppPanic, "%s of %s ended its goroutine", method, e.Key))
	x.HasSideEffects = true // the handler may already have changed other actors
	return x
}

// instance returns the instance of an activation, creating it if necessary. It returns nil if the
// Host is closed.
func (h *Host) instance(d *Type, e *core.Execute) *instance {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed {
		return nil
	}
	i := h.instances[e.Activation]
	if i == nil {
		i = &instance{h: h, d: d, key: e.Key}
		i.background = Turn{i: i, isBackground: true}
		i.ctx = lazyCtx{Context: h.ctx, of: &i.background}
		h.instances[e.Activation] = i
		if d.LocalReads && len(h.cfg.Incoming)+len(h.cfg.Caller.Outgoing) == 0 { // the fast path would bypass interceptors
			h.byKey[e.Key] = i
		}
	}
	return i
}

// Ended ends the instance of an activation. It cancels its context, and calls OnDeactivate after
// the handler has returned.
func (h *Host) Ended(e *core.Ended) {
	if e.Key.Type == core.FeedType {
		h.cfg.Feeds.Ended(e.Activation)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.dedup, e.Activation)
	i := h.instances[e.Activation]
	if i == nil {
		return
	}
	delete(h.instances, e.Activation)
	if h.byKey[i.key] == i {
		delete(h.byKey, i.key)
	}
	i.ctx.end()
	if !h.closed {
		h.wg.Go(func() { i.end(e.Reason) })
	}
}

// Interrupt cancels the contexts of the handlers and Run functions that are currently running.
// Later messages run normally. The result of an interrupted handler is processed as usual.
func (h *Host) Interrupt() {
	h.mu.Lock()
	instances := slices.Collect(maps.Values(h.instances))
	h.mu.Unlock()
	for _, i := range instances {
		i.interrupt()
	}
}

// closeTimeout is how long Close waits for handlers that ignore their contexts.
const closeTimeout = 2 * time.Second

// Close cancels all contexts and waits for everything that runs. A handler that does not return is
// abandoned, and Close returns an error.
func (h *Host) Close() error {
	h.mu.Lock()
	h.closed = true
	left := slices.Collect(maps.Values(h.instances))
	h.mu.Unlock()
	h.stop()
	gone := make(chan struct{})
	go func() {
		for _, i := range left {
			i.end("closing")
		}
		h.wg.Wait()
		close(gone)
	}()
	select {
	case <-gone:
		return nil
	case <-time.After(closeTimeout):
		return fmt.Errorf("member %s: handlers did not return within %s after their contexts ended", h.cfg.Caller.Self, closeTimeout)
	}
}

// runBuiltin runs a message of a built-in type. If an interceptor calls runtime.Goexit, runBuiltin
// does not return and passes a failure to done instead.
func (h *Host) runBuiltin(e *core.Execute, done func(*core.Executed)) (x *core.Executed) {
	defer func() {
		if p := recover(); p != nil {
			x = failed(e, core.Errorf(core.AppPanic, "handler of %s panicked on %q: %v", e.Key, e.Method, p))
		} else if x == nil {
			done(exited(e, e.Method))
		}
	}()
	if e.First {
		h.dropDedupTable(e.Activation)
	}
	f := builtin[e.Key.Type]
	if f == nil {
		return failed(e, core.Errorf(core.AppNoMethod, "actor type %q is not known on member %s; register it there",
			e.Key.Type, h.cfg.Caller.Self))
	}
	if e.Method == core.WatchMethod || e.Method == core.OutboxMethod {
		return h.runWatch(h.incomingContext(e), e)
	}
	w, kept := h.builtinDedupTable(e)
	if w != nil {
		if !kept {
			defer w.Free()
		}
		if x := findDuplicate(w, e); x != nil {
			return h.interceptDuplicate(h.incomingContext(e), e, x)
		}
	}
	if len(h.cfg.Incoming) > 0 {
		f = h.interceptBuiltin(f, e)
	}
	body, changes, err := f(e.State, e.Method, e.Body)
	if err != nil {
		return failed(e, err)
	}
	x = e.Outcome()
	x.Body, x.Changes = body, changes
	x = recordRequest(w, e, x, false)
	h.record(e, x)
	return x
}

// incomingContext returns a context with e's metadata, for intercepting a message that has no instance
// and therefore no handler context.
func (h *Host) incomingContext(e *core.Execute) context.Context {
	return context.WithValue(h.ctx, calls.ReceivedMetadata, e.Metadata)
}

// interceptBuiltin returns the handler of a built-in type with the interceptors around it.
func (h *Host) interceptBuiltin(f kinds.Handler, e *core.Execute) kinds.Handler {
	return func(state core.Pages, method string, message []byte) (body []byte, changes []core.Change, err error) {
		err = calls.Intercept(h.incomingContext(e), h.cfg.Incoming, &e.Request, func(context.Context) (err error) {
			body, changes, err = f(state, method, message)
			return err
		})
		return body, changes, err
	}
}

// interceptDuplicate runs the Incoming interceptors for a duplicate request, which is answered with x
// from the dedup table instead of being run. Otherwise a caller that the interceptors reject could
// obtain the answer to another caller's request.
func (h *Host) interceptDuplicate(ctx context.Context, e *core.Execute, x *core.Executed) (out *core.Executed) {
	if len(h.cfg.Incoming) == 0 {
		return x
	}
	defer func() {
		if p := recover(); p != nil {
			out = failed(e, core.Errorf(core.AppPanic, "an interceptor of %s of %s panicked: %v", e.Method, e.Key, p))
			out.HasSideEffects = true
		}
	}()
	allowed := false
	err := calls.Intercept(ctx, h.cfg.Incoming, &e.Request, func(context.Context) error {
		if allowed = true; x.AppCode != 0 {
			return &core.AppError{Code: x.AppCode, Text: x.Text}
		}
		return nil
	})
	switch {
	case allowed && (err == nil || x.AppCode != 0):
		return x
	case e.Generated: // an automatic retry: a plain rejection would wrongly tell the caller that nothing changed
		return failed(e, core.Errorf(core.AppUnknown,
			"an interceptor has refused the repeat of a request of %s, which may have taken effect: %v", e.Key, err))
	}
	return refused(e, err)
}

// refused returns the outcome of a message that an interceptor or a watch has failed with err.
func refused(e *core.Execute, err error) *core.Executed {
	x := failed(e, err)
	x.Body = calls.PassOn(err, false)
	return x
}

// checkAnswer returns an error if an answer is too large. It is called before anything is committed. The
// limit also applies to callers on the same member, so that behavior does not depend on where a key is.
func checkAnswer(k core.Key, method string, body []byte) error {
	if maximum := core.MaxStateBytes; len(body) > maximum {
		return core.Errorf(core.AppFailed, "the answer of %s of %s has %d bytes; at most %d are allowed; "+
			"return it in parts, or as a Stream", method, k, len(body), maximum)
	}
	return nil
}

// restore replaces a key's state with one from a backup, and ends the instance that holds the old
// state. d is nil for a built-in type.
func (h *Host) restore(d *Type, e *core.Execute) *core.Executed {
	mem, version := &builtinDedup, 0
	if d != nil {
		version = d.SchemaVersion
		if mem = nil; d.DedupSize >= 0 {
			mem = &kinds.DedupConfig{Answers: d.DedupSize, DedupTTL: d.DedupTTL}
		}
	}
	if mem != nil && e.IdempotencyKey != "" {
		w := kinds.LoadDedupTable(e, *mem)
		defer w.Free()
		if x := findDuplicate(w, e); x != nil {
			return x
		}
	}
	x := kinds.RunRestore(e, mem, version)
	if x.Stop {
		h.Ended(&core.Ended{Activation: e.Activation, Key: e.Key, Reason: x.Reason})
	}
	h.record(e, x)
	return x
}

// dropDedupTable discards the cached dedup table of an activation, because it may include writes that
// were rejected. Most activations have none, so it checks under the read lock first to avoid
// blocking all workers.
func (h *Host) dropDedupTable(activation uint64) {
	h.mu.RLock()
	_, kept := h.dedup[activation]
	h.mu.RUnlock()
	if kept {
		h.mu.Lock()
		delete(h.dedup, activation)
		h.mu.Unlock()
	}
}

// builtinDedupTable returns the dedup table for a key of a built-in type, or nil if the message has no
// idempotency key. kept reports whether the table is cached for later messages; if not, the caller
// must free it.
func (h *Host) builtinDedupTable(e *core.Execute) (w *kinds.DedupTable, kept bool) {
	if e.IdempotencyKey == "" {
		return nil, false
	}
	h.mu.RLock()
	w, kept = h.dedup[e.Activation]
	h.mu.RUnlock()
	if !kept {
		w = kinds.LoadDedupTable(e, builtinDedup) // built outside the lock, which all workers share
		if kept = w.Big(); kept {
			h.mu.Lock()
			h.dedup[e.Activation] = w
			h.mu.Unlock()
		}
	}
	return w, kept
}

// findDuplicate looks e up in the dedup table. It returns nil if the message is new and must run.
// Otherwise it returns the outcome to use instead: the stored answer, or an error.
func findDuplicate(w *kinds.DedupTable, e *core.Execute) *core.Executed {
	refused := func(code uint16, format string, args ...any) *core.Executed {
		x := failed(e, core.Errorf(code, "request %q of %s %s", e.IdempotencyKey, e.Key, fmt.Sprintf(format, args...)))
		x.HasSideEffects = code == core.AppUnknown
		return x
	}
	x, found := w.Find(e)
	switch found {
	case kinds.RanBefore:
		// Not core.AppFailed: that would mean that the changes were undone, but they are committed.
		return refused(core.AppUnknown, "took effect the first time, "+
			"but its answer is no longer kept (only recent answers of up to %d bytes are); read what it changed", kinds.MaxKept)
	case kinds.Another:
		return refused(core.AppKeyReused,
			"was already used for another method or body, so %s was not run; use a new id for each message", e.Method)
	case kinds.Unknown:
		return refused(core.AppUnknown, "was first sent %s ago, which is longer than the key remembers; "+
			"it may have taken effect, so it was not run again; read what it changes", e.Tried)
	case kinds.Full:
		return refused(core.AppDedupFull, "was not run, because the key has no room to remember its id; "+
			"it keeps the ids of the last %s; try again later, or choose a shorter Options.DedupTTL", w.DedupTTL())
	}
	return x
}

// recordRequest records the message in the dedup table w, as part of x.Changes, so that a retry is
// recognized. A message that changed nothing can safely run again and is not recorded. Recording a
// message that changed only other actors costs an extra commit, so it is done only if the caller
// chose the idempotency key. undone means that the handler failed and was rolled back.
func recordRequest(w *kinds.DedupTable, e *core.Execute, x *core.Executed, undone bool) *core.Executed {
	changedOthers := x.HasSideEffects && !undone && !e.Generated
	if w != nil && (len(x.Changes) > 0 || changedOthers) {
		w.Note(e, x)
	}
	return x
}

// deletes reports whether changes delete the whole key.
func deletes(changes []core.Change) bool {
	return slices.ContainsFunc(changes, func(c core.Change) bool { return c.Delete && c.Name == "" })
}

// maxErrorText is the maximum length of an error text on the wire, in bytes.
const maxErrorText = 2 << 10

// failed returns the outcome of a message that has failed with err.
func failed(e *core.Execute, err error) *core.Executed {
	x := &core.Executed{Activation: e.Activation, Seq: e.Seq, AppCode: core.AppFailed, Text: err.Error()}
	if own, ok := errors.AsType[*core.AppError](err); ok {
		x.AppCode = own.Code
	}
	x.Text = x.Text[:min(len(x.Text), maxErrorText)]
	return x
}

// panicLogInterval is the minimum interval between log lines about panics of one method, so that a
// caller cannot flood the log. The caller still gets an error for each panic.
const panicLogInterval = 10 * time.Second

// Panics returns how many messages have ended with a panic.
func (h *Host) Panics() uint64 { return h.panicked.Load() }

// protect recovers from a panic and stores it in *err. It must be deferred.
func (i *instance) protect(what string, err *error) {
	p := recover()
	if p == nil {
		return
	}
	if own, ok := p.(*core.AppError); ok { // a page that cannot be decoded or encoded
		*err = own
		return
	}
	i.h.panicked.Add(1)
	limiter, _ := i.h.panics.LoadOrStore(i.d.Name+"."+i.displayName(what), rate.NewLimiter(rate.Every(panicLogInterval), 1))
	if limiter.(*rate.Limiter).Allow() {
		i.h.log.Error("handler panicked", "member", i.h.cfg.Caller.Self, "key", i.key.Hashed(),
			"error", i.redact(p), "stack", string(debug.Stack()))
	}
	*err = core.Errorf(core.AppPanic, "%s of %s panicked: %v", i.displayName(what), i.key, p)
	if cause, ok := p.(error); ok {
		*err = &withCause{*err, cause} // cause may be the error of a call, and carry its class
	}
}

// growStack grows the stack of a new goroutine to 8 KiB up front. Go grows a stack by copying it,
// which is cheap while the stack is almost empty. Later it would take longer than most handlers
// do.
//
//go:noinline
func growStack(i int) byte {
	var buf [4 << 10]byte
	return buf[i]
}
