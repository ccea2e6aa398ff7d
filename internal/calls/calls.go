// Package calls makes calls to actors. It checks each call, gives it a request id where needed, and
// repeats it while the outcome is unknown. It turns results into errors whose class tells the
// caller what to do.
//
// The package uses neither Raft nor a store, so that a client outside the cluster could use it too.
package calls

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"strings"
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

// ReadLocal returns the option of package chainmail with this name.
func ReadLocal() Option { return func(c *engine.Call) { c.ReadLocal = true } }

// Once returns the option of package chainmail with this name.
func Once(id string, first time.Time) Option {
	return func(c *engine.Call) { c.RequestID, c.First, c.Drawn = id, first, false }
}

func with(c engine.Call, opts []Option) engine.Call {
	for _, o := range opts {
		o(&c)
	}
	return c
}

// Caller makes calls. It may be used from any goroutine.
type Caller struct {
	Config
	series [64]kinds.Series // of request ids, for the keys with the same hash; one slow request holds up only its own series
}

// Engine carries messages to their actors, on whatever member they are. An *engine.Engine is one,
// and so is the connection of a client to its cluster.
type Engine interface {
	Ask(ctx context.Context, c engine.Call) (core.Result, error)
	Tell(ctx context.Context, c engine.Call) error
}

// Config is what a Caller needs.
type Config struct {
	Self   string // id of this member
	Engine Engine // finds the owner and follows redirects
	// Start is [engine.Engine.Start]. Only members need it, because they serve clients.
	Start     func(c engine.Call, left time.Duration, answer func(core.Result)) (cancel func(), err error)
	Placement func() *membership.Placement
	Types     []actor.Registered    // the actor types of this program
	Knows     func(typ string) bool // reports whether this program can run a type
	State     func() int            // returns the largest size of a key's state, in bytes
	Closing   func() bool           // reports whether new calls are refused
	// Overloaded returns why this member cannot take a message now, or "".
	Overloaded func(to core.Key, method string) string
	Closed     context.Context // ends when calls can no longer be answered
	Outgoing   []actor.Interceptor
	Measures   *Measures // nil: nothing is measured
}

// Answer is an actor's answer to a message.
type Answer struct {
	Body []byte
	// Stamp identifies the state that the answer shows, as version.number.sequence@member. After a
	// write, it is the stamp of that write.
	Stamp   string
	Version uint64 // of the placement
}

// AskActor sends a message to an actor and waits for the answer. The typed methods of package actor
// use it. The error is an *Error, or ErrClosed.
func (x *Caller) AskActor(ctx context.Context, c actor.Call) ([]byte, error) {
	ec := messageOf(&c)
	var err error
	if ec.Path, err = actor.Path(ctx, ec.Key); err != nil {
		return nil, &Error{Class: ErrRejected, Type: c.Type, Key: c.Key, Method: cmp.Or(c.Shown, c.Method), Text: err.Error()}
	}
	if c.Once {
		x.begin(&ec)
		defer x.end(&ec)
	}
	r, err := x.send(ctx, &ec, how{again: c.Once || c.Reads, reads: c.Reads, further: c.Further})
	return r.Body, err
}

// how tells what a call is besides its message.
type how struct {
	again   bool // it is repeated while the outcome is unknown
	reads   bool // it changes nothing
	further bool // see actor.Call
}

// send makes a call through the interceptors.
func (x *Caller) send(ctx context.Context, c *engine.Call, h how) (core.Result, error) {
	if len(x.Outgoing) > 0 {
		return x.intercepted(ctx, *c, h)
	}
	return x.sendNow(ctx, c, h)
}

func (x *Caller) intercepted(ctx context.Context, c engine.Call, h how) (r core.Result, err error) {
	err = actor.Intercept(ctx, x.Outgoing, &c.Request, func(ctx context.Context) (err error) {
		r, err = x.sendNow(ctx, &c, h)
		return err
	})
	return r, err
}

func (x *Caller) sendNow(ctx context.Context, c *engine.Call, h how) (r core.Result, err error) {
	began := x.Measures.begin()
	c.Metadata = metadata.Of(ctx, metadata.Sent)
	if h.again {
		r, err = x.untilKnown(ctx, c, h.reads, h.further)
	} else {
		r, err = x.ask(ctx, c)
	}
	err = x.returned(ctx, c, h.reads, r.Left, err)
	x.Measures.end(c, began, err)
	return r, err
}

