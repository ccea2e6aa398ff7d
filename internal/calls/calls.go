// Package calls makes calls to actors. It validates each call, adds an idempotency key where
// needed, and retries while the outcome is unknown. It turns results into errors whose class tells
// the caller what to do.
//
// The package uses neither Raft nor a store, so that clients outside the cluster can use it too.
package calls

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"strings"
	"sync"
	"time"

	"chainmail/actor"
	"chainmail/coordinator/membership"
	"chainmail/engine"
	"chainmail/engine/core"
	"chainmail/engine/kinds"
	"chainmail/internal/feeds"
	"chainmail/internal/metadata"
)

// Option is an option for one call.
type Option func(*engine.Call)

// ReadLocal implements chainmail.ReadLocal: the owner may answer a read without asking the other
// replicas.
func ReadLocal() Option { return func(c *engine.Call) { c.ReadLocal = true } }

// Once implements chainmail.Once: it sets the call's idempotency key, and the time of its first
// use.
func Once(id string, first time.Time) Option {
	return func(c *engine.Call) { c.IdempotencyKey, c.First, c.Generated = id, first, false }
}

// Caller makes calls. It may be used from any goroutine.
type Caller struct {
	Config
	series [64]kinds.ClientSession // generate idempotency keys; chosen by key hash, so a slow request delays only one session's acknowledgements
}

// Engine delivers messages to their actors, on whichever member they run. It is implemented by
// *engine.Engine and by a client's connections to its cluster.
type Engine interface {
	Exchange(ctx context.Context, c *engine.Call, r *core.Result) error
	Tell(ctx context.Context, c engine.Call) error
}

// Config holds the dependencies of a Caller.
type Config struct {
	Self   string // id of this member
	Engine Engine // finds the owner and follows redirects
	// CopiesBody reports that Engine does not use the body of a message after Exchange has returned.
	CopiesBody bool
	// Start is [engine.Engine.Start]. Only members need it, because they serve clients.
	Start     func(c engine.Call, left time.Duration, answer func(core.Result)) (cancel func(), err error)
	Placement func() *membership.Placement
	Types     []actor.Registered    // the actor types registered in this binary
	Knows     func(typ string) bool // reports whether this binary can run a type
	State     func() int            // returns the maximum size of a key's state, in bytes
	Closing   func() bool           // reports whether new calls are refused
	// Overloaded returns the reason why this member cannot accept a message now, or "".
	Overloaded func(to core.Key, method string) string
	Closed     context.Context // canceled when calls can no longer be answered
	Outgoing   []actor.Interceptor
	Measures   *Measures // nil: nothing is measured
}

// Answer is an actor's answer to a message.
type Answer struct {
	Body []byte
	// Stamp identifies the state that the answer reflects, as version.number.sequence@member.
	// After a write, it is the stamp of that write.
	Stamp   string
	Version uint64 // placement version
}

// AskActor sends a message to an actor and waits for the answer. The typed methods of package actor
// use it. The error is an *Error, or ErrClosed.
func (x *Caller) AskActor(ctx context.Context, c actor.Call) ([]byte, error) {
	e := exchanges.Get().(*exchange)
	defer e.free()
	e.Call, e.how = messageOf(&c), how{once: c.Once, reads: c.Reads, further: c.Further}
	if c.Reserved() {
		return nil, e.rejected(reservedText)
	}
	err := x.send(ctx, e)
	return e.result.Body, err
}

// exchange is a call and its result. Both are large, so they are pooled and passed by pointer.
// Otherwise the stacks of hundreds of callers would evict everything else from the CPU cache.
type exchange struct {
	engine.Call
	how
	result core.Result
}

// how holds the retry properties of a call. If once or reads is set, the call is retried while its
// outcome is unknown.
type how struct {
	once    bool // it has an idempotency key
	reads   bool // it is read-only
	further bool // an earlier part of the same stream was accepted, see actor.Call.Further
}

var exchanges = sync.Pool{New: func() any { return new(exchange) }}

func (e *exchange) free() {
	*e = exchange{}
	exchanges.Put(e)
}

func (e *exchange) rejected(why string) error {
	return &Error{Class: ErrRejected, Type: e.Key.Type, Key: e.Key.Name, Method: cmp.Or(e.Shown, e.Method), Text: why}
}

