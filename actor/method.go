package actor

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"chainmail/engine/core"
	"chainmail/internal/outcome"
	"chainmail/internal/schema"
)

// None is an empty message or answer.
type None struct{}

// Call is an encoded message to an actor, with its delivery options.
type Call struct {
	Type, Key, Method string
	Body              []byte
	Shown             string    // name of the method in errors; "": Method
	IdempotencyKey    string    // idempotency key; "": none
	First             time.Time // time of the first attempt with IdempotencyKey; required if IdempotencyKey is set
	Generated         bool      // IdempotencyKey was generated automatically and is retained only for seconds; First is zero until a retry
	Once              bool      // generate an idempotency key, and retry with it while the outcome is unknown
	Reads             bool      // the handler changes nothing, so it may run again
	ReadLocal         bool      // for a read: the owner may answer without asking the replicas
	Further           bool      // an earlier chunk of the stream was accepted, so an error must not claim that nothing ran

	made bool // Body was created by this package, and nobody else uses it
}

// Request converts c to a request for the engine. It copies Body unless this package created it,
// because the message may still be queued after the call has returned and the caller has reused
// its buffer.
func (c *Call) Request() core.Request {
	body := c.Body
	if !c.made {
		body = bytes.Clone(body)
	}
	return core.Request{Key: core.Key{Type: c.Type, Name: c.Key}, Method: c.Method, Body: body, IdempotencyKey: c.IdempotencyKey, Generated: c.Generated, ReadLocal: c.ReadLocal}
}

// Reserved reports whether the call names a type or method of the engine, and was not made by this
// package. An Asker rejects such a call.
func (c *Call) Reserved() bool {
	return !c.made && (strings.HasPrefix(c.Type, "@") || strings.HasPrefix(c.Method, "@"))
}

// Asker sends messages to actors. *chainmail.Node implements it.
type Asker interface {
	// AskActor sends a message to its actor and waits for the answer.
	AskActor(ctx context.Context, c Call) ([]byte, error)
	// TellActor sends a message to its actor and does not wait.
	TellActor(ctx context.Context, c Call) error
}

// Method is a typed handle for calling one method of an actor type, with message type Req and
// answer type Resp. Handle and Query create it.
type Method[Req, Resp any] struct {
	d    *def
	name string
	m    *methodDef
	fast func(ctx context.Context, state any, req Req) (Resp, error) // the handler without encoding, for local reads (see askHere); else nil
}

// methodDef is a Method without its type parameters.
type methodDef struct {
	message  reflect.Type // of a stream: of one element
	answer   reflect.Type // of a stream: of one element
	reads    bool
	local    bool
	call     func(ctx context.Context, state any, body []byte) ([]byte, error)
	take     func(ctx context.Context, state any) *stream                                                                  // for a stream that the actor receives
	open     func(ctx context.Context, state any, body []byte) (next func() ([]byte, error, bool), stop func(), err error) // for a stream that the actor sends
	fromJSON func(raw []byte) ([]byte, error)
	toJSON   func(body []byte) ([]byte, error)
}

// Handle defines a method of t whose handler f may change the state.
func Handle[S, Req, Resp any](t *Type[S], name string, f func(ctx context.Context, state *S, req Req) (Resp, error)) *Method[Req, Resp] {
	return add(t, name, false, f)
}

// Query defines a read-only method of t. Its handler f must not change anything, and it is
// answered without a commit.
//
// If the handler changes a container, or a field without pointers, the change is undone and the
// query fails. Changes made through a field's pointers, slices and maps are neither detected nor
// undone, and the next write may commit them. Timers, reminders, Delete and Stop are not allowed
// in queries: see After and Turn.
//
// A query may run more than once for one call, and so may each Tell in it. With
// Options.LocalReads, a query that fails usually runs twice.
func Query[S, Req, Resp any](t *Type[S], name string, f func(ctx context.Context, state *S, req Req) (Resp, error)) *Method[Req, Resp] {
	return add(t, name, true, f)
}

// exchange holds a message and its answer. Codecs take pointers, so both escape to the heap;
// combining them saves an allocation.
type exchange[Req, Resp any] struct {
	req  Req
	resp Resp
}

func add[S, Req, Resp any](t *Type[S], name string, reads bool, f func(context.Context, *S, Req) (Resp, error)) *Method[Req, Resp] {
	d := t.d
	m := &methodDef{reads: reads, local: reads && d.set.LocalReads, fromJSON: fromJSON[Req](d), toJSON: toJSON[Resp](d),
		call: func(ctx context.Context, state any, body []byte) ([]byte, error) {
			x := &exchange[Req, Resp]{}
			err := decodeTo(d, body, &x.req)
			if err != nil {
				return nil, err
			}
			if x.resp, err = f(ctx, state.(*S), x.req); err != nil {
				return nil, err
			}
			return answer(d, &x.resp)
		}}
	define[Req, Resp](d, name, f == nil, m)
	out := &Method[Req, Resp]{d: d, name: name, m: m}
	if m.local && isValue(reflect.TypeFor[Req]()) && isValue(reflect.TypeFor[Resp]()) {
		out.fast = func(ctx context.Context, state any, req Req) (Resp, error) { return f(ctx, state.(*S), req) }
	}
	return out
}

