package workflow

import (
	"context"
	"fmt"
	"time"

	"chainmail/actor"
	"chainmail/rpc"
)

// Signal is a named message with a value of type T, which a run can wait for. Each workflow that awaits it
// must list it in Options.Signals.
type Signal[T any] struct{ name string }

// AnySignal is a Signal with any type of value, so that Options.Signals can list different ones.
type AnySignal interface {
	define(d *definition, typ *actor.Type[state])
}

// AnyWorkflow is a *Workflow with any input and output types, such as the receiver of a signal.
type AnyWorkflow interface {
	actor.Registered
	workflow() *definition
}

func (w *Workflow[In, Out]) workflow() *definition { return w.def }

// NewSignal defines a signal: a named message that runs can wait for. The name has 1 to 121 bytes,
// without blanks, / and @.
func NewSignal[T any](name string) Signal[T] { return Signal[T]{name} }

func (s Signal[T]) define(d *definition, typ *actor.Type[state]) {
	d.signals[s.name] = handleEncoded[T](typ, "signal:"+s.name, func(ctx context.Context, st *state, value string) (actor.None, error) {
		return actor.None{}, d.newTurn(ctx, st).addSignal(s.name, value)
	})
}

// Method returns the method of w that receives the signal, for actor.Send and Call. It panics if w does not
// list the signal.
func (s Signal[T]) Method(w AnyWorkflow) *actor.Method[T, actor.None] {
	m, ok := w.workflow().signals[s.name].(*actor.Method[T, actor.None])
	if !ok {
		panic(s.notListed(w.Name()))
	}
	return m
}

func (s Signal[T]) notListed(workflow string) string {
	return fmt.Sprintf("workflow %s has no signal %q with a %T; add it to Options.Signals", workflow, s.name, *new(T))
}

// Send sends the signal to a run of w, and returns once it is stored. The signal is kept until the run awaits
// it, also if the run has not started yet. Each Await takes one signal, the oldest first. To make your own
// retries safe, pass rpc.WithIdempotencyKey.
//
// Send fails with ErrEnded if the run has ended, and with rpc.ErrOverloaded if the stored signals would take
// more than half of the room that the run has left. It panics if w does not list the signal.
func (s Signal[T]) Send(ctx context.Context, a actor.Asker, w AnyWorkflow, id string, value T, opts ...rpc.Option) error {
	_, err := s.Method(w).Ask(ctx, a, id, value, opts...)
	return err
}

// Await is a step that waits for a signal, and returns its value. It fails with ErrTimeout if none has come
// after timeout, and with ErrCanceled. A timeout of 0 means none; with a negative one, Await takes only a
// signal that has come already.
func Await[T any](ctx Context, name string, s Signal[T], timeout time.Duration) (T, error) {
	if _, ok := ctx.x.def.signals[s.name].(*actor.Method[T, actor.None]); !ok {
		ctx.x.pause("%s", s.notListed(ctx.x.def.typ.Name))
	}
	return perform[T](ctx.x, ctx.x.def.typ, &request{name: name, step: step{Kind: KindAwait, Signal: s.name}, delay: timeout})
}
