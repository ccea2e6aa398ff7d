package workflow

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"reflect"
	"time"

	"chainmail/actor"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/host"
	"chainmail/internal/syncx"
)

// Context is the handle through which a workflow function takes steps. It is deliberately not a
// context.Context, so that I/O outside a Step does not compile. It must not be used inside a Step, or in a
// goroutine; use Go to take steps in parallel.
type Context struct{ x *replay }

// ID returns the ID of the run.
func ID(ctx Context) string { return ctx.x.host.Key() }

// Version returns the Options.Version of the program that has started the run, or has last
// continued it as new. A workflow function checks it to skip new steps in old runs.
func Version(ctx Context) int { return ctx.x.run.Version }

// Step runs f as a durable step: it commits the result and returns it, and a replay returns that
// result without calling f. f may do I/O, and may use actor.Dependency and actor.Node. It runs at
// least once: again after an error, and after a crash before the commit. StepID is the same each
// time. The context of f is canceled if the run moves to another member, is canceled or terminated,
// or if the workflow function returns first. See Workflow.Cancel for when that is delayed.
//
// An error is retried as a Retry option says, by default without limit. The step fails with an *Error
// after the last attempt, or at once if the error is in Options.Errors. A panic counts as a failed
// attempt, but pauses the run. After the last attempt, only Workflow.Resume grants another.
func Step[T any](ctx Context, name string, f func(ctx context.Context) (T, error), opts ...StepOption) (T, error) {
	if err := host.CheckEncodable(reflect.TypeFor[T]()); err != nil {
		ctx.x.pause("the result of step %q cannot be stored: %v", name, err)
	}
	r := &request{name: name, step: step{Kind: KindStep}, stepOptions: collectOptions(opts)}
	r.function = func(ctx context.Context) (any, error) {
		v, err := f(ctx)
		return &v, err
	}
	return perform[T](ctx.x, ctx.x.def.typ, r)
}

type stepIDKey struct{}

// StepID returns 32 hexadecimal digits that identify the step whose function got ctx. They are the same in
// each attempt, and differ for all other steps and runs. Pass them to other systems as an idempotency key.
// Outside a Step, the result is "".
func StepID(ctx context.Context) string {
	id, _ := ctx.Value(stepIDKey{}).(string)
	return id
}

// StepIDOf returns the StepID of the named step, also before it begins.
func StepIDOf(ctx Context, name string) string {
	id, f := ctx.x.run.stepID(ctx.x.def.typ.Name, ID(ctx), name)
	if f != nil {
		ctx.x.pause("%v", f)
	}
	return id
}

// StepOption is an option of Step: a Retry, a *Limit, a Compensation or a Pivot. A step takes at
// most one of each of the first three. A second one pauses the run.
type StepOption interface{ apply(*stepOptions) }

// CallOption is an option of Call and Child: a Compensation, a Pivot, or the result of UndoWithResult.
type CallOption interface{ applyToCall(*stepOptions) }

type stepOptions struct {
	retry    Retry
	hasRetry bool
	limit    *Limit
	undo     *Compensation
	isPivot  bool
	mistake  string // why the options are invalid, or ""
}

func collectOptions(opts []StepOption) (o stepOptions) {
	for _, opt := range opts {
		opt.apply(&o)
	}
	return o
}

// Retry is the retry policy of a Step. A zero field means its default.
type Retry struct {
	MaxAttempts int // failed attempts after which the step fails; default: no limit
	// The pause after a failure doubles from FirstPause, by default 1 s, up to MaxPause, by default 1 min. A
	// random part of up to a tenth is added.
	FirstPause, MaxPause time.Duration
	// Timeout bounds each attempt; default: none. Its context then ends, and it fails and frees its
	// slot of a Limit. A function that has not returned keeps running, and its result is dropped.
	// Compensations wait for it.
	Timeout time.Duration
}

func (p Retry) apply(o *stepOptions) {
	switch {
	case o.hasRetry:
		o.mistake = "it has two Retry options; merge them"
	case min(p.FirstPause, p.MaxPause, p.Timeout) < 0 || p.MaxAttempts < 0:
		o.mistake = fmt.Sprintf("it has the options %+v; none of them may be negative", p)
	case p.MaxPause != 0 && p.FirstPause > p.MaxPause:
		o.mistake = fmt.Sprintf("its FirstPause of %s is above its MaxPause of %s", p.FirstPause, p.MaxPause)
	}
	o.retry = p
	o.hasRetry = true
}

// allows reports whether another attempt follows the given number of failures.
func (p Retry) allows(failures int) bool { return p.MaxAttempts == 0 || failures < p.MaxAttempts }

// pause returns the backoff before a retry, with jitter. failures is the number of failed attempts
// so far, and is at least 1.
func (p Retry) pause(failures int) time.Duration {
	first := cmp.Or(p.FirstPause, time.Second)
	longest := cmp.Or(p.MaxPause, max(time.Minute, first))
	d := syncx.Backoff{First: first, Max: longest}.Delay(failures - 1)
	return max(d, d+rand.N(d/10+1)) // the sum may overflow
}