// maxMethodName is the maximum length of a method's name, in bytes.
const maxMethodName = 128

// define adds a method to d. A nil handler (missing), an invalid name, or a message or answer type
// that cannot be encoded is recorded in d.err.
func define[Req, Resp any](d *def, name string, missing bool, m *methodDef) {
	if missing {
		d.fail("method %q has no handler", name)
	}
	m.message, m.answer = reflect.TypeFor[Req](), reflect.TypeFor[Resp]()
	d.checkSent(name, "message", m.message)
	d.checkSent(name, "answer", m.answer)
	d.add(name, m)
}

func (d *def) checkSent(name, what string, t reflect.Type) {
	switch why := d.misfit(t); {
	case hasBox(t, nil):
		d.fail("method %q: the %s %s contains a container, which cannot be sent", name, what, t)
	case why != "":
		d.fail("method %q: the %s cannot be sent: %s", name, what, why)
	}
}

func (d *def) add(name string, m *methodDef) {
	switch {
	case name == "" || len(name) > maxMethodName || strings.ContainsAny(name, "/@ \t\n"):
		d.fail("a method's name has 1 to %d bytes, without blanks, / and @: %q", maxMethodName, name)
	case name == "watch":
		d.fail("the method name %q is reserved: permissions and interceptors use it for watchers", name)
	case d.methods[name] != nil:
		d.fail("method %q is defined twice", name)
	default:
		d.methods[name] = m
	}
}

// Name returns the method's name, as it is sent to other members.
func (m *Method[Req, Resp]) Name() string { return m.name }

// Ask sends the message to the actor of a key and waits for the answer until ctx ends, or for 5
// seconds if ctx has no deadline. A write carries a generated idempotency key, so that automatic
// retries take effect at most once. Use errors.Is to match the error against those of package
// chainmail and of Options.Errors. If the answer of a write cannot be decoded, the error matches
// chainmail.ErrUnknownOutcome.
func (m *Method[Req, Resp]) Ask(ctx context.Context, a Asker, key string, req Req) (Resp, error) {
	if m.fast != nil {
		if resp, here := m.askHere(ctx, a, key, req); here {
			return resp, nil
		}
	}
	return m.ask(ctx, a, key, req, "", time.Time{})
}

// AskOnce is like Ask, but uses the caller's idempotency key id, of at most 128 bytes. first is
// the time of the first attempt with that id: time.Now() for a new one. Persist id and first
// before sending the message, and pass both again with each retry. The message takes effect at
// most once for each id, even if it is retried through another member after a failure:
//   - A retry returns the original answer while the dedup table has it; see Options.DedupSize.
//   - After that, or if the answer was above 64 KiB, a retry fails with
//     chainmail.ErrUnknownOutcome. The error text says so if the message is still known to have
//     taken effect. That record expires after Options.DedupTTL, or some seconds after the actor is
//     deleted.
//   - If id was already used for this actor with a different method or req, the error is
//     chainmail.ErrRejected. So req must not contain anything that differs between attempts, such
//     as the time.
//
// A message that changed neither this actor nor another one is not recorded, so a retry runs it
// again. The same holds for a message that failed, unless Options.OnFailure is Keep.
func (m *Method[Req, Resp]) AskOnce(ctx context.Context, a Asker, key, id string, first time.Time, req Req) (Resp, error) {
	return m.ask(ctx, a, key, req, id, first)
}

// ask sends a message and decodes the answer. If id is empty, the Asker generates an idempotency
// key where one is needed.
func (m *Method[Req, Resp]) ask(ctx context.Context, a Asker, key string, req Req, id string, first time.Time) (Resp, error) {
	x := &exchange[Req, Resp]{req: req}
	c, err := m.message(key, &x.req)
	if err != nil {
		return x.resp, err
	}
	c.IdempotencyKey, c.First = id, first
	body, err := a.AskActor(ctx, c)
	if err != nil {
		return x.resp, m.d.known(err)
	}
	if err = decodeTo(m.d, body, &x.resp); err != nil && !m.m.reads {
		err = m.d.tookEffect(m.name, key, "cannot be decoded", err)
	}
	return x.resp, err
}

