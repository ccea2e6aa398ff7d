package workflow

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"reflect"
	"slices"
	"time"

	"chainmail/actor"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/host"
	"chainmail/internal/syncx"
	"chainmail/rpc"
)

// Options configure a workflow. A zero field means its default.
type Options struct {
	// Signals lists the signals and updates that the function may await.
	Signals []AnySignal
	// UndoFuncs lists the functions that compensations may call. Keep one listed while runs may need it.
	UndoFuncs []AnyUndoFunc
	// Timeout sets the deadline of each run, counted from its start. The run is then canceled as by
	// Workflow.Cancel, with ErrDeadline. Its compensations have no deadline. The default is none.
	Timeout time.Duration
	// Errors lists the errors that steps and the function return and that errors.Is must recognize after they
	// were stored. A step is not retried after one of them. The map key is the stored code, below 64,500.
	// Never change a code.
	Errors map[uint16]error
	// Retention is how long a run is kept after it has ended, and a signal whose run has not started. The ID
	// cannot be used again until then. The default is 7 days.
	Retention time.Duration
	// Version is recorded at the start of each run; see the function Version. A member pauses the runs of a
	// later version than its own.
	Version int
	// Private makes the start and the signals actor.Private. Others can still see and control runs.
	Private  bool
	Replicas int // as in actor.Options
}

const (
	defaultRetention = 7 * 24 * time.Hour
	// idleTimeout is how long the activation of a run lasts once the run waits.
	idleTimeout = 2 * time.Second
)

// Workflow is a durable function from In to Out. It is an actor.Registered, and is safe for concurrent use.
//
// Its methods take the ID of a run, which has 1 to 1,024 bytes. Their errors are those of actor.Method.Ask.
// If there is no such run, they match rpc.ErrNotFound.
type Workflow[In, Out any] struct {
	typeRef
	// Starter is the method behind Start. With actor.Send, a handler starts a run with its own commit. With
	// Call, a run starts another one and does not wait for its end. With cron.Schedule, each tick
	// starts a run.
	Starter *actor.Method[In, Info]

	def                       *definition
	typ                       *actor.Type[state]
	result                    *actor.Method[actor.None, *outcome[Out]]
	describe                  *actor.Method[actor.None, History]
	cancel, terminate, resume *actor.Method[actor.None, Info]
	skip                      *actor.Method[string, Info]
}

type typeRef = host.Ref

// definition is the part of a Workflow that does not depend on its input and output types.
type definition struct {
	Options
	typ       *host.Type
	function  func(ctx Context, input string) ending
	output    reflect.Type
	signals   map[string]*signalMethods
	undoFuncs map[string]*undoFunc

	start, timer, reply *host.Method
}

// outcome is the final status of a run with its output or its error, as the method "result"
// returns it.
type outcome[Out any] struct {
	Status    Status  `json:"status"`
	Output    Out     `json:"output"` // the zero value unless Status is Succeeded
	Error     string  `json:"error,omitempty"`
	ErrorCode *uint16 `json:"error_code,omitempty"` // the key of the error in Options.Errors
}

// New defines a workflow. The name is that of its actor type; see actor.NewType. If f returns an error, the
// run's compensations are carried out, and the run fails. Errors in the definition are reported by
// actor.Check, or when a member starts.
//
// For permissions and the HTTP API, the type has the methods start, result, describe, cancel,
// terminate, resume and skip, and signal:NAME and answer:NAME for each signal. Incoming interceptors
// also wrap each attempt of a Step or an UndoFunc, as the method step:NAME.
func New[In, Out any](name string, f func(ctx Context, input In) (Out, error), o Options) *Workflow[In, Out] {
	errs := maps.Clone(ownErrors)
	maps.Copy(errs, o.Errors)
	typ := actor.NewType(name, actor.Options[state]{Replicas: o.Replicas, Errors: errs, Idle: idleTimeout})
	d := newDefinition(typ, o)
	if f == nil {
		d.typ.Fail("the workflow has no function")
	}
	d.function = adapt(f)
	d.output = reflect.TypeFor[Out]()

	w := &Workflow[In, Out]{typeRef: d.typ.Ref(), def: d, typ: typ}
	w.Starter = handleEncoded[In](d, typ, host.StartMethod, func(ctx context.Context, s *state, input string) (Info, error) {
		return d.control(ctx, s, func(t *turn) error { return t.start(input) })
	})
	d.start = host.MethodOf(w.Starter)
	control := func(method string, f func(*turn)) *actor.Method[actor.None, Info] {
		return actor.Handle(typ, method, func(ctx context.Context, s *state, _ actor.None) (Info, error) {
			return d.control(ctx, s, func(t *turn) error {
				err := t.checkExists()
				// A run that has ended keeps its outcome, so a late or repeated request does no harm.
				if err == nil && !t.Run.Status.HasEnded() {
					f(t)
				}
				return err
			})
		})
	}
	w.cancel = control("cancel", func(t *turn) { t.cancel(codeCanceled) })
	w.terminate = control("terminate", (*turn).terminate)
	w.resume = control("resume", (*turn).resume)
	w.skip = actor.Handle(typ, "skip", func(ctx context.Context, s *state, compensation string) (Info, error) {
		if err := s.checkExists(); err != nil {
			return Info{}, err
		}
		return d.control(ctx, s, func(t *turn) error { return t.skip(compensation) })
	})
	w.describe = actor.Query(typ, "describe", func(ctx context.Context, s *state, _ actor.None) (History, error) {
		return d.describe(s, host.Current(ctx).Key(), actor.Now(ctx)), s.checkExists()
	})
	w.result = actor.Query(typ, "result", w.awaitOutcome)
	host.MethodOf(w.result).IsLongPoll = true
	return w
}

