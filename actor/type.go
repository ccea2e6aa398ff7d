package actor

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"reflect"
	"slices"
	"strings"
	"time"

	"chainmail/engine/kinds"
)

// Options configure how the keys of a type are stored and run. A zero field means its default.
type Options[S any] struct {
	// Replicas is the number of copies of each key. 0 leaves it to the cluster: a new type starts
	// with the cluster's default. A member does not start if its count differs from that of a type
	// in use.
	Replicas int
	// Pinned keys have a single copy, on the member that is part of the key: "key@member". They
	// never move. While that member is away, they wait. If it leaves permanently, or restarts
	// without a store, they are lost. Replicas is ignored.
	Pinned   bool
	WriteAll bool // a write needs every replica instead of a majority, so a dead replica blocks it until it is removed
	// LocalReads lets the owner answer queries alone. Answers may be up to 2 seconds old, see
	// ReadLocal. On the caller's own member, a message and an answer without pointers are usually
	// not encoded, and then their size is not checked.
	LocalReads bool
	// Idle is the time without messages after which an activation ends. The default is 5 min. A
	// negative value means never, and so does the default if there is a Run. If you set Idle, it
	// also ends Run, and Run starts again only when the key gets a message.
	Idle     time.Duration
	Mailbox  int // largest number of messages that wait for one key; default: the member's limit
	Pipeline int // largest number of messages of a key that have run but are not committed yet; 1: each waits for the previous one; default 512
	// DedupSize is the number of requests whose answers a key keeps, so that a repeat returns the
	// first answer. Answers above 64 KiB are not kept, and all of them together take at most 2 MiB.
	// The default is 32. With a negative value, the type keeps no request ids. If you change that,
	// a key does not know the requests from before.
	DedupSize int
	// DedupTTL is how long a key remembers the ids given to AskOnce. Within that time it can tell a
	// late first attempt from a repeat. Later both fail with chainmail.ErrUnknownOutcome. A key has
	// room for 131,072 ids, 8 bytes each. If it gets more within that time, new requests fail with
	// chainmail.ErrOverloaded until old ids are forgotten. The default is 1 hour.
	DedupTTL time.Duration
	Codec    Codec // of messages and pages; default CBOR
	// Durable means that the keys must survive a crash of all members. A member without a store
	// does not start with such a type.
	Durable bool
	// Inline means that no handler waits for anything: no Ask, no I/O, no lock. Handlers then run
	// in the engine's goroutine or in that of the caller, which saves two switches between
	// goroutines.
	Inline bool
	// Errors are errors that handlers return and that callers can compare with errors.Is. The key
	// is the error's code. Never change a code.
	Errors map[uint16]error
	// OnFailure is what happens to the state when a handler returns an error or panics.
	OnFailure Failure

	// SchemaVersion is the version of the schema in which this program stores states. Raise it by one when
	// fields change so that the new struct cannot read the old pages, or has to compute something
	// from them. Migrate then converts each state once. New fields need neither, and for a renamed
	// field the tag page is enough.
	SchemaVersion int
	// Migrate converts a state of an earlier SchemaVersion. It gets the old state, and the new one with the
	// fields that can read their old pages. Migrate runs before the first message of an activation,
	// and its changes are committed with that message. If it returns an error, the message fails
	// with it, and the old state stays as it is. Migrate may run again after a failure, so it must
	// do nothing but convert.
	Migrate func(old *PreviousState, state *S) error

	// OnActivate is called before the first message of an activation. Its changes are committed
	// with that message, if the key exists then. If it returns an error, the message fails with it, and
	// the next message tries again. OnActivate is called again whenever the state is built again: with Reset, after
	// Delete, and after a change that was refused because it was too big.
	OnActivate func(ctx context.Context, state *S) error
	// OnDeactivate is called when an activation has ended. The reason is moved, fenced (another
	// member took over), idle, stopped (by Turn.Stop or OnFailure) or closing. Its changes are not
	// kept.
	OnDeactivate func(ctx context.Context, state *S, reason string)
	// Run is the actor's own work besides messages. It starts with the activation of a key that
	// exists. ctx ends with the activation, or when the time of a leaving member is over. Until Run returns nil, the key
	// is marked as active: when it gets a new owner, Run starts there. If Run returns an error or
	// panics, it runs again after a pause that grows. Setting Idle limits Run, see there.
	Run func(ctx context.Context, self *Self[S]) error
}

// Failure is what happens to the state when a handler fails.
type Failure uint8

const (
	// Undo undoes the handler's changes to pages. Fields that are not pages keep their changes.
	Undo Failure = iota
	// Reset builds the state again from the committed pages, and calls OnActivate again.
	Reset
	// Keep commits the changes that the handler made before it failed.
	Keep
	// Stop ends the activation. The next message starts a new one.
	Stop
)

// Type is an actor type whose state is an S.
type Type[S any] struct{ d *def }

// Registered is a Type with any state. chainmail.Config.Types lists the types of a member.
type Registered interface{ definition() *def }

func (t *Type[S]) definition() *def {
	if t == nil {
		return nil
	}
	return t.d
}

// Name returns the type's name.
func (t *Type[S]) Name() string { return t.d.name }