// tookEffect returns the error for a write that was committed but whose answer cannot be decoded
// or converted. It does not wrap err, because the code of err would imply that nothing changed.
func (d *def) tookEffect(method, key, what string, err error) error {
	text := fmt.Sprintf("%s of %s/%s took effect, but its answer %s: %v; read what it changed", method, d.name, key, what, err)
	return &knownError{outcome.ErrUnknown, &Error{CodeUnknown, text}}
}

// Tell sends the message and does not wait for it to run. An error means that it was not sent. The
// message is delivered at most once.
func (m *Method[Req, Resp]) Tell(ctx context.Context, a Asker, key string, req Req) error {
	c, err := m.message(key, &req)
	if err != nil {
		return err
	}
	return a.TellActor(ctx, c)
}

// Call encodes the message as a Call, without sending it. The caller may modify the result.
func (m *Method[Req, Resp]) Call(key string, req Req) (Call, error) {
	c, err := m.message(key, &req)
	c.Body, c.made = bytes.Clone(c.Body), false
	return c, err
}

// message is like Call, but does not copy the body, which may be shared and must not be modified.
func (m *Method[Req, Resp]) message(key string, req *Req) (Call, error) {
	body, err := encode(m.d, req)
	return Call{Type: m.d.name, Key: key, Method: m.name, Body: body, Once: !m.m.reads && m.d.set.DedupSize > 0, Reads: m.m.reads, ReadLocal: m.m.local, made: true}, err
}

// coded is an error that carries the wire code of a handler's error.
type coded interface {
	error
	HandlerCode() uint16
}

// known wraps a received error so that it also matches the entry of Options.Errors with its code.
// If there is no such entry, it returns err unchanged.
func (d *def) known(err error) error {
	var c coded
	if errors.As(err, &c) && c.HandlerCode() >= firstCode {
		if e := d.errors[c.HandlerCode()-firstCode]; e != nil {
			return &knownError{e, err}
		}
	}
	return err
}

// knownError wraps the error of a call so that it also matches listed, which is an entry of
// Options.Errors or an error class.
type knownError struct{ listed, call error }

// Error returns the text of the call's error, which includes that of the handler.
func (e *knownError) Error() string   { return e.call.Error() }
func (e *knownError) Unwrap() []error { return []error{e.listed, e.call} }

// codeOf returns the code under which a handler's error is sent.
func (d *def) codeOf(err error) uint16 {
	var own *Error
	if errors.As(err, &own) {
		return own.Code
	}
	for _, code := range d.codes {
		if errors.Is(err, d.errors[code]) {
			return firstCode + code
		}
	}
	return CodeFailed
}

// Codes of handlers' errors on the wire. Codes below CodeFailed belong to the built-in types. Codes
// of Options.Errors start at firstCode.
const (
	CodeFailed   uint16 = 100 + iota // an error without a code
	CodePanic                        // the handler panicked
	CodeNoMethod                     // the type has no such method
	CodeBadBody                      // the message cannot be decoded
	CodeUnknown                      // the request may have taken effect, but its answer is lost
	CodeGone                         // the stream is no longer on this member
	CodeReused                       // the idempotency key was already used for another message
	CodeFull                         // the key's dedup table is full
	CodeNoIDs                        // the type has deduplication disabled
	CodeNewer                        // the state has a newer schema version than this binary knows
	firstCode    uint16 = 1000
)

// Error is a handler's error as it is sent on the wire: a code, such as CodeFailed, and a text.
type Error struct {
	Code uint16
	Text string
}

func (e *Error) Error() string { return e.Text }

// nothing is the CBOR encoding of None. It is shared and never changed.
var nothing = func() []byte {
	b, _ := CBOR.Marshal(new(None))
	return slices.Clip(b)
}()

func isNone[T any](d *def) bool {
	_, none := any((*T)(nil)).(*None)
	return none && d.codec == CBOR
}

func decode[T any](d *def, body []byte) (v T, err error) {
	err = decodeTo(d, body, &v)
	return v, err
}

func decodeTo[T any](d *def, body []byte, v *T) error {
	if isNone[T](d) && bytes.Equal(body, nothing) {
		return nil
	}
	if err := d.codec.Unmarshal(body, v); err != nil {
		return &Error{CodeBadBody, fmt.Sprintf("type %s: cannot decode %d bytes as %T: %v", d.name, len(body), *v, err)}
	}
	return nil
}

func encode[T any](d *def, v *T) ([]byte, error) {
	if isNone[T](d) {
		return nothing, nil
	}
	b, err := d.codec.Marshal(v)
	if err != nil {
		return nil, fmt.Errorf("type %s: encode %T: %w", d.name, *v, err)
	}
	return b, nil
}

// answer is like encode, but never returns shared bytes, so the caller may modify them.
func answer[T any](d *def, v *T) ([]byte, error) {
	if isNone[T](d) {
		return bytes.Clone(nothing), nil
	}
	return encode(d, v)
}