// send adds an idempotency key if the call needs one, and makes the call through the interceptors.
func (x *Caller) send(ctx context.Context, e *exchange) (err error) {
	if e.Path, err = actor.Path(ctx, e.Key); err != nil {
		return e.rejected(err.Error())
	}
	if e.once && e.IdempotencyKey == "" {
		series := x.seriesOf(e.Key)
		e.IdempotencyKey, e.AckedSeq = series.Begin()
		e.First, e.Generated = time.Time{}, true
		defer series.End(e.IdempotencyKey)
	}
	if len(x.Outgoing) > 0 {
		return x.intercepted(ctx, e)
	}
	return x.sendNow(ctx, e)
}

// intercepted makes the call through the interceptors. It passes them a copy of e, because e is
// pooled and an interceptor may retain its argument.
func (x *Caller) intercepted(ctx context.Context, e *exchange) error {
	own := *e
	err := actor.Intercept(ctx, x.Outgoing, &own.Request, func(ctx context.Context) error { return x.sendNow(ctx, &own) })
	e.result = own.result
	return err
}

func (x *Caller) sendNow(ctx context.Context, e *exchange) (err error) {
	began := x.Measures.begin()
	e.Metadata = metadata.Of(ctx, metadata.Sent)
	if e.once || e.reads {
		err = x.untilKnown(ctx, e)
	} else {
		err = x.ask(ctx, e)
	}
	err = x.returned(ctx, e, err)
	x.Measures.end(&e.Call, began, err)
	return err
}

// returned finishes a call, and returns the error for the caller. If a handler made the call and
// the callee may have changed, returned records that side effect with actor.Reached. That includes
// ErrFailed, because some types keep the changes of a failed handler.
func (x *Caller) returned(ctx context.Context, e *exchange, err error) error {
	if e.Path != nil && !e.reads && (e.result.Left || err == nil || errors.Is(err, ErrUnknownOutcome) || errors.Is(err, ErrFailed)) {
		actor.Reached(ctx)
	}
	return x.because(ctx, err)
}

// oneAttempt is the age up to which a request counts as a first attempt. An older request may have
// been sent before, and the earlier attempt may have taken effect.
const oneAttempt = 100 * time.Millisecond

// untilKnown retries a call while its outcome is unknown. A read that times out fails with
// ErrUnavailable, because it changes nothing.
//
// An attempt may fail with an error that guarantees that it had no effect. That guarantee does not
// cover earlier attempts, which may have taken effect or changed other actors. In that case
// untilKnown returns ErrUnknownOutcome. It does the same for a part of a stream whose earlier
// parts were accepted.
func (x *Caller) untilKnown(ctx context.Context, e *exchange) error {
	began, maybe := time.Now(), !e.reads && (e.further || !e.First.IsZero() && time.Since(e.First) > oneAttempt)
	why := "repeated: "
	if e.further {
		why = "parts before this one were taken: "
	}
	for {
		err := x.ask(ctx, e)
		if err == nil {
			return nil
		}
		var call *Error
		errors.As(err, &call)
		// With an AppCode, the actor itself reported the unknown outcome, so a retry cannot help.
		if call == nil || call.Class != ErrUnknownOutcome || call.AppCode != 0 {
			e.result.Left = e.result.Left || maybe
			if maybe && nothingHappened(err) {
				unknown := &Error{Class: ErrUnknownOutcome, Type: e.Key.Type, Key: e.Key.Name, Method: cmp.Or(e.Shown, e.Method), Version: e.result.Version, AppCode: handlers(call), Text: why + err.Error()}
				if call == nil && errors.Is(err, ErrClosed) { // a closing member refuses calls before x.Closed is canceled
					unknown.Cause = ErrClosed
				}
				return unknown
			}
			return err
		}
		maybe = !e.reads
		if _, bound := ctx.Deadline(); !bound { // all attempts together get the default timeout
			var done context.CancelFunc
			ctx, done = context.WithDeadline(ctx, began.Add(core.DefaultTimeout))
			defer done()
		}
		if ctx.Err() != nil {
			if e.reads {
				call.Class = ErrUnavailable
			}
			return call
		}
		if e.First.IsZero() {
			e.First = began
		}
	}
}

// TellActor sends a message to an actor and does not wait for an answer. The message is delivered
// at most once. After an error, which is an *Error or ErrClosed, the message was not sent.
func (x *Caller) TellActor(ctx context.Context, c actor.Call) error {
	ec := messageOf(&c)
	if c.Reserved() {
		return x.notSent(ErrRejected, &ec, reservedText)
	}
	if len(x.Outgoing) == 0 {
		return x.tellNow(ctx, ec)
	}
	return x.tellIntercepted(ctx, ec)
}

func (x *Caller) tellIntercepted(ctx context.Context, c engine.Call) error {
	return actor.Intercept(ctx, x.Outgoing, &c.Request, func(ctx context.Context) error { return x.tellNow(ctx, c) })
}

