package actor

import (
	"context"
	"fmt"
	"reflect"

	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/rpc"
)

// None is an empty message or answer.
type None struct{}

// Asker sends messages to actors. *chainmail.Node, *client.Client and *chainmailtest.Cluster implement
// it. Other types can only embed it; to observe or modify calls, use an rpc.Interceptor.
type Asker interface {
	// Invoke sends an encoded message to its actor and waits for the answer.
	Invoke(ctx context.Context, r rpc.Request) (rpc.Result, error)
	// Tell sends an encoded message to its actor and does not wait.
	Tell(ctx context.Context, r rpc.Request) error
	holder
}

type (
	holder    = calls.Holder
	methodRef = host.MethodRef
)

// Method is a typed handle for calling one method of an actor type, with message type Req and
// answer type Resp. Handle and Query create it.
type Method[Req, Resp any] struct {
	methodRef
	m *host.Method
}

// MethodOption is an option for the definition of a method. Private is the only one.
type MethodOption uint8

// Private makes a method callable only by code that runs in a member: handlers, timers, workflows,
// and whatever holds the chainmail.Node, such as your own HTTP routes and cron.Schedule. An operator
// can call it too, through the HTTP API or the command line with the right operate. Their other callers
// and all clients get rpc.ErrRejected, whatever their permissions, also if they set or run a cron job
// for the method. OpenAPI omits it.
//
// If the HTTP API has no tokens and no certificates, each caller that it admits has the right operate. On
// Linux, an agent then admits only its own user and root.
//
// During a rollout, a method is private as long as any member defines it so. Private does not hide
// the state from those who may watch it.
const Private MethodOption = 1

// Handle defines a method of t whose handler f may change the state. The caller is answered after the
// changes are committed. The name has 1 to 128 bytes, without blanks, / and @, and must not be "watch"
// or begin with "find:". Define all methods before a member starts with t; Check reports errors in their definitions.
//
// If f returns an error or panics, its changes to persisted fields are undone. Other fields keep
// their changes.
//
// f is not called for a message that sets a field which Req lacks. The call fails with rpc.ErrUnavailable
// while another member may have that field, and otherwise with rpc.ErrRejected.
func Handle[S, Req, Resp any](t *Type[S], name string, f func(ctx context.Context, state *S, req Req) (Resp, error),
	opts ...MethodOption) *Method[Req, Resp] {
	return define(t.d, name, false, f, opts)
}

// Query defines a read-only method of t. Its handler f must not change anything, and it is
// answered without a commit.
//
// If the handler changes a container, or a field without pointers, the change is undone and the
// query fails. Any other change of a persisted field, such as sorting a slice, is undone before the
// next call. If a field with the tag `page:"-"` could point into the state, that reloads the whole
// state. Timers, reminders, Delete and Stop are not allowed in queries: see After and Turn.
//
// A query may run more than once for one call, and so may each Tell in it.
func Query[S, Req, Resp any](t *Type[S], name string, f func(ctx context.Context, state *S, req Req) (Resp, error),
	opts ...MethodOption) *Method[Req, Resp] {
	return define(t.d, name, true, f, opts)
}

// Getter defines the query "get" of t, which answers with the whole state, or fails with
// rpc.ErrNotFound if the key does not exist. The state must have no containers.
//
// While the key's owner has another schema version, the caller may read the stored state instead, which
// needs the permission to watch it. Entry says when that fails.
func Getter[S any](t *Type[S], opts ...MethodOption) *Method[None, S] {
	get := Query(t, "get", func(ctx context.Context, state *S, _ None) (S, error) {
		if !host.Current(ctx).KeyExists() {
			return *new(S), rpc.ErrNotFound
		}
		return *state, nil
	}, opts...)
	get.m.IsGetter = true
	return get
}

// exchange holds a message and its answer. Codecs take pointers, so both escape to the heap;
// combining them saves an allocation.
type exchange[Req, Resp any] struct {
	req  Req
	resp Resp
}