// returned is called at the end of each call, and returns the error for the caller. If a handler
// made the call and the other actor may have changed, returned records that for the handler. left
// means that the call may have changed something although it failed.
func (x *Caller) returned(ctx context.Context, c *engine.Call, reads, left bool, err error) error {
	if c.Path != nil && !reads && (left || err == nil || errors.Is(err, ErrUnknownOutcome)) {
		actor.Reached(ctx)
	}
	return x.because(ctx, err)
}

// oneAttempt is the age up to which a request counts as new. An older request may have been sent
// before, and the earlier attempt may have taken effect.
const oneAttempt = 100 * time.Millisecond

// untilKnown repeats a call while its outcome is unknown. If the time for a read ends, the error is
// ErrUnavailable, because a read changes nothing.
//
// An attempt may fail with an error that promises that nothing happened. That promise does not
// cover earlier attempts: they may have taken effect, or changed other actors. The outcome of the
// message is then still unknown. The same is true for a part of a stream after other parts were
// taken.
func (x *Caller) untilKnown(ctx context.Context, c *engine.Call, reads, further bool) (core.Result, error) {
	began, maybe := time.Now(), !reads && (further || !c.First.IsZero() && time.Since(c.First) > oneAttempt)
	why := "repeated: "
	if further {
		why = "parts before this one were taken: "
	}
	for {
		r, err := x.ask(ctx, c)
		if err == nil {
			return r, nil
		}
		var call *Error
		errors.As(err, &call)
		// With an AppCode, the key itself answered that it does not know. Repeating cannot help.
		if call == nil || call.Class != ErrUnknownOutcome || call.AppCode != 0 {
			r.Left = r.Left || maybe
			if maybe && nothingHappened(err) {
				unknown := &Error{Class: ErrUnknownOutcome, Type: c.Key.Type, Key: c.Key.Name, Method: cmp.Or(c.Shown, c.Method), Version: r.Version, AppCode: handlers(call), Text: why + err.Error()}
				if call == nil && errors.Is(err, ErrClosed) { // a member refuses calls before Closed ends
					unknown.Cause = ErrClosed
				}
				return r, unknown
			}
			return r, err
		}
		maybe = !reads
		if _, bound := ctx.Deadline(); !bound { // all attempts together get the default timeout
			var done context.CancelFunc
			ctx, done = context.WithDeadline(ctx, began.Add(engine.DefaultTimeout))
			defer done()
		}
		if ctx.Err() != nil {
			if reads {
				call.Class = ErrUnavailable
			}
			return r, call
		}
		if c.First.IsZero() {
			c.First = began
		}
	}
}

// TellActor sends a message to an actor and does not wait for an answer. The message is delivered
// at most once. After an error, which is an *Error or ErrClosed, the message was not sent.
func (x *Caller) TellActor(ctx context.Context, c actor.Call) error {
	ec := messageOf(&c)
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
	if err := x.refused(c); err != nil {
		return err
	}
	if x.Closed.Err() != nil {
		return ErrClosed
	}
	if err := x.overloaded(ctx, c); err != nil {
		return err
	}
	switch {
	case ctx.Err() != nil:
		return x.notSent(ErrUnavailable, c, "not sent: %v", ctx.Err())
	case !x.Known(c.Key.Type): // checked here, because no answer could report it
		return x.notSent(ErrRejected, c, "actor type %q is not known on any member; start the members with it", c.Key.Type)
	}
	err := x.Engine.Tell(ctx, *c)
	switch {
	case errors.Is(err, engine.ErrFull):
		return x.notSent(ErrOverloaded, c, "%v", err)
	case errors.As(err, new(*Error)): // the answer of a member to a client
		return err
	case err != nil:
		return ErrClosed
	}
	return nil
}

// overloaded returns ErrOverloaded if this member cannot take a message now. Handlers that run here
// may send theirs, because memory is free when they have ended.
func (x *Caller) overloaded(ctx context.Context, c *engine.Call) error {
	if why := x.Overloaded(c.Key, c.Method); why != "" && actor.Current(ctx) == nil {
		return x.notSent(ErrOverloaded, c, "%s", why)
	}
	return nil
}