func (x *Caller) tellNow(ctx context.Context, c engine.Call) error {
	c.Metadata = metadata.Of(ctx, metadata.Sent)
	err := x.tell(ctx, &c)
	if err == nil {
		actor.Reached(ctx)
	}
	return x.because(ctx, err)
}

func (x *Caller) tell(ctx context.Context, c *engine.Call) error {
	if err := x.validate(c); err != nil {
		return err
	}
	if x.Closed.Err() != nil {
		return ErrClosed
	}
	if err := x.overloaded(ctx, c); err != nil {
		return err
	}
	if ctx.Err() != nil {
		return x.notSent(ErrUnavailable, c, "not sent: %v", ctx.Err())
	}
	err := x.Engine.Tell(ctx, *c)
	switch {
	case errors.Is(err, engine.ErrFull):
		return x.notSent(ErrOverloaded, c, "%v", err)
	case errors.As(err, new(*Error)): // on a client: the error that the member returned
		return err
	case err != nil:
		return ErrClosed
	}
	return nil
}

// overloaded returns ErrOverloaded if this member cannot accept a message now. Calls from handlers
// running on this member are exempt, because letting them finish frees memory.
func (x *Caller) overloaded(ctx context.Context, c *engine.Call) error {
	if why := x.Overloaded(c.Key, c.Method); why != "" && actor.Current(ctx) == nil {
		return x.notSent(ErrOverloaded, c, "%s", why)
	}
	return nil
}

func messageOf(c *actor.Call) engine.Call {
	return engine.Call{Request: c.Request(), Shown: c.Shown, First: c.First}
}

var seed = maphash.MakeSeed()

// seriesOf returns the client session that generates the idempotency keys for calls to k.
func (x *Caller) seriesOf(k core.Key) *kinds.ClientSession {
	return &x.series[maphash.String(seed, k.Name)%uint64(len(x.series))]
}

func (x *Caller) notSent(class error, c *engine.Call, format string, args ...any) error {
	key := shownKey(c)
	short := func(s string, n int) string { return s[:min(len(s), n)] } // the names may be invalid
	return &Error{Class: class, Type: short(key.Type, maxNameBytes), Key: short(key.Name, core.DefaultName),
		Method: short(cmp.Or(c.Shown, c.Method), maxNameBytes), Version: x.Placement().Version, Text: fmt.Sprintf(format, args...)}
}

// shownKey returns the key to name in the errors of a call. For a feed, that is the watched type
// and prefix.
func shownKey(c *engine.Call) core.Key {
	if c.Key.Type != core.FeedType {
		return c.Key
	}
	key, _ := feeds.Watching(&c.Request)
	return key
}

// validate returns an error if a message is invalid and must not be routed. Every message from a
// Node, a client or the HTTP API passes through it, so nothing is ever stored for an invalid key.
func (x *Caller) validate(c *engine.Call) error {
	if err := x.validateType(c); err != nil {
		return err
	}
	bad := func(format string, args ...any) error { return x.notSent(ErrRejected, c, format, args...) }
	maximum := core.MaxStateBytes
	switch {
	case c.Method == kinds.RestoreMethod:
		maximum = kinds.MaxRestoreBytes
	case !strings.HasPrefix(c.Method, "@"): // the parts of a stream have limits of their own
		maximum = min(maximum, x.State())
	}
	size := len(c.Body) + len(c.Method) + len(c.Key.Type)
	to := core.PinnedTo(c.Key)
	switch name := len(c.Key.Name); {
	case name > core.DefaultName && feeds.ForRegistry(&c.Request): // the name of a watch registry contains the prefix
		of, _ := feeds.Watching(&c.Request)
		return bad("the prefix to watch has %d bytes; at most %d are allowed", len(of.Name)-len("*"), membership.MaxPrefix)
	case name == 0 || name > core.DefaultName:
		return bad("key of type %q has %d bytes; 1 to %d are allowed", c.Key.Type, name, core.DefaultName)
	case c.Method == "" || len(c.Method) > maxNameBytes:
		return bad("the name of a method has 1 to %d bytes, not %d", maxNameBytes, len(c.Method))
	case size > maximum:
		return bad("a message of %d bytes; at most %d are allowed", size, maximum)
	case len(c.Metadata) > core.MaxMetadataBytes:
		return bad("metadata of %d bytes; at most %d are allowed", len(c.Metadata), core.MaxMetadataBytes)
	case len(c.IdempotencyKey) > kinds.MaxIdempotencyKeyBytes:
		return bad("an idempotency key of %d bytes; at most %d are allowed", len(c.IdempotencyKey), kinds.MaxIdempotencyKeyBytes)
	case c.IdempotencyKey != "" && !c.Generated && c.First.IsZero():
		return bad("idempotency key %q comes without the time of its first use, so nobody could tell whether the message was run before; add it, time.Now() for a new request", c.IdempotencyKey)
	case x.pinnedType(c.Key.Type) && (to == "" || to == c.Key.Name):
		return bad("keys of a pinned type are written key@member")
	}
	return nil
}