// fromJSON and toJSON convert messages and answers for callers that are not Go programs. Protobuf
// messages use protobuf's own JSON format.
func fromJSON[T any](d *def) func([]byte) ([]byte, error) {
	return func(raw []byte) ([]byte, error) {
		var v T
		if len(raw) > 0 {
			if err := readJSON(raw, &v); err != nil {
				return nil, &Error{CodeBadBody, fmt.Sprintf("type %s: %v", d.name, err)}
			}
		}
		return encode(d, &v)
	}
}

// readJSON decodes JSON. It refuses unknown fields, because a misspelt field would be lost
// silently.
func readJSON(raw []byte, v any) error {
	if m, ok := pointee(v, true).(proto.Message); ok {
		return protojson.Unmarshal(raw, m)
	}
	r := json.NewDecoder(bytes.NewReader(raw))
	r.DisallowUnknownFields()
	if err := r.Decode(v); err != nil {
		return schema.Explain(err, reflect.TypeOf(v).Elem())
	}
	if _, err := r.Token(); !errors.Is(err, io.EOF) {
		return errors.New("there is more text after the JSON value")
	}
	return nil
}

func toJSON[T any](d *def) func([]byte) ([]byte, error) {
	return func(body []byte) ([]byte, error) {
		v, err := decode[T](d, body)
		if err != nil {
			return nil, err
		}
		return marshalJSON(&v)
	}
}

func marshalJSON(v any) ([]byte, error) {
	if m, ok := pointee(v, false).(proto.Message); ok {
		return protojson.Marshal(m)
	}
	return json.Marshal(v)
}

// AskJSON sends c, whose Body is JSON, to an actor of type t and returns the answer as JSON. The
// caller sets Key, Method and Body. AskJSON fills in Type, Reads, ReadLocal and Once.
func AskJSON(ctx context.Context, a Asker, t Registered, c Call) ([]byte, error) {
	d := t.definition()
	m, err := d.asked(c.Method)
	if err != nil {
		return nil, err
	}
	body, err := m.fromJSON(c.Body)
	if err != nil {
		return nil, err
	}
	c.Type, c.Body, c.made, c.Reads, c.ReadLocal, c.Once = d.name, body, true, m.reads, m.local, !m.reads && d.set.DedupSize > 0
	out, err := a.AskActor(ctx, c)
	if err != nil {
		return nil, d.known(err)
	}
	if out, err = m.toJSON(out); err != nil && !m.reads {
		err = d.tookEffect(c.Method, c.Key, "cannot be written as JSON", err)
	}
	return out, err
}

// asked looks up a method by name. It returns an error if the method is unknown or is a stream.
func (d *def) asked(method string) (*methodDef, error) {
	m := d.methods[method]
	if m == nil || m.call == nil {
		return nil, &Error{CodeNoMethod, fmt.Sprintf("type %s has no method %q; its methods are %s", d.name, method, strings.Join(d.names(), ", "))}
	}
	return m, nil
}

// CheckJSON returns an error if AskJSON would not accept message as the JSON body for method.
func CheckJSON(t Registered, method string, message []byte) error {
	d := t.definition()
	m, err := d.asked(method)
	if err == nil {
		_, err = m.fromJSON(message)
	}
	return err
}

// Signature describes a method of a type, for tools that display or call it.
type Signature struct {
	Name            string
	Reads           bool         // the method changes nothing
	Message, Answer reflect.Type // for a stream, the type of one element
	StreamsMessage  bool         // the message is a stream
	StreamsAnswer   bool         // the answer is a stream
}

// Signatures returns all methods of a type, sorted by name.
func Signatures(t Registered) (out []Signature) {
	for _, name := range AllMethods(t) {
		m := t.definition().methods[name]
		out = append(out, Signature{name, m.reads, m.message, m.answer, m.take != nil, m.open != nil})
	}
	return out
}

// Reads reports whether a method changes nothing. ok is false if the type does not have the method,
// or if it is a stream.
func Reads(t Registered, method string) (reads, ok bool) {
	m := t.definition().methods[method]
	ok = m != nil && m.call != nil
	return ok && m.reads, ok
}

// Streams reports whether a method is answered with a stream.
func Streams(t Registered, method string) bool {
	m := t.definition().methods[method]
	return m != nil && m.open != nil
}

// Methods returns the names of a type's methods, without streams.
func Methods(t Registered) []string { return t.definition().names() }

// AllMethods returns the names of a type's methods, including streams, sorted.
func AllMethods(t Registered) []string { return slices.Sorted(maps.Keys(t.definition().methods)) }

func (d *def) names() []string {
	var out []string
	for n, m := range d.methods {
		if m.call != nil {
			out = append(out, n)
		}
	}
	slices.Sort(out)
	return out
}
