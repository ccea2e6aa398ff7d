package workflow

import (
	"context"
	"fmt"

	"chainmail/actor"
	"chainmail/internal/actors/host"
	"chainmail/rpc"
)

// Signal is a named message with a value of type T, which a run can wait for. Each workflow that
// awaits it must list it in Options.Signals.
type Signal[T any] struct{ name string }

// Update is a signal whose sender waits for the run's answer, of type A. The run takes it with Await
// or First, which yield a *Request. Each workflow that awaits it must list it in Options.Signals.
type Update[T, A any] struct{ name string }

// AnySignal is a Signal or an Update with any types, so that Options.Signals can list different ones.
type AnySignal interface {
	Name() string
	define(d *definition, typ *actor.Type[state]) *signalMethods
}

// Source is what Await can take a T from: a Signal or an Update.
type Source[T any] interface {
	Into(value *T) Case
}

// AnyWorkflow is a *Workflow with any input and output types, such as the receiver of a signal.
type AnyWorkflow interface {
	actor.Registered
	workflow() *definition
}

func (w *Workflow[In, Out]) workflow() *definition { return w.def }

// Receipt identifies a signal that a run has stored. With it, the run's method answer:NAME tells
// what has become of the signal.
type Receipt struct {
	ID string `json:"receipt"`
}

// NewSignal defines a signal. The name has 1 to 121 bytes, without blanks, / and @.
func NewSignal[T any](name string) Signal[T] { return Signal[T]{name} }

// Name returns the signal's name.
func (s Signal[T]) Name() string { return s.name }

func (s Signal[T]) define(d *definition, typ *actor.Type[state]) *signalMethods {
	return defineSignal[T, actor.None](d, typ, s)
}

// Method returns the method of w that receives the signal, for actor.Send and Call. It panics if w
// does not list the signal.
func (s Signal[T]) Method(w AnyWorkflow) *actor.Method[T, Receipt] {
	return mustSignal(w, s).send.Typed.(*actor.Method[T, Receipt])
}

// Send sends the signal to a run of w, and returns once it is stored. The signal is kept until the
// run takes it, also if the run has not started yet. The run may end without taking it, and
// Workflow.Describe then lists it. Use Deliver if the sender must know. To make your own retries
// safe, pass rpc.WithIdempotencyKey.
//
// Send fails with ErrEnded if the run is canceled, or its function has returned. It fails with
// rpc.ErrOverloaded if a signal with this name is stored already, and all stored signals take half
// the size limit of a state. It panics if w does not list the signal.
func (s Signal[T]) Send(ctx context.Context, a actor.Asker, w AnyWorkflow, id string, value T, opts ...rpc.Option) error {
	_, err := s.Method(w).Ask(ctx, a, id, value, opts...)
	return err
}

// Deliver is like Send, but waits until the run has taken the signal. It fails with ErrEnded if the
// run will never take it. It fails with rpc.ErrNotFound if the run no longer knows: ContinueAsNew keeps
// the records of only the last 1,000 signals, with up to 2 MiB of answers.
//
// If ctx ends first, the signal stays stored. A Deliver with the idempotency key of an earlier Send
// or Deliver waits for that signal, and sends no other.
func (s Signal[T]) Deliver(ctx context.Context, a actor.Asker, w AnyWorkflow, id string, value T, opts ...rpc.Option) error {
	_, err := deliver[T, actor.None](ctx, a, mustSignal(w, s), id, value, opts)
	return err
}

// Into returns the Case of First that takes a signal, and stores it in *value unless that is nil.
func (s Signal[T]) Into(value *T) Case {
	return waitCase{signal: s, receive: func(x *replay, name string, taken *step) {
		var v T // decoding into *value would merge the two
		x.decodeSignal(s, name, taken, &v)
		if value != nil {
			*value = v
		}
	}}
}

// NewUpdate defines an update. The name is as for NewSignal.
func NewUpdate[T, A any](name string) Update[T, A] { return Update[T, A]{name} }

// Name returns the update's name.
func (u Update[T, A]) Name() string { return u.name }

func (u Update[T, A]) define(d *definition, typ *actor.Type[state]) *signalMethods {
	m := defineSignal[T, A](d, typ, u)
	m.isUpdate = true
	return m
}

