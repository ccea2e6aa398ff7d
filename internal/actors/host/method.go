package host

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/upgrade"
	"chainmail/rpc"
)

// Method is the definition of a method of an actor type. Handle takes and returns encoded values.
type Method struct {
	Name            string
	Message, Answer reflect.Type
	ReadOnly        bool
	Handle          func(ctx context.Context, state any, body []byte) ([]byte, error)
	Typed           any // the generic handle; see actor.MethodOf
	// IsLongPoll declares that the handler may call Turn.WaitForChange. If that times out, the answer is the
	// zero value.
	IsLongPoll bool
	IsPrivate  bool // see actor.Private
	IsGetter   bool // its answer is the state; see actor.Getter

	d           *Type
	messageType uint64 // see protocol.Request.MessageType
	// These are nil for an internal method.
	fields, answerFields *codec.Message
}

// Define adds a method to d. A missing handler, an invalid name, or a message or answer type that
// cannot be encoded is an error in the definition of d.
func (d *Type) Define(m *Method, hasHandler bool) *Method {
	m.d = d
	m.messageType = hashDeclaration(d.Codec, m.Message)
	m.fields = codec.NewMessage(d.Codec, m.Message)
	m.answerFields = codec.NewMessage(d.Codec, m.Answer)
	if !hasHandler {
		d.Fail("method %q has no handler", m.Name)
	}
	d.checkSent(m.Name, "message", m.Message)
	d.checkSent(m.Name, "answer", m.Answer)
	switch {
	case m.Name == "" || len(m.Name) > calls.MaxMethodBytes || strings.ContainsAny(m.Name, "/@ \t\n"):
		d.Fail("a method name must be 1 to %d bytes, without spaces, / and @: %q", calls.MaxMethodBytes, m.Name)
	case m.Name == "watch" || strings.HasPrefix(m.Name, calls.FindPrefix):
		d.Fail("the method name %q is reserved: permissions and interceptors use it for watchers or indexes", m.Name)
	case d.methods[m.Name] != nil:
		d.Fail("method %q is defined twice", m.Name)
	default:
		d.methods[m.Name] = m
	}
	return m
}

// DefineInternal adds a method for the library's own use, whose name begins with @. Applications
// cannot call it, listings omit it, and interceptors do not see it.
func (d *Type) DefineInternal(name string, handle func(ctx context.Context, state any, body []byte) error) *Method {
	m := &Method{Name: name, d: d}
	m.Handle = func(ctx context.Context, state any, body []byte) ([]byte, error) {
		return nil, handle(ctx, state, body)
	}
	d.methods[name] = m
	return m
}

func (m *Method) isInternal() bool { return protocol.IsInternal(m.Name) }

// MethodRef lets the public actor.Method carry its internal definition without showing it in its
// API. MethodOf returns the definition.
type MethodRef struct{ m *Method }

// MethodDefiner is a public handle of an actor method, from which MethodOf gets the internal
// definition. A type implements it by embedding a MethodRef.
type MethodDefiner interface{ method() *Method }

func (r MethodRef) method() *Method { return r.m }

// Ref returns an opaque reference to m, for the public actor.Method to embed.
func (m *Method) Ref() MethodRef { return MethodRef{m} }

// MethodOf returns the internal definition behind the public handle of an actor method.
func MethodOf(m MethodDefiner) *Method { return m.method() }

func (d *Type) checkSent(name, what string, t reflect.Type) {
	switch why := codec.Problem(d.Codec, t); {
	case hasContainer(t):
		d.Fail("method %q: the %s %s contains a container, which cannot be sent", name, what, t)
	case why != "":
		d.Fail("method %q: the %s cannot be sent: %s", name, what, why)
	}
}

// Method returns the method with the given name, or nil.
func (d *Type) Method(name string) *Method {
	if m := d.methods[name]; m != nil && !m.isInternal() {
		return m
	}
	return nil
}

// Methods returns all methods, sorted by name.
func (d *Type) Methods() []*Method {
	all := slices.SortedFunc(maps.Values(d.methods), func(a, b *Method) int { return cmp.Compare(a.Name, b.Name) })
	return slices.DeleteFunc(all, (*Method).isInternal)
}

// NoMethod returns the error for a call of a method that d does not have. It lists the methods that
// are not private.
func (d *Type) NoMethod(name string) error {
	var names []string
	for _, m := range d.Methods() {
		if !m.IsPrivate {
			names = append(names, m.Name)
		}
	}
	return protocol.Errorf(protocol.AppNoMethod, "type %s has no method %q; its methods are %s",
		d.Name, name, strings.Join(names, ", "))
}