func messageOf(c *actor.Call) engine.Call {
	return engine.Call{Request: c.Request(), Shown: c.Shown, First: c.First}
}

// begin gives a message a request id, unless its caller has chosen one. end must be called when the
// message is not repeated any more.
func (x *Caller) begin(c *engine.Call) {
	if c.RequestID == "" {
		c.RequestID, c.Over = x.seriesOf(c.Key).Begin()
		c.First, c.Drawn = time.Time{}, true
	}
}

func (x *Caller) end(c *engine.Call) {
	if c.Over > 0 {
		x.seriesOf(c.Key).End(c.RequestID)
	}
}

var seed = maphash.MakeSeed()

func (x *Caller) seriesOf(k core.Key) *kinds.Series {
	return &x.series[maphash.String(seed, k.Name)%uint64(len(x.series))]
}

func (x *Caller) notSent(class error, c *engine.Call, format string, args ...any) error {
	return &Error{Class: class, Type: c.Key.Type, Key: c.Key.Name, Method: cmp.Or(c.Shown, c.Method), Version: x.Placement().Version, Text: fmt.Sprintf(format, args...)}
}

// refused returns the error for a message that every member would reject, or nil. Checking here
// saves the trip.
func (x *Caller) refused(c *engine.Call) error {
	bad := func(format string, args ...any) error { return x.notSent(ErrRejected, c, format, args...) }
	most := core.MostState
	switch {
	case c.Method == kinds.RestoreMethod:
		most = kinds.MostRestore
	case !strings.HasPrefix(c.Method, "@"): // the parts of a stream have limits of their own
		most = min(most, x.State())
	}
	size := len(c.Body) + len(c.Method) + len(c.Key.Type)
	to := core.PinnedTo(c.Key)
	switch name := len(c.Key.Name); {
	case name == 0 || name > core.DefaultName:
		return bad("key of type %q has %d bytes; 1 to %d are allowed", c.Key.Type, name, core.DefaultName)
	case size > most:
		return bad("a message of %d bytes; at most %d are allowed", size, most)
	case len(c.Metadata) > core.MostMetadata:
		return bad("metadata of %d bytes; at most %d are allowed", len(c.Metadata), core.MostMetadata)
	case len(c.RequestID) > kinds.MaxRequestID:
		return bad("a request id of %d bytes; at most %d are allowed", len(c.RequestID), kinds.MaxRequestID)
	case c.RequestID != "" && !c.Drawn && c.First.IsZero():
		return bad("request id %q comes without the time of its first use, so nobody could tell whether the message was run before; add it, time.Now() for a new request", c.RequestID)
	case x.pinnedType(c.Key.Type) && (to == "" || to == c.Key.Name):
		return bad("keys of a pinned type are written key@member")
	}
	return nil
}

// stopped returns why a call cannot begin now, or nil.
func (x *Caller) stopped(ctx context.Context, c *engine.Call) error {
	if x.Closing() && len(c.Path) == 0 { // handlers that still run here may finish, and so may their calls
		return ErrClosed
	}
	if err := ctx.Err(); err != nil { // an actor on this member would answer anyway
		return x.notSent(ErrUnavailable, c, "not sent: %v", err)
	}
	if err := x.refused(c); err != nil {
		return err
	}
	return x.overloaded(ctx, c)
}

// ask makes one call.
func (x *Caller) ask(ctx context.Context, c *engine.Call) (core.Result, error) {
	if err := x.stopped(ctx, c); err != nil {
		return core.Result{}, err
	}
	r, err := x.Engine.Ask(ctx, *c)
	if err != nil {
		return r, ErrClosed
	}
	if r.Code == core.CodeOK {
		return r, nil
	}
	return x.explain(c, r)
}