// Call is a step that sends req to the method m of a key as a durable message, and returns the
// answer. The message takes effect exactly once. It waits while the key is unavailable, and fails
// with an *Error in the cases that actor.Send lists, or if its key or size is invalid.
//
// A type that no member has pauses the run. So does an error that is in the workflow's
// Options.Errors, but not in those of the called type, and a replay with another receiver or message.
// Messages are compared field by field, so a new program may add and remove fields. A struct with
// unexported fields is also compared by its own encoding, which must be deterministic.
func Call[Req, Resp any](ctx Context, name string, m *actor.Method[Req, Resp], key string, req Req,
	opts ...CallOption) (Resp, error) {
	return call[Req, Resp](ctx.x, name, m, key, req, opts)
}

// Child is a step that starts a run of w, waits until it has ended, and returns its outcome. The id
// "" stands for a new one that begins with the parent's. If a run with the ID exists, Child waits for
// that one, or fails with ErrConflict if its input differs. A replay compares the input as for Call.
//
// The child is canceled when its last parent stops waiting, unless Start was called for it too. But
// the step that has started it always cancels it, if that step has a compensation.
func Child[In, Out any](ctx Context, name string, w *Workflow[In, Out], id string, input In,
	opts ...CallOption) (Out, error) {
	return call[In, Out](ctx.x, name, w, id, input, opts)
}

func call[Req, Resp any](x *replay, name string, target Target[Req], key string, req Req, opts []CallOption) (Resp, error) {
	q, err := target.Request(key, req)
	if err != nil {
		x.pause("the message of step %q: %v", name, err)
	}
	r := &request{name: name, step: messageStep(target, key), body: string(q.Body)}
	// The receiver refuses a message that cannot be decoded, so there is nothing to compare. The
	// checksums ignore the annotation, which older runs lack.
	if received := new(Req); methodOf(target).Type().Decode(codec.WithoutAnnotation(q.Body), received) == nil {
		r.checksums = checksumsOf(received)
		r.step.Checksums = r.checksums.encode()
	}
	for _, opt := range opts {
		opt.applyToCall(&r.stepOptions)
	}
	r.step.HasUndo = r.undo != nil
	r.step.SendsResult = r.step.HasUndo && r.undo.receiver != nil
	return perform[Resp](x, methodOf(target).Type(), r)
}

// methodOf returns the method that receives the messages for a Target.
func methodOf(target any) *host.Method {
	if w, ok := target.(AnyWorkflow); ok {
		return w.workflow().start
	}
	return host.MethodOf(target.(host.MethodDefiner))
}

// messageStep returns a step that calls a key of a Target.
func messageStep(target any, key string) step {
	m := methodOf(target)
	s := step{Kind: KindCall, Type: m.Type().Name, Key: key, Method: m.Name}
	if _, ok := target.(AnyWorkflow); ok {
		s.Kind = KindChild
	}
	return s
}

// perform runs a step, or replays it from the history, and returns its result as a T. The actor
// type d supplies the codec and the error codes.
func perform[T any](x *replay, d *host.Type, r *request) (v T, _ error) {
	x.enter()
	defer x.leave()
	if r.mistake != "" {
		x.pause("step %q: %s", r.name, r.mistake)
	}
	if r.undo != nil {
		if err := r.undo.check(x.def, reflect.TypeFor[T](), d.Codec); err != nil {
			x.pause("the compensation of step %q: %v", r.name, err)
		}
	}
	r.step.IsHidden = codec.HasHiddenFields(reflect.TypeFor[T]())
	out := x.await(r).Result
	if out.Code != 0 {
		return v, out.toError(d, stepLabel(r.name))
	}
	if err := decodeValue(d, out.Value, &v); err != nil {
		x.pause("the result of step %q: %v; finish the rollout, or restore its type", r.name, err)
	}
	return v, nil
}

// Future is the pending result of a function that workflow.Go runs in parallel. It is a Case of First.
type Future[T any] struct {
	x      *replay
	branch *branch
	value  T
	err    error
}

// Go starts f as a branch of the run, so that its steps run in parallel with those of other branches.
// The code between steps runs in one branch at a time. A replay runs the branches in the same order,
// so they may share variables. The function of a Step runs concurrently with them, and must not use
// a variable that they change.
//
// When the workflow function returns, the branches that are left take no more steps, and their open
// steps are interrupted as by Workflow.Cancel. Their compensations run only if the run fails.
func Go[T any](ctx Context, f func() (T, error)) *Future[T] {
	x := ctx.x
	x.enter()
	defer x.leave()
	future := &Future[T]{x: x}
	future.branch = x.spawn(func() {
		value, err := f()
		x.enter()
		future.value = value
		future.err = err
	})
	return future
}

// Wait waits until the function has returned, and returns its results.
func (f *Future[T]) Wait() (T, error) {
	f.x.enter()
	defer f.x.leave()
	f.x.join(f.branch)
	return f.value, f.err
}

func (f *Future[T]) asCase() waitCase { return waitCase{future: f.branch} }

// continuation is the error with which a workflow function asks to start again with a new input;
// see ContinueAsNew.
type continuation struct{ input any }

func (*continuation) Error() string { return "the run continues as new" }

// ContinueAsNew restarts a run with an empty history: the workflow function must return this
// error. The function then starts again with input, which must have its input type, and with no
// compensations. The ID, the deadline and the signals that were not taken stay. Use it in a run that
// loops, because a history has the size limit of a state, by default 4 MiB.
func ContinueAsNew[In any](input In) error { return &continuation{&input} }
