package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"reflect"
	"slices"
	"strings"
	"time"
	"unicode"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/actors/logs"
	"chainmail/rpc"
)

// Type is the definition of an actor type. actor.Options documents the exported fields. A state is
// passed as a pointer to State.
type Type struct {
	Name   string
	State  reflect.Type
	Codec  codec.Codec
	Errors map[uint16]error

	Replicas, Mailbox, SchemaVersion int
	Pinned, LocalReads, Durable      bool
	Idle, TTL                        time.Duration

	Migrate      func(old *Migration, state any) error
	OnActivate   func(ctx context.Context, state any) error
	OnDeactivate func(ctx context.Context, state any, reason string)
	Run          func(ctx context.Context) error

	// HasWork reports whether the state has kinds.PendingWork. It is called after each message, and Run
	// is called again whenever there is new work. If it is nil, Run is kinds.StoppableWork.
	HasWork func(state any) bool
	Events  []string // the arguments that Turn.Count takes
	// CheckDelete returns the reason why an operator must not delete a key, or nil. It may be nil.
	CheckDelete func(state any) error
	// OnRestore may add entries to the containers of a state that a restore puts in the place of
	// another. It may be nil.
	OnRestore func(state, replaced any)
	// Pause makes a saved state wait for an operator, if it would repeat work. It returns the reminders that the
	// restore must then leave out. It may be nil.
	Pause func(state any) (reminders []string, isPaused bool)

	// Package topic sets these fields.
	Topic   any   // its own definition, for the HTTP API
	Feed    *Feed // nil unless the topic is a change feed
	IsLarge bool  // see protocol.TypeConfig.Large

	codes     []uint16 // keys of Errors, sorted
	plan      []field
	groups    []string // page names of the nested structs that hold containers; see addFields
	hasCache  bool     // the state has fields that are not stored, and that may point into the others
	methods   map[string]*Method
	indexes   []*Index
	claims    *Type  // nil if isDerived; see membership.ClaimSuffix
	isDerived bool   // its keys serve those of another type: they are claims, or the segments of logs
	err       error  // the first error in the definition
	number    uint32 // see definitions
}

const (
	// DefaultIdle is how long an activation may go without a message before it ends.
	DefaultIdle = 5 * time.Minute
	// internalIdle is the idle timeout of the keys of package messages, which are rarely used twice.
	internalIdle = 2 * time.Second
	maxTypeName  = 64
)

// Init fills in the defaults of an actor type and validates its definition. An error is recorded
// in d, and TypesOf reports it later.
func (d *Type) Init() Ref {
	d.Codec = codec.Owned(d.Codec)
	d.methods = map[string]*Method{}
	d.number = definitions.Add(1)
	if d.Idle == 0 && d.Run == nil { // background work has no idle timeout unless the type sets one
		d.Idle = DefaultIdle
	}
	err := d.makePlan()
	switch {
	case d.Name == "" || len(d.Name) > maxTypeName || strings.ContainsFunc(d.Name, isReserved):
		d.Fail("a name must be 1 to %d bytes, without spaces, control characters, / and @", maxTypeName)
	case !d.isDerived && strings.HasSuffix(d.Name, membership.ClaimSuffix):
		d.Fail("names that end with %s are reserved for unique indexes", membership.ClaimSuffix)
	case err != nil:
		d.Fail("%w", err)
	case d.TTL < 0:
		d.Fail("TTL is %s; it must not be negative", d.TTL)
	case min(d.Replicas, d.Mailbox) < 0:
		d.Fail("Replicas is %d, Mailbox %d; neither may be negative", d.Replicas, d.Mailbox)
	case d.Pinned && d.Replicas > 1:
		d.Fail("pinned keys have one copy, but Replicas is %d", d.Replicas)
	case d.Pinned && hasLog(d.plan):
		d.Fail("a pinned type cannot have a log, whose segments are spread over the cluster; use a List")
	case d.SchemaVersion < 0 || (d.SchemaVersion > 0) != (d.Migrate != nil):
		d.Fail("SchemaVersion is %d, and Migrate is set: %t; set both, with a SchemaVersion above 0, or neither",
			d.SchemaVersion, d.Migrate != nil)
	}
	d.checkErrors()
	if !d.isDerived {
		// Each type needs this, because indexes are defined after Init, and another member's program may
		// have a unique one.
		d.claims = newClaimType(d)
	}
	return Ref{d}
}

const (
	// MinReservedCode is the lowest key of Errors that package workflow uses for its own errors.
	MinReservedCode = 64500
	// CodeUnlisted is the AppCode of a workflow's call that has failed with an error that only the
	// workflow lists.
	CodeUnlisted = math.MaxUint16
)