// def is a type without its type parameter.
type def struct {
	name    string
	set     Settings
	codec   Codec
	errors  map[uint16]error
	codes   []uint16 // of errors, sorted
	failure Failure
	inline  bool
	plan    []field
	methods map[string]*methodDef
	err     error // the first error in its definition

	schemaVersion int
	migrate       func(old *PreviousState, state any) error
	newState      func() reflect.Value // a *S
	onActivate    func(ctx context.Context, state any) error
	onDeactivate  func(ctx context.Context, state any, reason string)
	run           func(ctx context.Context, i *instance) error
}

// Settings are the options of a type that the engine needs.
type Settings struct {
	Replicas, Mailbox, Pipeline, DedupSize int
	Pinned, WriteAll, LocalReads, Durable  bool
	Idle, DedupTTL                         time.Duration
}

const (
	defaultIdle   = 5 * time.Minute
	defaultWindow = 32
	maxDedupTTL   = 365 * 24 * time.Hour
	maxTypeName   = 64
)

// NewType defines an actor type. The name must not change while the cluster stores keys of the
// type. Check reports errors in the definition, and so does starting a member with the type.
func NewType[S any](name string, o Options[S]) *Type[S] {
	d := &def{
		name: name, codec: owned(o.Codec), errors: o.Errors, failure: o.OnFailure, inline: o.Inline, methods: map[string]*methodDef{},
		set:      Settings{o.Replicas, o.Mailbox, o.Pipeline, o.DedupSize, o.Pinned, o.WriteAll, o.LocalReads, o.Durable, o.Idle, o.DedupTTL},
		newState: func() reflect.Value { return reflect.New(reflect.TypeFor[S]()) },
	}
	if d.set.DedupSize == 0 {
		d.set.DedupSize = defaultWindow
	}
	if d.set.DedupTTL == 0 {
		d.set.DedupTTL = kinds.DefaultDedupTTL
	}
	if d.set.Idle == 0 && o.Run == nil {
		d.set.Idle = defaultIdle
	}
	if f := o.Migrate; f != nil {
		d.schemaVersion, d.migrate = o.SchemaVersion, func(old *PreviousState, s any) error { return f(old, s.(*S)) }
	}
	if f := o.OnActivate; f != nil {
		d.onActivate = func(ctx context.Context, s any) error { return f(ctx, s.(*S)) }
	}
	if f := o.OnDeactivate; f != nil {
		d.onDeactivate = func(ctx context.Context, s any, reason string) { f(ctx, s.(*S), reason) }
	}
	if f := o.Run; f != nil {
		d.run = func(ctx context.Context, i *instance) error { return f(ctx, &Self[S]{i}) }
	}
	switch plan, err := d.planOf(reflect.TypeFor[S]()); {
	case name == "" || len(name) > maxTypeName || strings.ContainsAny(name, "/@ \t\n"):
		d.fail("a name has 1 to %d bytes, without blanks, / and @", maxTypeName)
	case err != nil:
		d.fail("%w", err)
	case o.DedupTTL < 0 || o.DedupTTL > maxDedupTTL:
		d.fail("DedupTTL is %s; at most %s is allowed; to keep no request ids, set DedupSize to -1", o.DedupTTL, maxDedupTTL)
	case min(o.Replicas, o.Mailbox, o.Pipeline) < 0:
		d.fail("Replicas is %d, Mailbox %d, Pipeline %d; none of them may be negative", o.Replicas, o.Mailbox, o.Pipeline)
	case o.Inline && o.Run != nil:
		d.fail("an Inline type cannot have a Run, because Run waits; remove one of them")
	case o.Pinned && o.Replicas > 1:
		d.fail("pinned keys have one copy, but Replicas is %d", o.Replicas)
	case o.SchemaVersion < 0 || (o.SchemaVersion > 0) != (o.Migrate != nil):
		d.fail("SchemaVersion is %d, and Migrate is set: %t; a type has both, with a SchemaVersion above 0, or none", o.SchemaVersion, o.Migrate != nil)
	case o.OnFailure > Stop:
		d.fail("OnFailure is %d; use Undo, Reset, Keep or Stop", o.OnFailure)
	default:
		d.plan = plan
	}
	d.checkErrors()
	return &Type[S]{d}
}

// checkErrors checks that each error of Options.Errors has its own code, and that the code is not
// too large.
func (d *def) checkErrors() {
	d.codes = slices.Sorted(maps.Keys(d.errors))
	for i, code := range d.codes {
		e := d.errors[code]
		switch {
		case e == nil:
			d.fail("error %d is nil", code)
		case code > math.MaxUint16-firstCode:
			d.fail("error %d (%v): codes are at most %d", code, e, math.MaxUint16-firstCode)
		}
		for _, o := range d.codes[:i] {
			if e != nil && reflect.TypeOf(e).Comparable() && d.errors[o] == e {
				d.fail("errors %d and %d are both %q", o, code, e)
			}
		}
	}
}

func (d *def) fail(format string, args ...any) {
	if d.err == nil {
		d.err = fmt.Errorf("actor type %q: "+format, append([]any{d.name}, args...)...)
	}
}

// Check returns the first error in a type's definition, or nil.
func Check(t Registered) error {
	if t == nil || t.definition() == nil {
		return errors.New("an actor type is nil; create it with NewType before you use it")
	}
	return t.definition().err
}

// NameOf returns a type's name.
func NameOf(t Registered) string { return t.definition().name }

// SettingsOf returns the options of a type that the engine needs.
func SettingsOf(t Registered) Settings { return t.definition().set }