// newDefinition validates the options, and defines the internal methods and those for signals.
func newDefinition(typ *actor.Type[state], o Options) *definition {
	d := &definition{Options: o, typ: host.TypeOf(typ),
		signals: map[string]*signalMethods{}, undoFuncs: map[string]*undoFunc{}}
	switch {
	case min(o.Retention, o.Timeout) < 0 || o.Version < 0:
		d.typ.Fail("Retention is %s, Timeout %s, and Version %d; none may be negative", o.Retention, o.Timeout, o.Version)
	case len(o.Errors) > 0 && slices.Max(slices.Collect(maps.Keys(o.Errors))) >= codeCanceled:
		// The higher codes are those of this package's own errors.
		d.typ.Fail("the codes of Errors must be below %d", codeCanceled)
	}
	d.Retention = cmp.Or(o.Retention, defaultRetention)
	d.typ.Run = d.execute
	d.typ.HasWork = func(s any) bool { return s.(*state).hasWork() }
	d.typ.CheckDelete = func(s any) error { return s.(*state).checkDelete() }
	d.typ.OnRestore = func(s, replaced any) { s.(*state).inheritAttempts(replaced.(*state)) }
	d.typ.Pause = func(s any) ([]string, bool) { return s.(*state).pauseRestored() }
	actor.Index(typ, host.RunIndex, (*state).indexValues)
	d.typ.Events = events
	d.typ.IsLarge = true // see capacity.go
	d.timer = d.internal(timerMethod, (*turn).onTimer)
	d.reply = d.internal(replyMethod, (*turn).onReply)
	d.internal(grantMethod, (*turn).onGrant)
	d.internal(joinMethod, (*turn).onJoin)
	d.internal(leaveMethod, (*turn).onLeave)
	d.internal(abortMethod, (*turn).onLeave)
	for _, s := range o.Signals {
		d.signals[s.Name()] = s.define(d, typ)
	}
	for _, u := range o.UndoFuncs {
		d.addUndoFunc(u.untyped())
	}
	return d
}

// handleEncoded defines a method of a run whose handler f gets the message still encoded, as it
// was sent. So a run stores it without encoding it again.
func handleEncoded[Req, Resp any](d *definition, typ *actor.Type[state], name string,
	f func(context.Context, *state, string) (Resp, error)) *actor.Method[Req, Resp] {
	type bodyKey struct{}
	typed := actor.Handle(typ, name, func(ctx context.Context, s *state, _ Req) (Resp, error) {
		return f(ctx, s, ctx.Value(bodyKey{}).(string))
	})
	m := host.MethodOf(typed)
	m.IsPrivate = d.Private
	handle := m.Handle
	m.Handle = func(ctx context.Context, s any, body []byte) ([]byte, error) {
		if err := checkSize(body); err != nil {
			return nil, protocol.Errorf(protocol.AppInvalid, "the message cannot be stored: %v", err)
		}
		return handle(context.WithValue(ctx, bodyKey{}, string(body)), s, body)
	}
	return typed
}