// checkErrors checks that each error of Options.Errors has its own code, that the code is not
// too large, and that its HTTP status is that of an error.
func (d *Type) checkErrors() {
	d.codes = slices.Sorted(maps.Keys(d.Errors))
	for i, code := range d.codes {
		e := d.Errors[code]
		own, _ := errors.AsType[*rpc.HandlerError](e)
		switch {
		case e == nil:
			d.Fail("error %d is nil", code)
		case code > CodeUnlisted-1-protocol.AppListed:
			d.Fail("error %d (%v): codes are at most %d", code, e, CodeUnlisted-1-protocol.AppListed)
		case own != nil && own.HTTPStatus != 0 && !IsErrorStatus(own.HTTPStatus):
			d.Fail("error %d (%v) has the HTTP status %d; use 400 to 599", code, e, own.HTTPStatus)
		}
		for _, o := range d.codes[:i] {
			if e != nil && reflect.TypeOf(e).Comparable() && d.Errors[o] == e {
				d.Fail("errors %d and %d are both %q", o, code, e)
			}
		}
	}
}

// IsErrorStatus reports whether an HTTP status is that of an error.
func IsErrorStatus(status int) bool { return status >= 400 && status <= 599 }

// Fail records an error in the definition of the actor type, for TypesOf to report. Only the first
// error is kept.
func (d *Type) Fail(format string, args ...any) {
	if d.err == nil {
		d.err = fmt.Errorf("actor type %q: "+format, append([]any{d.Name}, args...)...)
	}
}

// RunIndex is the secondary index of each workflow, which orders its runs by their start.
const RunIndex = "started"

// IsWorkflow reports whether the actor type is a workflow.
func (d *Type) IsWorkflow() bool { return d.HasWork != nil }

// Ref returns an opaque reference to d, for a public type such as actor.Type to embed.
func (d *Type) Ref() Ref { return Ref{d} }

// Ref lets the public actor.Type carry its internal definition without showing it in its API.
// actor.Type embeds the Ref under an unexported alias, which makes it a Definer.
type Ref struct{ d *Type }

// Definer is a public handle of an actor type, from which TypeOf gets the internal definition. A
// type implements it by embedding a Ref.
type Definer interface{ definition() *Type }

func (r Ref) definition() *Type { return r.d }

// TypeOf returns the internal definition behind the public handle of an actor type. t must be
// valid.
func TypeOf(t Definer) *Type { return t.definition() }

// TypesOf returns the definitions of an application's types, and those for the claims of their unique
// indexes and for the segments of their logs. It fails if one is invalid, or if two have the same name.
func TypesOf[D Definer](types []D) (out []*Type, err error) {
	for _, t := range types {
		if v := reflect.ValueOf(t); !v.IsValid() || v.IsZero() || t.definition() == nil {
			return nil, errors.New("an actor type is nil; create it with NewType before you use it")
		}
		d := t.definition()
		registered := []*Type{d}
		if d.hasUniqueIndex() {
			registered = append(registered, d.claims)
		}
		if hasLog(d.plan) {
			registered = append(registered, newSegmentType(d))
		}
		for _, d := range registered {
			hasSameName := func(o *Type) bool { return o.Name == d.Name }
			switch {
			case d.err != nil:
				return nil, d.err
			case builtin[d.Name] != nil || slices.ContainsFunc(out, hasSameName):
				return nil, fmt.Errorf("actor type %q is registered twice; rename one of them", d.Name)
			}
			out = append(out, d)
		}
	}
	return out, nil
}

// withAllDerived returns a result of TypesOf, and the types for the claims and the segments of those that have no
// unique index or no log. Another program may have one, or may have had it.
func withAllDerived(types []*Type) []*Type {
	all := slices.Clone(types)
	for _, d := range types {
		if !d.isDerived && !d.hasUniqueIndex() {
			all = append(all, d.claims)
		}
		if !d.isDerived && !hasLog(d.plan) {
			all = append(all, newSegmentType(d))
		}
	}
	return all
}

// Describe returns the definitions that a member registers through the Raft log: those of the built-in
// types and the given ones, sorted by name.
func Describe(types []*Type) []membership.Type {
	out := []membership.Type{{Name: kinds.KV}, {Name: kinds.Counter}}
	for _, d := range types {
		x := membership.Type{Name: d.Name, Replicas: d.Replicas, Schema: d.SchemaVersion,
			Fields: d.storedFields(), Converts: d.convertedFields()}
		for _, m := range d.Methods() {
			x.Methods = append(x.Methods, m.Name)
			if m.IsPrivate { // members without the type must refuse it to clients too
				x.Private = append(x.Private, m.Name)
			}
		}
		for _, index := range d.indexes {
			x.Methods = append(x.Methods, calls.FindPrefix+index.Name)
			x.Indexes = append(x.Indexes, membership.Index{Name: index.Name, IsUnique: index.IsUnique})
		}
		if d.Pinned {
			x.Replicas = membership.Pinned
		}
		out = append(out, x)
	}
	slices.SortFunc(out, func(a, b membership.Type) int { return cmp.Compare(a.Name, b.Name) })
	return out
}