// StartMethod is the method of a workflow that starts a run.
const StartMethod = "start"

// StartsRun reports whether m starts a run of a workflow.
func (m *Method) StartsRun() bool { return m.d.IsWorkflow() && m.Name == StartMethod }

// Type returns the actor type that m belongs to.
func (m *Method) Type() *Type { return m.d }

// Call builds, but does not send, a call of m on the given key. body is the encoded message.
func (m *Method) Call(key string, body []byte) calls.Call {
	q := protocol.Request{Key: protocol.Key{Type: m.d.Name, Name: key}, Method: m.Name, Body: body,
		ReadLocal: m.ReadOnly && m.d.LocalReads, MessageType: m.messageType}
	return calls.Call{Request: q, ReadOnly: m.ReadOnly, Idempotent: !m.ReadOnly}
}

// Ask makes a call of m, and decodes the answer into the value that answer points to.
func (m *Method) Ask(ctx context.Context, s calls.Sender, c calls.Call, answer any) error {
	r, err := m.do(ctx, s, c)
	if err != nil {
		return m.d.withListed(err)
	}
	err = m.decodeAnswer(r.Body, answer)
	return m.answerError(c.Key.Name, &r, "cannot be decoded", err)
}

// do makes a call of m. The owner encodes the answer of a getter in its own schema version. If this
// program would not decode that exactly, or Migrate changes its fields, do reads the stored state instead,
// as a watcher does.
func (m *Method) do(ctx context.Context, s calls.Sender, c calls.Call) (protocol.Result, error) {
	if c.IdempotencyKey != "" && s.Placement().Cluster() < upgrade.SetFieldHashes {
		// An owner of version 0.1.0 compares the bytes with those that such a caller has sent.
		c.Body = m.fields.Unmark(c.Body)
	}
	r, err := s.Do(ctx, c)
	d := m.d
	if err != nil || !m.IsGetter || !membership.HasOtherSchema(s.Placement(), d.Name, d.SchemaVersion) {
		return r, err
	}
	mayMisread := membership.MayMisread(s.Placement(), d.Name, d.SchemaVersion, d.stateFields())
	if v := reflect.New(d.State).Interface(); !mayMisread && d.Decode(r.Body, v) == nil {
		if again, _ := d.Encode(v); bytes.Equal(codec.WithoutAnnotation(again), codec.WithoutAnnotation(r.Body)) {
			return r, nil
		}
	}
	r.Body, err = d.readEncoded(ctx, s, c.Key)
	if err != nil {
		return r, &rpc.Error{Class: cmp.Or(rpc.ClassOf(err), rpc.ErrUnavailable), Type: d.Name, Key: c.Key.Name, Method: m.Name,
			Version: r.Version, Text: "its owner has another schema version, and the state cannot be read instead: " + err.Error()}
	}
	return r, nil
}

// readEncoded reads the stored state of a key, and encodes it as one value in this program's schema version.
func (d *Type) readEncoded(ctx context.Context, s calls.Sender, key protocol.Key) ([]byte, error) {
	r, err := s.Do(ctx, calls.Call{Request: protocol.Request{Key: key, Method: protocol.WatchMethod}, Shown: "watch", ReadOnly: true})
	if err != nil {
		return nil, err
	}
	stored, err := kinds.ParseWatchedState(r.Body)
	if err != nil {
		return nil, err
	}
	if len(stored.Pages) == 0 { // it was deleted meanwhile
		return nil, rpc.ErrNotFound
	}
	state, err := d.Read(d.AsOwnVersion(s.Placement(), stored.Pages))
	if err != nil {
		return nil, err
	}
	return d.Encode(state)
}

func (m *Method) decodeAnswer(body []byte, answer any) error {
	if m.IsLongPoll && len(body) == 0 { // the poll has timed out
		return nil
	}
	return m.d.Decode(body, answer)
}

// answerError returns the error for an answer that cannot be decoded or converted, or nil if err is nil.
// After a write it does not wrap err, because that would imply that nothing changed.
func (m *Method) answerError(key string, r *protocol.Result, what string, err error) error {
	if err == nil || m.ReadOnly {
		return err
	}
	return &rpc.Error{Class: rpc.ErrUnknownOutcome, Type: m.d.Name, Key: key, Method: m.Name, Version: r.Version,
		AppCode: protocol.AppUnknown,
		Text:    fmt.Sprintf("it took effect, but its answer %s: %v; read what it changed", what, err)}
}