// explain returns the error for the result of a call that has failed.
func (x *Caller) explain(c *engine.Call, r core.Result) (core.Result, error) {
	key, method := c.Key, cmp.Or(c.Shown, c.Method)
	if r.Code == core.CodeApp && r.AppCode == actor.CodeNoMethod {
		if ids := x.elsewhere(c.Key.Type, method); len(ids) > 0 && !r.Left {
			return r, x.notSent(ErrUnavailable, c, "the owner of the key does not have this method yet, only %s has it: try again when the other members run the same program", strings.Join(ids, ", "))
		}
	}
	if c.Key.Type == core.FeedType { // errors name what is watched
		key, _ = feeds.Watching(&c.Request)
	}
	err := resultError(key, method, r)
	r.Body = nil // for an error, Body has only its class
	return r, err
}

// Ask sends a message to the actor with a type and key, on whatever member it is, and waits for the
// answer. It waits until ctx ends, or for 5 seconds if ctx has no deadline. The error is an *Error,
// or ErrClosed.
func (x *Caller) Ask(ctx context.Context, typ, key, method string, body []byte, opts ...Option) (Answer, error) {
	c, err := x.call(ctx, typ, key, method, bytes.Clone(body), opts)
	if err != nil {
		return Answer{}, err
	}
	return answerOf(x.send(ctx, &c, how{}))
}

// Read is like Ask, for a method that changes nothing. While the outcome is unknown, the message is
// sent again. If no answer comes in time, the error is ErrUnavailable.
func (x *Caller) Read(ctx context.Context, typ, key, method string, body []byte, opts ...Option) (Answer, error) {
	return x.repeat(ctx, true, typ, key, method, bytes.Clone(body), opts)
}

// Once is like Ask, but the message has a request id. While the outcome is unknown, the message is
// sent again, and it still takes effect only once.
func (x *Caller) Once(ctx context.Context, typ, key, method string, body []byte, opts ...Option) (Answer, error) {
	return x.repeat(ctx, false, typ, key, method, bytes.Clone(body), opts)
}

// repeat does the work of Read and Once. The caller must not change body afterwards.
func (x *Caller) repeat(ctx context.Context, reads bool, typ, key, method string, body []byte, opts []Option) (Answer, error) {
	c, err := x.call(ctx, typ, key, method, body, opts)
	if err != nil {
		return Answer{}, err
	}
	if !reads {
		x.begin(&c)
		defer x.end(&c)
	}
	return answerOf(x.send(ctx, &c, how{again: true, reads: reads}))
}

// Restore gives a key the pages that it had in a snapshot. It repeats the message like Once.
func (x *Caller) Restore(ctx context.Context, typ, key string, pages map[string][]byte, overwrite bool, opts ...Option) (kinds.Restored, error) {
	c := engine.Call{Request: core.Request{Key: core.Key{Type: typ, Name: key}, Method: kinds.RestoreMethod, Body: kinds.AppendRestore(nil, pages, overwrite)}, Shown: "restore"}
	c = with(c, opts)
	x.begin(&c)
	defer x.end(&c)
	r, err := x.send(ctx, &c, how{again: true})
	if err != nil || len(r.Body) != 1 {
		return 0, err
	}
	return kinds.Restored(r.Body[0]), nil
}

func (x *Caller) call(ctx context.Context, typ, key, method string, body []byte, opts []Option) (engine.Call, error) {
	c := engine.Call{Request: core.Request{Key: core.Key{Type: typ, Name: key}, Method: method, Body: body}}
	if len(opts) > 0 { // with them, the call needs memory on the heap
		c = with(c, opts)
	}
	bad := func(format string, args ...any) (engine.Call, error) {
		return c, &Error{Class: ErrRejected, Type: typ, Key: key, Method: method, Text: fmt.Sprintf(format, args...)}
	}
	if strings.HasPrefix(method, "@") {
		return bad("methods that begin with @ are the engine's own")
	}
	var err error
	if c.Path, err = actor.Path(ctx, c.Key); err != nil {
		return bad("%v", err)
	}
	return c, nil
}

func answerOf(r core.Result, err error) (Answer, error) {
	a := Answer{Body: r.Body, Version: r.Version}
	if err == nil {
		a.Stamp = kinds.StampString(r.Stamp)
	}
	return a, err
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
	a, err := k.x.repeat(ctx, false, kinds.KV, key, kinds.CAS, kinds.AppendCAS(nil, expect, value), opts)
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
	a, err := c.x.repeat(ctx, false, kinds.Counter, key, kinds.Add, kinds.AppendInt(nil, delta), opts)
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