// adapt turns a typed workflow function into one that takes an encoded input and returns an
// encoded outcome.
func adapt[In, Out any](f func(Context, In) (Out, error)) func(Context, string) ending {
	return func(ctx Context, input string) ending {
		var in In
		if err := ctx.x.def.start.DecodeStored(ctx.x.host, []byte(input), &in); err != nil {
			ctx.x.pause("the input: %v; restore its type", err)
		}
		out, err := f(ctx, in)
		if next, ok := errors.AsType[*continuation](err); ok {
			in, ok := next.input.(*In)
			if !ok {
				ctx.x.pause("ContinueAsNew got a %T, and the workflow takes a %T", next.input, in)
			}
			return ending{result: result{Value: ctx.x.encodeOrPause("the input of ContinueAsNew", in)}, continuesAsNew: true}
		}
		if err != nil {
			for parent := range ctx.x.parentTypes {
				if ctx.x.host.IsListedOnlyBy(parent, err) {
					ctx.x.pause("%v", unlistedError(parent, ctx.x.def.typ.Name, err.Error()))
				}
			}
			return ending{result: failure(ctx.x.def.typ, err)}
		}
		return ending{result: result{Value: ctx.x.encodeOrPause("the output", &out)}}
	}
}

func (w *Workflow[In, Out]) awaitOutcome(ctx context.Context, s *state, _ actor.None) (*outcome[Out], error) {
	t := w.def.newTurn(ctx, s)
	if err := t.checkExists(); err != nil {
		return nil, err
	}
	if !s.Run.Status.HasEnded() {
		t.host.WaitForChange()
		return nil, nil
	}
	o := &outcome[Out]{Status: s.Run.Status, Error: s.Result.Error}
	if s.Result.Code >= protocol.AppListed {
		o.ErrorCode = new(s.Result.Code - protocol.AppListed)
	}
	if s.Run.Status != Succeeded {
		return o, nil
	}
	return o, decodeValue(w.def.typ, s.Result.Value, &o.Output)
}

// Name returns the workflow's name.
func (w *Workflow[In, Out]) Name() string { return w.typ.Name() }

// Start starts a run, and returns once that is committed. If a run with this ID exists, Start begins
// no other, so it is safe to repeat. It then fails with ErrConflict unless the input is the same. It fails with
// ErrEnded if the run was canceled while it was Pending, or if it was erased.
func (w *Workflow[In, Out]) Start(ctx context.Context, a actor.Asker, id string, input In) error {
	_, err := w.Starter.Ask(ctx, a, id, input)
	return err
}

// Request returns the request that starts a run, without sending it. It lets Undo take a workflow.
func (w *Workflow[In, Out]) Request(id string, input In) (rpc.Request, error) {
	return w.Starter.Request(id, input)
}

// Run starts a run, waits until it has ended, and returns its output. See Start and Result.
func (w *Workflow[In, Out]) Run(ctx context.Context, a actor.Asker, id string, input In) (out Out, err error) {
	if err := w.Start(ctx, a, id, input); err != nil {
		return out, err
	}
	return w.Result(ctx, a, id)
}

// pollPause is the pause before longPoll asks again after an error.
const pollPause = 100 * time.Millisecond

// longPoll repeats a query of a run until its answer is not nil, also while the run is unavailable.
func longPoll[Req, Resp any](ctx context.Context, a actor.Asker, m *actor.Method[Req, *Resp], id string, req Req) (*Resp, error) {
	var cause string // of the last wait
	for ctx.Err() == nil {
		switch answer, err := m.Ask(ctx, a, id, req); {
		case err == nil && answer != nil:
			return answer, nil
		case err == nil: // the long poll has timed out
			cause = ""
		case !rpc.ClassOf(err).Transient() || errors.Is(err, rpc.ErrClosed):
			return nil, err
		case ctx.Err() == nil:
			cause = fmt.Sprintf(" (%v)", err)
			syncx.Sleep(ctx, pollPause)
		}
	}
	return nil, fmt.Errorf("wait for run %s/%s%s: %w", host.MethodOf(m).Type().Name, id, cause, ctx.Err())
}

// Result waits until a run has ended, and returns its output. If the run has not succeeded, the error is an
// *Error. Result also waits while the run is paused, its key is unavailable, or its owner lacks a field that the
// output sets. If ctx ends first, the error matches that of ctx, and the run continues.
func (w *Workflow[In, Out]) Result(ctx context.Context, a actor.Asker, id string) (out Out, _ error) {
	o, err := longPoll(ctx, a, w.result, id, actor.None{})
	if err != nil {
		return out, err
	}
	if o.Status == Succeeded {
		return o.Output, nil
	}
	r := result{Error: o.Error, Code: protocol.AppFailed}
	if o.ErrorCode != nil {
		r.Code = protocol.AppListed + *o.ErrorCode
	}
	return out, r.toError(w.def.typ, "run "+w.Name()+"/"+id)
}

