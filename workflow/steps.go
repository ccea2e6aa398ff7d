package workflow

import (
	"cmp"
	"context"
	"math/rand/v2"
	"time"

	"chainmail/actor"
	"chainmail/internal/host"
	"chainmail/rpc"
)

// Context is the handle through which a workflow function takes steps. It is deliberately not a
// context.Context, so that I/O outside a Step does not compile. It must not be used inside a Step, or in a
// goroutine; use Go to take steps in parallel.
type Context struct{ x *execution }

// ID returns the ID of the run.
func ID(ctx Context) string { return ctx.x.turn.Key() }

// Version returns the Options.Version of the program that has started the run, or has last
// continued it as new. A workflow function checks it to skip new steps in old runs.
func Version(ctx Context) int { return ctx.x.run.Version }

// Step runs f as a durable step: it commits the result and returns it, and a replay returns that
// result without calling f. f may do I/O, and may use actor.Dependency and actor.Node. It runs at
// least once: again after an error, and after a crash before the commit. StepID is the same each
// time. The context of f is canceled if the run moves to another member, is paused or is
// terminated.
//
// An error is retried as a Retry option says, by default without limit. The step fails with an *Error after
// the last attempt, or at once if the error is in Options.Errors. A panic pauses the run.
//
// A step that fails or is canceled between two attempts may have had its effect. So call Compensate before Step.
func Step[T any](ctx Context, name string, f func(ctx context.Context) (T, error), opts ...StepOption) (T, error) {
	r := &request{name: name, step: step{Kind: KindStep}, function: func(ctx context.Context) (any, error) {
		v, err := f(ctx)
		return &v, err
	}}
	for _, o := range opts {
		o.apply(r)
	}
	if min(r.retry.FirstPause, r.retry.MaxPause, r.retry.Timeout, time.Duration(r.retry.MaxAttempts)) < 0 {
		ctx.x.pause("step %q has the options %+v; none of them may be negative", name, r.retry)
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

// StepIDOf returns the idempotency key (see StepID) of the named step, also before it begins. Pass
// it to the step's compensation.
func StepIDOf(ctx Context, name string) string { return ctx.x.stepID(name) }

// StepOption is an option of Step: a Retry, or a *Limit.
type StepOption interface{ apply(*request) }

// Retry is the retry policy of a Step. A zero field means its default.
type Retry struct {
	MaxAttempts int // failed attempts after which the step fails; default: no limit
	// The pause after a failure doubles from FirstPause, by default 1 s, up to MaxPause, by default 1 min. A
	// random part of up to a tenth is added.
	FirstPause, MaxPause time.Duration
	Timeout              time.Duration // of the context of each attempt; default: none
}

func (p Retry) apply(r *request) { r.retry = p }

// allows reports whether another attempt follows the given number of failures.
func (p Retry) allows(failures int) bool { return p.MaxAttempts == 0 || failures < p.MaxAttempts }

// pause returns the backoff before a retry, with jitter. failures is the number of failed attempts
// so far, and is at least 1.
func (p Retry) pause(failures int) time.Duration {
	d := cmp.Or(p.FirstPause, time.Second)
	for longest := cmp.Or(p.MaxPause, max(time.Minute, d)); failures > 1 && d < longest; failures-- {
		d += min(d, longest-d)
	}
	return max(d, d+rand.N(d/10+1)) // the sum may overflow
}

// Sleep is a step that waits for d, counted from when the run first gets here. It fails only with ErrCanceled.
func Sleep(ctx Context, name string, d time.Duration) error {
	ctx.x.enter()
	defer ctx.x.leave()
	r := ctx.x.await(&request{name: name, step: step{Kind: KindSleep}, delay: cmp.Or(d, -1)})
	return r.err(ctx.x.def.typ, stepLabel(name))
}

// Call is a step that sends req to the method m of a key as a durable message, and returns the answer. The
// message takes effect exactly once. It waits while the key is unavailable, and fails with an *Error in the
// cases that actor.Send lists, or if its key or size is invalid. A type that no member has pauses the run.
func Call[Req, Resp any](ctx Context, name string, m *actor.Method[Req, Resp], key string, req Req) (Resp, error) {
	return perform[Resp](ctx.x, host.MethodOf(m).Type(), messageRequest(ctx.x, name, m, key, req))
}

// Child is a step that starts a run of w, waits until it has ended, and returns its outcome. The id ""
// stands for a new one that begins with the parent's. If a run with the ID exists, Child waits for that one,
// or fails with ErrConflict if its input differs. The child is canceled if the parent stops waiting for it.
func Child[In, Out any](ctx Context, name string, w *Workflow[In, Out], id string, input In) (Out, error) {
	return perform[Out](ctx.x, w.def.typ, messageRequest(ctx.x, name, w, id, input))
}

// Target is what a compensation can call with a message of type Req: an *actor.Method or a
// *Workflow.
type Target[Req any] interface {
	Request(key string, req Req) (rpc.Request, error)
}

// Compensate registers a step that undoes an earlier one if the run fails or is canceled: a Call if target
// is a method, and a Child if it is a workflow. To undo something outside the cluster, use a workflow with one
// Step. Compensations run one after the other, the last one first. One that fails pauses the run, and is
// tried again; a workflow is then restarted with the same StepIDs.
//
// The message is stored in the history, so it is sent even if a later program no longer has this line.
func Compensate[Req any](ctx Context, name string, target Target[Req], key string, req Req) {
	r := messageRequest(ctx.x, name, target, key, req)
	ctx.x.enter()
	defer ctx.x.leave()
	r.step.IsCompensation = true
	if _, isRecorded := ctx.x.lookUp(r); isRecorded {
		return
	}
	c := r.step.call()
	if r.step.Kind == KindChild {
		c.Key.Name = cmp.Or(key, ID(ctx)) // like the generated ID, this one is valid
	}
	if err := ctx.x.turn.ValidateMessage(&c); err != nil { // once it is stored, no program could correct it
		ctx.x.pause("compensation %q: %v", name, err)
	}
	ctx.x.record(r.size()+len(c.Key.Name)+len(c.Body), func(t *turn) { t.addCompensation(r) })
}

// messageRequest builds a step that calls an actor method or starts a child run, with req as its
// encoded message.
func messageRequest[Req any](x *execution, name string, target Target[Req], key string, req Req) *request {
	q, err := target.Request(key, req)
	if err != nil {
		x.pause("the message of step %q: %v", name, err)
	}
	s := step{Kind: KindCall, Type: q.Type, Key: key, Method: q.Method, Body: string(q.Body)}
	if _, ok := target.(AnyWorkflow); ok {
		s.Kind = KindChild
	}
	return &request{name: name, step: s}
}

// perform runs a step, or replays it from the history, and returns its result as a T. The actor
// type d supplies the codec and the error codes.
func perform[T any](x *execution, d *host.Type, r *request) (v T, _ error) {
	x.enter()
	defer x.leave()
	out := x.await(r)
	if out.Code != 0 {
		return v, out.err(d, stepLabel(r.name))
	}
	if err := d.Decode([]byte(out.Value), &v); err != nil {
		x.pause("the result of step %q: %v; restore its type, or give the step a new name", r.name, err)
	}
	return v, nil
}

// Future is the pending result of a function that workflow.Go runs in parallel.
type Future[T any] struct {
	x       *execution
	value   T
	err     error
	isDone  bool
	waiters []branch
}

// Go starts f as a branch of the run, so that its steps run in parallel with those of other branches. The code
// between steps runs in one branch at a time. The order of branches differs in a replay, so they should
// exchange values only through Wait.
//
// When the workflow function returns, the branches that are left are interrupted as by Workflow.Cancel. The run
// ends after all of them.
func Go[T any](ctx Context, f func() (T, error)) *Future[T] {
	x, future := ctx.x, &Future[T]{x: ctx.x}
	x.enter()
	defer x.leave()
	x.spawn(func() {
		value, err := f()
		x.enter()
		future.value, future.err, future.isDone = value, err, true
		x.ready = append(x.ready, future.waiters...)
	})
	return future
}

// Wait waits until the function has returned, and returns its results.
func (f *Future[T]) Wait() (T, error) {
	f.x.enter()
	defer f.x.leave()
	if !f.isDone {
		f.waiters = append(f.waiters, f.x.current)
		f.x.block()
	}
	return f.value, f.err
}

// continuation is the error with which a workflow function asks to start again with a new input;
// see ContinueAsNew.
type continuation struct{ input any }

func (*continuation) Error() string { return "the run continues as new" }

// ContinueAsNew restarts a run with an empty history: the workflow function must return this
// error. The function then starts again with input, which must have its input type, and with no
// compensations. The ID and the signals that were not awaited stay. Use it in a run that loops,
// because a history has the size limit of a state, by default 4 MiB.
func ContinueAsNew[In any](input In) error { return &continuation{&input} }
