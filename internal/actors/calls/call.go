package calls

import (
	"bytes"
	"context"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/upgrade"
	"chainmail/rpc"
)

// Call is a message for an actor, plus what the caller needs to retry it and to report its errors.
// Its Body must not be modified afterwards, because the message may still be queued after the call
// has returned.
type Call struct {
	protocol.Request
	Shown string    // the method's name in errors; "": Method
	First time.Time // when Request.RequestID was first sent; zero until the call is retried

	// A call that is Idempotent or ReadOnly is retried while its outcome is unknown.
	Idempotent bool // it gets a request ID unless it has one, or an IdempotencyKey
	ReadOnly   bool // it changes nothing
	OneWay     bool // nobody waits for the answer; the message is delivered at most once
	ForCommit  bool // a call that was accepted before needs it, so a stopping or overloaded member sends it

	badOption string    // why Apply could not apply an option, or ""
	follower  *Follower // nil unless the call may share a poll
}

// Apply applies the caller's options to c: the idempotency key, the TTL and whether a read may be
// local. If one of them would have no effect, the call will be rejected.
func (c *Call) Apply(opts []rpc.Option) {
	if len(opts) == 0 {
		return
	}
	r := rpc.Request{IdempotencyKey: c.IdempotencyKey, TTL: c.TTL, ReadLocal: c.ReadLocal}
	for _, o := range opts {
		next := o(r)
		switch {
		case r.IdempotencyKey != "" && next.IdempotencyKey != r.IdempotencyKey:
			c.badOption = "the idempotency key is given twice; give it once"
		case r.TTL != 0 && next.TTL != r.TTL:
			c.badOption = "the TTL is given twice; give it once"
		case next.Type+next.Key+next.Method != "" || next.Body != nil || next.ReadOnly:
			c.badOption = "an option may set only IdempotencyKey, TTL and ReadLocal"
		}
		r = next
	}
	c.IdempotencyKey = r.IdempotencyKey
	c.TTL = r.TTL
	c.ReadLocal = r.ReadLocal
}

// optionProblem returns why an option of c would have no effect, or "".
func (c *Call) optionProblem() string {
	switch {
	case c.ReadOnly && c.IdempotencyKey != "":
		return "a query takes no idempotency key, because its answer is not stored; leave the key out"
	case c.ReadLocal && !c.ReadOnly:
		return "ReadLocal applies only to queries; leave it out"
	}
	return c.badOption
}

// Sender makes calls to actors. *Caller implements it, and so do the types that wrap one, such as
// member.Self.
type Sender interface {
	// Do sends a message to its actor, and waits for the answer unless the call is OneWay. It waits
	// until ctx ends, or for 5 seconds if ctx has no deadline. The error is an *rpc.Error or
	// rpc.ErrClosed, unless an interceptor has returned another one.
	Do(ctx context.Context, c Call) (protocol.Result, error)
	Placements
}

// Handle lets a public type, such as chainmail.Node, make calls to actors without showing the
// internal Sender in its API. The type embeds the Handle under an unexported alias, which makes it
// an actor.Asker. Of returns the Sender.
type Handle struct{ s Sender }

// Holder is a value through which internal packages can call actors: a Handle, or a public type
// that embeds one.
type Holder interface{ sender() Sender }

// Via wraps s in a Handle, which a public type embeds to make its calls through s.
func Via(s Sender) Handle { return Handle{s} }

// Of returns the Sender through which h makes its calls to actors.
func Of(h Holder) Sender { return h.sender() }

func (h Handle) sender() Sender { return h.s }

// Invoke sends an application's request to its actor, and waits for the answer.
func (h Handle) Invoke(ctx context.Context, r rpc.Request) (rpc.Result, error) {
	c, err := FromRequest(&r)
	if err != nil {
		return rpc.Result{}, err
	}
	result, err := Public(h.s.Do(ctx, c))
	result.Body = codec.WithoutAnnotation(result.Body) // the caller decodes it with its own means
	return result, err
}

// Tell sends an application's request to its actor at most once, without waiting for an answer.
func (h Handle) Tell(ctx context.Context, r rpc.Request) error {
	c, err := FromRequest(&r)
	if err == nil {
		c.OneWay = true
		_, err = h.s.Do(ctx, c)
	}
	return err
}

// FromRequest converts an application's request into a Call, and copies its body. It rejects the
// type and method names that are reserved for the engine.
func FromRequest(r *rpc.Request) (Call, error) {
	if protocol.IsInternal(r.Type) || protocol.IsInternal(r.Method) {
		return Call{}, &rpc.Error{Class: rpc.ErrRejected, Type: r.Type, Key: r.Key, Method: r.Method,
			Text: "types and methods that begin with @ are reserved for the engine"}
	}
	q := protocol.Request{Key: protocol.Key{Type: r.Type, Name: r.Key}, Method: r.Method, Body: bytes.Clone(r.Body),
		TTL: r.TTL, ReadLocal: r.ReadLocal, IdempotencyKey: r.IdempotencyKey}
	return Call{Request: q, Idempotent: !r.ReadOnly, ReadOnly: r.ReadOnly}, nil
}

// Sendable returns an encoded message of the named actor type in the form that all members of the cluster can decode.
func Sendable(p *membership.Placement, typ string, body []byte) []byte {
	if p.Cluster() < upgrade.AnnotatedMessages && typ != kinds.KV { // its values are any bytes
		return codec.WithoutAnnotation(body)
	}
	return body
}

// Public converts the internal result of a call into the rpc.Result that applications get.
func Public(r protocol.Result, err error) (rpc.Result, error) {
	if err != nil {
		return rpc.Result{Version: r.Version}, err
	}
	return rpc.Result{Body: r.Body, Stamp: r.Stamp.String(), Version: r.Version}, nil
}

// Builtin calls a method of the built-in actor type kv or counter. The caller must not change body
// afterwards.
func Builtin(ctx context.Context, h Holder, typ, key, method string, body []byte, opts []rpc.Option) (protocol.Result, error) {
	c := Call{Request: protocol.Request{Key: protocol.Key{Type: typ, Name: key}, Method: method, Body: body}}
	c.ReadOnly = method == kinds.Get
	c.Idempotent = method != kinds.Get
	c.Apply(opts)
	return Of(h).Do(ctx, c)
}

// Restore restores one key from a snapshot, by replacing its state with pages as far as o allows. c has
// only the key and, for a retry, its request ID.
func Restore(ctx context.Context, s Sender, c Call, pages map[string][]byte, o kinds.RestoreOptions) (kinds.RestoreAnswer, error) {
	c.Method = protocol.RestoreMethod
	c.Shown = "restore"
	c.Body = kinds.AppendRestore(nil, pages, o)
	c.ReadOnly = o.DryRun
	c.Idempotent = !o.DryRun
	r, err := s.Do(ctx, c)
	if err != nil {
		return kinds.RestoreAnswer{}, err
	}
	return kinds.ParseRestored(r.Body)
}

// Handler represents a running actor handler to the calls that it makes, so that they can detect
// deadlocks and record side effects. The handler's context holds it under HandlerKey.
type Handler interface {
	// CallChain returns the keys that will wait for the answer of a call to the given key. It fails
	// if the handler must not make that call.
	CallChain(to protocol.Key) ([]protocol.Key, error)
	// NoteSideEffect records that the handler has changed another actor, or may have.
	NoteSideEffect()
}

// HandlerKey is the context key under which a call finds the actor handler that is making it.
type HandlerKey struct{}