// reservedText is the error text for a call to a reserved type or method, see actor.Call.Reserved.
const reservedText = "types and methods that begin with @ are the engine's own"

// maxNameBytes is the maximum length of a method name that package actor allows. Type names are
// shorter.
const maxNameBytes = 128

// validateType returns an error unless some member has registered the message's actor type.
func (x *Caller) validateType(c *engine.Call) error {
	typ := c.Key.Type
	if typ == core.FeedType {
		of, watches := feeds.Watching(&c.Request)
		if !watches {
			return nil // only the engine sends other messages to feeds
		}
		typ = of.Type
	}
	switch {
	case x.Known(typ):
		return nil
	case len(x.Placement().TypeSets) == 0 && len(typ) <= maxNameBytes:
		return x.notSent(ErrUnavailable, c, "member %s does not have actor type %q, and does not know yet which members do", x.Self, typ)
	}
	return x.notSent(ErrRejected, c, "actor type %.64q is not known on any member; start the members with it", typ)
}

// stopped returns an error if the call must not start: this member is closing or overloaded, ctx
// has ended, or the message is invalid.
func (x *Caller) stopped(ctx context.Context, c *engine.Call) error {
	if x.Closing() && len(c.Path) == 0 { // calls from running handlers are allowed, so that those can finish
		return ErrClosed
	}
	if err := ctx.Err(); err != nil { // checked here, because a local actor would answer regardless
		return x.notSent(ErrUnavailable, c, "not sent: %v", err)
	}
	if err := x.validate(c); err != nil {
		return err
	}
	return x.overloaded(ctx, c)
}

// ask makes one attempt.
func (x *Caller) ask(ctx context.Context, e *exchange) error {
	e.result = core.Result{}
	if err := x.stopped(ctx, &e.Call); err != nil {
		return err
	}
	if x.Engine.Exchange(ctx, &e.Call, &e.result) != nil {
		return ErrClosed
	}
	if e.result.Code == core.CodeOK {
		return nil
	}
	return x.explain(&e.Call, &e.result)
}

// explain converts the result of a failed call into an error.
func (x *Caller) explain(c *engine.Call, r *core.Result) error {
	key, method := shownKey(c), cmp.Or(c.Shown, c.Method)
	if r.Code == core.CodeApp && r.AppCode == actor.CodeNoMethod {
		if ids := x.elsewhere(c.Key.Type, method); len(ids) > 0 && !r.Left {
			return x.notSent(ErrUnavailable, c, "the owner of the key does not have this method yet, only %s has it: try again when the other members run the same program", strings.Join(ids, ", "))
		}
	}
	err := resultError(key, method, *r)
	r.Body = nil // the Body of an error holds only its class code
	return err
}

// Ask sends a message to the actor with a type and key, on whatever member it is, and waits for the
// answer. It waits until ctx ends, or for 5 seconds if ctx has no deadline. The error is an *Error,
// or ErrClosed.
func (x *Caller) Ask(ctx context.Context, typ, key, method string, body []byte, opts ...Option) (Answer, error) {
	return x.call(ctx, how{}, typ, key, method, x.own(body), opts)
}

// Read is like Ask, for a read-only method. It retries while the outcome is unknown. If no answer
// comes in time, the error is ErrUnavailable.
func (x *Caller) Read(ctx context.Context, typ, key, method string, body []byte, opts ...Option) (Answer, error) {
	return x.call(ctx, how{reads: true}, typ, key, method, x.own(body), opts)
}

// Once is like Ask, but the message has an idempotency key. It retries while the outcome is
// unknown, and the message still takes effect only once.
func (x *Caller) Once(ctx context.Context, typ, key, method string, body []byte, opts ...Option) (Answer, error) {
	return x.call(ctx, how{once: true}, typ, key, method, x.own(body), opts)
}

// own returns a copy of body if the Engine or an interceptor may use it after the call has
// returned. Otherwise it returns body itself.
func (x *Caller) own(body []byte) []byte {
	if x.CopiesBody && len(x.Outgoing) == 0 {
		return body
	}
	return bytes.Clone(body)
}

