package calls

import (
	"bytes"
	"context"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/kinds"
	"chainmail/rpc"
)

// Call is a message for an actor, with the properties that only its caller needs. Its Body must not
// be modified afterwards, because the message may still be queued after the call has returned.
type Call struct {
	core.Request
	Shown string    // the method's name in errors; "": Method
	First time.Time // when Request.IdempotencyKey was first sent; zero until the call is retried
	// CallerKey is the idempotency key that the caller has chosen, or "". See messages.WrapCall.
	CallerKey string

	// A call that is Idempotent or ReadOnly is retried while its outcome is unknown.
	Idempotent bool // it gets an idempotency key unless it has one
	ReadOnly   bool // it changes nothing
	OneWay     bool // nobody waits for the answer; the message is delivered at most once
	Continues  bool // an earlier chunk of its stream was accepted, so an error must not claim that nothing ran
}

// Apply sets the options of a call.
func (c *Call) Apply(opts []rpc.Option) {
	if len(opts) == 0 {
		return
	}
	r := rpc.Request{IdempotencyKey: c.CallerKey, TTL: c.TTL, ReadLocal: c.ReadLocal}
	for _, o := range opts {
		r = o(r)
	}
	c.CallerKey, c.TTL, c.ReadLocal = r.IdempotencyKey, r.TTL, r.ReadLocal
}

// Sender makes calls. *Caller implements it, and so do the types that wrap one, such as member.Self.
type Sender interface {
	// Do sends a message to its actor, and waits for the answer unless the call is OneWay. It waits
	// until ctx ends, or for 5 seconds if ctx has no deadline. The error is an *rpc.Error or
	// rpc.ErrClosed, unless an interceptor has returned another one.
	Do(ctx context.Context, c Call) (core.Result, error)
	Placements
}

// Handle gives a public type, such as chainmail.Node, a Sender without showing it in its API. The
// type embeds the Handle under an unexported alias, which makes it an actor.Asker. Of returns the
// Sender.
type Handle struct{ s Sender }

// Holder is implemented by Handle and by the types that embed it.
type Holder interface{ sender() Sender }

// Via returns a Handle for s.
func Via(s Sender) Handle { return Handle{s} }

// Of returns the Sender behind h.
func Of(h Holder) Sender { return h.sender() }

func (h Handle) sender() Sender { return h.s }

// Invoke implements actor.Asker.
func (h Handle) Invoke(ctx context.Context, r rpc.Request) (rpc.Result, error) {
	c, err := FromRequest(&r)
	if err != nil {
		return rpc.Result{}, err
	}
	return Public(h.s.Do(ctx, c))
}

// Tell implements actor.Asker.
func (h Handle) Tell(ctx context.Context, r rpc.Request) error {
	c, err := FromRequest(&r)
	if err == nil {
		c.OneWay = true
		_, err = h.s.Do(ctx, c)
	}
	return err
}

// FromRequest converts an application's request, and copies its body. It rejects the names that are
// reserved for the engine.
func FromRequest(r *rpc.Request) (Call, error) {
	if core.IsInternal(r.Type) || core.IsInternal(r.Method) {
		return Call{}, &rpc.Error{Class: rpc.ErrRejected, Type: r.Type, Key: r.Key, Method: r.Method,
			Text: "types and methods that begin with @ are the engine's own"}
	}
	q := core.Request{Key: core.Key{Type: r.Type, Name: r.Key}, Method: r.Method, Body: bytes.Clone(r.Body),
		TTL: r.TTL, ReadLocal: r.ReadLocal}
	return Call{Request: q, CallerKey: r.IdempotencyKey, Idempotent: !r.ReadOnly, ReadOnly: r.ReadOnly}, nil
}

// Public converts the results of Sender.Do for applications.
func Public(r core.Result, err error) (rpc.Result, error) {
	if err != nil {
		return rpc.Result{Version: r.Version}, err
	}
	return rpc.Result{Body: r.Body, Stamp: r.Stamp.String(), Version: r.Version}, nil
}

// Builtin calls a method of kv or counter. The caller must not change body afterwards.
func Builtin(ctx context.Context, h Holder, typ, key, method string, body []byte, opts []rpc.Option) (core.Result, error) {
	c := Call{Request: core.Request{Key: core.Key{Type: typ, Name: key}, Method: method, Body: body}}
	c.ReadOnly, c.Idempotent = method == kinds.Get, method != kinds.Get
	c.Apply(opts)
	return Of(h).Do(ctx, c)
}

// Restore sets the pages of c's key to those from a snapshot. Unless overwrite is set, a key that has
// a state is left unchanged. c has only the key and, for a retry, its generated idempotency key.
func Restore(ctx context.Context, s Sender, c Call, pages map[string][]byte, overwrite bool) (kinds.Restored, error) {
	c.Method, c.Shown, c.Body, c.Idempotent = kinds.RestoreMethod, "restore", kinds.AppendRestore(nil, pages, overwrite), true
	r, err := s.Do(ctx, c)
	if err != nil || len(r.Body) != 1 {
		return 0, err
	}
	return kinds.Restored(r.Body[0]), nil
}

// Handler is the running actor handler that makes a call. The handler's context holds it under
// HandlerKey.
type Handler interface {
	// CallChain returns the keys that will wait for the answer of a call to the given key. It fails
	// if the handler must not make that call.
	CallChain(to core.Key) ([]core.Key, error)
	// NoteSideEffect records that the handler has changed another actor, or may have.
	NoteSideEffect()
}

// HandlerKey is the context key of a Handler.
type HandlerKey struct{}