func (d *Type) longPolls() (names []string) {
	for _, m := range d.Methods() {
		if m.IsLongPoll {
			names = append(names, m.Name)
		}
	}
	return names
}

// CoreTypes returns the engine's settings for the built-in types and the given ones.
func CoreTypes(types []*Type) map[string]protocol.TypeConfig {
	value := protocol.TypeConfig{Idle: DefaultIdle, Queries: []string{kinds.Get}, HasPlainExpiry: true}
	out := map[string]protocol.TypeConfig{
		kinds.KV: value, kinds.Counter: value,
		protocol.OutcomeType:  {Idle: internalIdle, Queries: []string{protocol.ReadOutcomeMethod}, HasPlainExpiry: true},
		protocol.PreImageType: {Idle: internalIdle},
	}
	for _, d := range withAllDerived(types) {
		out[d.Name] = protocol.TypeConfig{
			Idle: max(d.Idle, 0), Large: d.IsLarge, Mailbox: d.Mailbox, Queries: d.plainQueries(), LongPolls: d.longPolls(),
			HasPlainExpiry: !d.hasUniqueIndex(),
		}
	}
	for _, d := range types {
		if d.Feed != nil { // it gets a message for each delete
			source := out[d.Feed.Source]
			source.HasPlainExpiry = false
			out[d.Feed.Source] = source
		}
	}
	return out
}

// plainQueries returns the names of the queries that only read the stored state. There are none if
// loading the actor runs code that may rely on being its only activation.
func (d *Type) plainQueries() (names []string) {
	if protocol.IsSegmentType(d.Name) {
		return []string{protocol.ReadSegmentMethod, logs.OwnReadMethod}
	}
	runsWhenLoaded := d.Run != nil && d.HasWork == nil
	if runsWhenLoaded || d.OnActivate != nil || d.OnDeactivate != nil {
		return nil
	}
	for _, m := range d.Methods() {
		if m.ReadOnly && !m.IsLongPoll {
			names = append(names, m.Name)
		}
	}
	return names
}

// Encode encodes the message or answer that v points to.
func (d *Type) Encode(v any) ([]byte, error) {
	b, err := codec.MarshalMessage(d.Codec, v)
	if err != nil {
		return nil, fmt.Errorf("type %s: encode %s: %w", d.Name, reflect.TypeOf(v).Elem(), err)
	}
	return b, nil
}

// Decode decodes a message or an answer into the value that v points to.
func (d *Type) Decode(body []byte, v any) error {
	if err := codec.UnmarshalMessage(d.Codec, body, v); err != nil {
		return protocol.Errorf(protocol.AppBadBody, "type %s: cannot decode %d bytes as %s: %v",
			d.Name, len(body), reflect.TypeOf(v).Elem(), err)
	}
	return nil
}

// CodeOf returns the numeric code that represents a handler's error on the wire.
func (d *Type) CodeOf(err error) uint16 {
	if own, ok := errors.AsType[*protocol.AppError](err); ok {
		return own.Code
	}
	for _, code := range d.codes {
		if errors.Is(err, d.Errors[code]) {
			return protocol.AppListed + code
		}
	}
	return protocol.AppFailed
}

// withListed wraps the error of a call so that errors.Is matches the application's error that the
// handler returned, if the type lists it in Errors. Otherwise it returns err unchanged.
func (d *Type) withListed(err error) error {
	if listed := d.Listed(calls.AppCode(err)); listed != nil {
		return &withCause{err, listed}
	}
	return err
}

// ListedIn returns the entry of Errors that the error of a call stands for, or nil.
func ListedIn(err error) error {
	if x, ok := errors.AsType[*withCause](err); ok {
		return x.cause
	}
	return nil
}

// Listed returns the application's error in d.Errors that an error code from the wire stands for,
// or nil if there is none. It is the inverse of CodeOf.
func (d *Type) Listed(code uint16) error {
	if code < protocol.AppListed {
		return nil
	}
	return d.Errors[code-protocol.AppListed]
}

// withCause wraps an error so that errors.Is also matches a second error, which is not part of its
// text.
type withCause struct{ err, cause error }

func (e *withCause) Error() string   { return e.err.Error() }
func (e *withCause) Unwrap() []error { return []error{e.err, e.cause} }

// isReserved reports whether a character may not occur in the name of a type.
func isReserved(r rune) bool { return unicode.IsControl(r) || r == ' ' || r == '/' || r == '@' }