// Cancel stops a run, also a paused one, and does not wait for its end. No more steps begin, and the
// open ones are interrupted: waits end, children are canceled, and calls that have not taken effect
// are withdrawn. The contexts of attempts are canceled. The run is then compensated, and ends as Canceled.
//
// If no compensation can follow, attempts have a minute to return. Otherwise the run waits until they
// have returned, and learns the outcome of a running Step that has no compensation. The context of that
// step is canceled only after two minutes, and it gets another attempt if one was lost or has timed out.
//
// Cancel comes too late if a Pivot has begun, or if the function has returned. It also does if all
// open steps still succeed, and the function then succeeds without another step, which that of a
// paused run cannot. Result tells which has happened.
func (w *Workflow[In, Out]) Cancel(ctx context.Context, a actor.Asker, id string) error {
	_, err := w.cancel.Ask(ctx, a, id, actor.None{})
	return err
}

// Terminate ends a run at once, without its compensations. Its open steps are interrupted as by
// Cancel, and may still take effect. So its children do run their own compensations.
func (w *Workflow[In, Out]) Terminate(ctx context.Context, a actor.Asker, id string) error {
	_, err := w.terminate.Ask(ctx, a, id, actor.None{})
	return err
}

// Resume makes a paused run continue now. A waiting run is replayed, so that it notices at once what a new
// program has changed. It also asks its children and limits again, which is needed after a
// restore of single keys or a declared loss. A Step whose result could not be stored runs again, with the same
// StepID.
func (w *Workflow[In, Out]) Resume(ctx context.Context, a actor.Asker, id string) error {
	_, err := w.resume.Ask(ctx, a, id, actor.None{})
	return err
}

// Skip gives up the compensation that a run is waiting for, so that the others can run. The name is
// that in Describe, such as "undo:charge". The history records it as Skipped, unless an attempt that
// is under way still succeeds. Skip is safe to repeat.
//
// While compensations wait for an attempt that does not return, Skip takes the name of that step, and
// ends the wait. With "keep:go1.26" or "keep:go1.27", it chooses the StepIDs of a run that is older than
// Chainmail 0.7.0, if they depend on the version of Go. It fails with rpc.ErrRejected for any other name.
func (w *Workflow[In, Out]) Skip(ctx context.Context, a actor.Asker, id, compensation string) error {
	_, err := w.skip.Ask(ctx, a, id, compensation)
	return err
}

// Describe returns the status and the steps of a run.
func (w *Workflow[In, Out]) Describe(ctx context.Context, a actor.Asker, id string) (History, error) {
	return w.describe.Ask(ctx, a, id, actor.None{})
}

// List yields the runs whose IDs begin with prefix, sorted by ID. It has the guarantees and the errors of
// actor.Type.List.
func (w *Workflow[In, Out]) List(ctx context.Context, a actor.Asker, prefix string) iter.Seq2[Info, error] {
	return func(yield func(Info, error) bool) {
		for e, err := range w.typ.List(ctx, a, prefix) {
			if err != nil {
				yield(Info{}, err)
				return
			}
			if !yield(e.State.Summarize(w.Name(), e.Key), nil) {
				return
			}
		}
	}
}

// encodeValue encodes the value that v points to, such as a step's result, for storing it in a
// run. It fails if the encoding is too large.
func encodeValue(v any) (string, error) {
	if v == nil { // an interceptor may have left out the function of a Step
		v = new(any)
	}
	b, err := codec.MarshalMessage(codec.CBOR, v)
	if err == nil {
		b = codec.MessageOf(codec.CBOR, reflect.TypeOf(v).Elem()).Mark(b)
	}
	return string(b), cmp.Or(err, checkSize(b))
}

// decodeValue decodes a stored value into v, with the codec of the actor type d. It fails if that drops a set field.
// This program may have removed the field, or may be a rollback. The two look the same, so the run must wait.
func decodeValue(d *host.Type, encoded string, v any) error {
	if err := d.Decode([]byte(encoded), v); err != nil || codec.Base(d.Codec) == nil {
		return err
	}
	isRetired := func(string) bool { return false } // unlike nil, it lets Protobuf drop a reserved number
	if path := codec.MessageOf(d.Codec, reflect.TypeOf(v).Elem()).Dropped([]byte(encoded), v, isRetired); path != "" {
		return protocol.Errorf(protocol.AppUnavailable, "the value sets the field %.128q, which this member lacks", path)
	}
	return nil
}