// Ask is like Signal.Deliver, but waits for the run's answer and returns it. It also fails with
// ErrUnanswered if the run has taken the update, and ends or continues as new without answering.
func (u Update[T, A]) Ask(ctx context.Context, a actor.Asker, w AnyWorkflow, id string, value T, opts ...rpc.Option) (A, error) {
	return deliver[T, A](ctx, a, mustSignal(w, u), id, value, opts)
}

// Into returns the Case of First that takes an update, and stores it in *request.
func (u Update[T, A]) Into(request **Request[T, A]) Case {
	return waitCase{signal: u, receive: func(x *replay, name string, taken *step) {
		r := &Request[T, A]{x: x, step: name, number: taken.SignalNumber}
		x.decodeSignal(u, name, taken, &r.Value)
		*request = r
	}}
}

// decodeSignal decodes the value of a signal that the named step has taken into v. It pauses the run if that
// would drop a field: the run may have moved from a member with a newer program.
func (x *replay) decodeSignal(s AnySignal, name string, taken *step, v any) {
	if err := x.def.signals[s.Name()].send.DecodeStored(x.host, []byte(taken.Result.Value), v); err != nil {
		x.pause("the result of step %q: %v; restore its type", name, err)
	}
}

// Request is an Update that a run has taken, and whose sender waits.
type Request[T, A any] struct {
	Value T // what the sender has passed to Ask

	x          *replay
	step       string
	number     uint64
	isAnswered bool
}

// Answer answers the sender. The function may take other steps first, and may call Answer once. The
// answer is committed with the run's next step or with its return. A replay does not change it.
func (r *Request[T, A]) Answer(answer A) {
	r.x.enter()
	defer r.x.leave()
	if r.isAnswered {
		r.x.pause("the update of step %q is answered twice", r.step)
	}
	r.isAnswered = true
	r.x.answers[r.number] = r.x.encodeOrPause("the answer for "+stepLabel(r.step), &answer)
}

// signalMethods are the methods of a workflow's actor type for one signal.
type signalMethods struct {
	signal       AnySignal
	send, answer *host.Method
	isUpdate     bool
}

// delivery is what the method answer:NAME returns for a signal that was taken, or an update that was
// answered.
type delivery[A any] struct {
	Answer A `json:"answer"`
}

func defineSignal[T, A any](d *definition, typ *actor.Type[state], signal AnySignal) *signalMethods {
	name := signal.Name()
	if name == "" {
		d.typ.Fail("a signal has no name; create it with NewSignal or NewUpdate")
	}
	send := handleEncoded[T](d, typ, "signal:"+name, func(ctx context.Context, s *state, value string) (Receipt, error) {
		return d.newTurn(ctx, s).addSignal(name, value)
	})
	answer := actor.Query(typ, "answer:"+name, func(ctx context.Context, s *state, r Receipt) (*delivery[A], error) {
		value, isFinal, err := s.findAnswer(d.signals[name], r)
		switch out := new(delivery[A]); {
		case err != nil:
			return nil, err
		case !isFinal:
			host.Current(ctx).WaitForChange()
			return nil, nil
		case value == "":
			return out, nil
		default:
			return out, decodeValue(d.typ, value, &out.Answer)
		}
	})
	host.MethodOf(answer).IsLongPoll = true
	return &signalMethods{signal: signal, send: host.MethodOf(send), answer: host.MethodOf(answer)}
}

// signal returns the methods for s, or an error if the workflow does not list it.
func (d *definition) signal(s AnySignal) (*signalMethods, error) {
	if m := d.signals[s.Name()]; m != nil && m.signal == s {
		return m, nil
	}
	return nil, fmt.Errorf("workflow %s has no signal %q that is a %T; add it to Options.Signals", d.typ.Name, s.Name(), s)
}

func mustSignal(w AnyWorkflow, s AnySignal) *signalMethods {
	m, err := w.workflow().signal(s)
	if err != nil {
		panic(err)
	}
	return m
}

// deliver sends a signal, and waits until the run has taken or answered it.
func deliver[T, A any](ctx context.Context, a actor.Asker, m *signalMethods, id string, value T,
	opts []rpc.Option) (answer A, _ error) {
	receipt, err := m.send.Typed.(*actor.Method[T, Receipt]).Ask(ctx, a, id, value, opts...)
	if err != nil {
		return answer, err
	}
	d, err := longPoll(ctx, a, m.answer.Typed.(*actor.Method[Receipt, *delivery[A]]), id, receipt)
	if err != nil {
		return answer, err
	}
	return d.Answer, nil
}