// define implements Handle and Query. P is the pointer to the state.
func define[P, Req, Resp any](d *host.Type, name string, readOnly bool, f func(context.Context, P, Req) (Resp, error),
	opts []MethodOption) *Method[Req, Resp] {
	m := &host.Method{Name: name, ReadOnly: readOnly, Message: reflect.TypeFor[Req](), Answer: reflect.TypeFor[Resp]()}
	m.IsPrivate = isPrivate(d, name, opts)
	m.Handle = func(ctx context.Context, state any, body []byte) (_ []byte, err error) {
		x := &exchange[Req, Resp]{}
		if err = m.Decode(ctx, body, &x.req); err != nil {
			return nil, err
		}
		x.resp, err = f(ctx, state.(P), x.req)
		if err != nil {
			return nil, err
		}
		return m.EncodeAnswer(ctx, &x.resp)
	}
	typed := &Method[Req, Resp]{m.Ref(), m}
	m.Typed = typed
	d.Define(m, f != nil)
	return typed
}

// isPrivate checks the options of a method, and reports whether it is Private.
//
//go:noinline
func isPrivate(d *host.Type, method string, opts []MethodOption) bool {
	for _, o := range opts {
		if o != Private {
			d.Fail("method %q has the unknown option %d; use actor.Private", method, o)
		}
	}
	return len(opts) > 0
}

// MethodOf looks up a method of the running actor's type by name. A handler uses it to schedule itself,
// or another method whose package variable it cannot refer to without an initialization cycle:
//
//	var Tick = actor.Handle(Clocks, "tick", func(ctx context.Context, c *Clock, n int) (actor.None, error) {
//		return actor.None{}, actor.After(ctx, "next", time.Second, actor.MethodOf[int, actor.None](ctx, "tick"), n+1)
//	})
//
// MethodOf panics, which fails the handler, if there is no such method with these types, or if ctx does
// not belong to an actor.
func MethodOf[Req, Resp any](ctx context.Context, name string) *Method[Req, Resp] {
	d := mustTurn(ctx, "MethodOf").Type()
	if m := d.Method(name); m != nil {
		if typed, ok := m.Typed.(*Method[Req, Resp]); ok {
			return typed
		}
	}
	panic(fmt.Errorf("type %s has no method %q from %s to %s", d.Name, name, reflect.TypeFor[Req](), reflect.TypeFor[Resp]()))
}

// Name returns the method's name, as it is sent to other members.
func (m *Method[Req, Resp]) Name() string { return m.m.Name }

// Ask sends the message to the actor of a key and waits for the answer until ctx ends, or for 5
// seconds if ctx has no deadline. A write carries a generated request ID, so that automatic
// retries take effect at most once. With rpc.WithIdempotencyKey, so do the caller's own retries.
//
// Use errors.Is to match the error against the classes of package rpc and against Options.Errors. If
// the answer of a write cannot be decoded, the error matches rpc.ErrUnknownOutcome.
func (m *Method[Req, Resp]) Ask(ctx context.Context, a Asker, key string, req Req, opts ...rpc.Option) (Resp, error) {
	x := &exchange[Req, Resp]{req: req}
	err := ask(ctx, a, m.m, key, &x.req, &x.resp, opts)
	return x.resp, err
}

func ask(ctx context.Context, a Asker, m *host.Method, key string, req, resp any, opts []rpc.Option) error {
	body, err := m.Encode(req)
	if err != nil {
		return err
	}
	c := m.Call(key, body)
	c.Apply(opts)
	return m.Ask(ctx, calls.Of(a), c, resp)
}

// Tell sends the message and does not wait for it to run. An error means that it was not sent. The
// message is delivered at most once.
func (m *Method[Req, Resp]) Tell(ctx context.Context, a Asker, key string, req Req) error {
	return tell(ctx, a, m.m, key, &req)
}

func tell(ctx context.Context, a Asker, m *host.Method, key string, req any) error {
	body, err := m.Encode(req)
	if err == nil {
		c := m.Call(key, body)
		c.OneWay = true
		_, err = calls.Of(a).Do(ctx, c)
	}
	return err
}

// Request builds the encoded call of this method for a key, without sending it. Send the result
// with Asker.Invoke or Asker.Tell.
func (m *Method[Req, Resp]) Request(key string, req Req) (rpc.Request, error) {
	return newRequest(m.m, key, &req)
}

func newRequest(m *host.Method, key string, req any) (rpc.Request, error) {
	body, err := m.Encode(req)
	c := m.Call(key, body)
	return rpc.Request{Type: c.Key.Type, Key: key, Method: c.Method, Body: body, ReadOnly: c.ReadOnly, ReadLocal: c.ReadLocal}, err
}