// call does the work of Ask, Read and Once. The caller must not change body afterwards, see own.
func (x *Caller) call(ctx context.Context, h how, typ, key, method string, body []byte, opts []Option) (Answer, error) {
	e := newExchange(h, typ, key, method, body, opts)
	defer e.free()
	if c := (actor.Call{Type: typ, Method: method}); c.Reserved() {
		return Answer{}, e.rejected(reservedText)
	}
	err := x.send(ctx, e)
	a := Answer{Body: e.result.Body, Version: e.result.Version}
	if err == nil {
		a.Stamp = kinds.StampString(e.result.Stamp)
	}
	return a, err
}

func newExchange(h how, typ, key, method string, body []byte, opts []Option) *exchange {
	e := exchanges.Get().(*exchange)
	e.how, e.Key, e.Method, e.Body = h, core.Key{Type: typ, Name: key}, method, body
	for _, o := range opts {
		o(&e.Call)
	}
	return e
}

// Restore sets the pages of a key to those from a snapshot. Unless overwrite is set, a key that
// has a state is left unchanged. It retries like Once.
func (x *Caller) Restore(ctx context.Context, typ, key string, pages map[string][]byte, overwrite bool, opts ...Option) (kinds.Restored, error) {
	e := newExchange(how{once: true}, typ, key, kinds.RestoreMethod, kinds.AppendRestore(nil, pages, overwrite), opts)
	defer e.free()
	e.Shown = "restore"
	if err := x.send(ctx, e); err != nil || len(e.result.Body) != 1 {
		return 0, err
	}
	return kinds.Restored(e.result.Body[0]), nil
}

// KV is the client of the built-in actor type kv, which holds one value for each key.
type KV struct{ x *Caller }

// KV returns the client of the built-in actor type kv.
func (x *Caller) KV() KV { return KV{x} }

// Get returns the value of a key and the stamp of the write that set it. If there is no value, the
// error is ErrNotFound.
func (k KV) Get(ctx context.Context, key string, opts ...Option) (value []byte, stamp string, err error) {
	a, err := k.x.Read(ctx, kinds.KV, key, kinds.Get, nil, opts...)
	if err != nil {
		return nil, "", err
	}
	stamp, value, err = kinds.ParseValue(a.Body)
	return value, stamp, err
}

// Put sets the value of a key, of at most 1 MiB, and returns the stamp of this write.
func (k KV) Put(ctx context.Context, key string, value []byte, opts ...Option) (stamp string, err error) {
	a, err := k.x.Once(ctx, kinds.KV, key, kinds.Put, value, opts...)
	return a.Stamp, err
}

// CompareAndSwap sets the value of a key if the present value has the expected stamp, and returns
// the stamp of this write. The stamp "" means that there must be no value yet. If the stamp
// differs, the error is ErrStampMismatch.
func (k KV) CompareAndSwap(ctx context.Context, key, expect string, value []byte, opts ...Option) (stamp string, err error) {
	a, err := k.x.call(ctx, how{once: true}, kinds.KV, key, kinds.CAS, kinds.AppendCAS(nil, expect, value), opts)
	return a.Stamp, err
}

// Delete removes the value of a key and reports whether there was one.
func (k KV) Delete(ctx context.Context, key string, opts ...Option) (bool, error) {
	a, err := k.x.Once(ctx, kinds.KV, key, kinds.Delete, nil, opts...)
	return err == nil && len(a.Body) == 1 && a.Body[0] == 1, err
}

// Counter is the client of the built-in actor type counter, which holds a signed sum for each key.
type Counter struct{ x *Caller }

// Counter returns the client of the built-in actor type counter.
func (x *Caller) Counter() Counter { return Counter{x} }

// Add adds delta to a counter and returns the new sum. Counters begin at 0.
func (c Counter) Add(ctx context.Context, key string, delta int64, opts ...Option) (int64, error) {
	a, err := c.x.call(ctx, how{once: true}, kinds.Counter, key, kinds.Add, kinds.AppendInt(nil, delta), opts)
	if err != nil {
		return 0, err
	}
	return kinds.ParseInt(a.Body)
}

// Get returns the sum of a counter.
func (c Counter) Get(ctx context.Context, key string, opts ...Option) (int64, error) {
	a, err := c.x.Read(ctx, kinds.Counter, key, kinds.Get, nil, opts...)
	if err != nil {
		return 0, err
	}
	return kinds.ParseInt(a.Body)
}
