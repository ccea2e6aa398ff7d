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
	// Replicas is the number of copies of each key. 0 means the count that the cluster has
	// recorded for the type, or the cluster's default for a new type. A member refuses to start if
	// the type is already in use with a different count.
	Replicas int
	// Pinned keys have a single copy, on the member named in the key: "key@member". They never
	// move, and are unavailable while that member is down. They are lost if it leaves permanently
	// or restarts without a store. Replicas is ignored.
	Pinned   bool
	WriteAll bool // a write needs every replica instead of a majority, so a dead replica blocks it until it is removed
	// LocalReads lets the owner answer queries without contacting the other replicas. Answers may
	// be up to 2 seconds stale; see chainmail.ReadLocal. If the caller is on the owner, and
	// message and answer contain no pointers, they are usually not encoded, and their size is then
	// not checked.
	LocalReads bool
	// Idle is how long an activation may go without messages before it ends. A negative value
	// means that it never ends for that reason. The default is 5 min, or never if Run is set. An
	// explicit Idle also ends Run, which starts again only when the key gets a message.
	Idle     time.Duration
	Mailbox  int // maximum number of queued messages per key; default: the member's limit
	Pipeline int // maximum number of executed but uncommitted messages per key; 1 disables pipelining; default 512
	// DedupSize is the number of recent answers in a key's dedup table, from which a retried
	// request gets its original answer. Answers above 64 KiB are not stored, and all answers
	// together take at most 2 MiB. The default is 32. A negative value disables deduplication.
	// Requests made while it was disabled are not recognized after it is enabled.
	DedupSize int
	// DedupTTL is the retention of the idempotency keys passed to AskOnce. Within that time, an
	// actor can tell a delayed first attempt from a retry. After it, both fail with
	// chainmail.ErrUnknownOutcome. An actor stores up to 131,072 idempotency keys, at 8 bytes
	// each. When it is at capacity, new requests fail with chainmail.ErrOverloaded until old
	// entries expire. The default is 1 hour.
	DedupTTL time.Duration
	Codec    Codec // encodes messages and pages; default CBOR
	// Durable means that the keys must survive a crash of all members. A member without a store
	// does not start with such a type.
	Durable bool
	// Inline declares that the type's handlers never block: no Ask, no I/O, no locks. They then
	// run on the engine's or the caller's goroutine, which saves two goroutine switches.
	Inline bool
	// Errors lists the sentinel errors that handlers return and that callers can test for with
	// errors.Is. The map key is the error's code on the wire. Never change a code.
	Errors map[uint16]error
	// OnFailure is what happens to the state when a handler returns an error or panics.
	OnFailure Failure

	// SchemaVersion is the schema version in which this binary stores states. Increment it when
	// the new struct cannot read the old pages, or has to compute something from them. Migrate
	// then converts each state once. Adding a field needs no new version, and a renamed field
	// needs only the tag `page:"OLDNAME"`.
	SchemaVersion int
	// Migrate converts a state from an earlier SchemaVersion. old gives access to the stored
	// state. state is the new one, with those fields already filled in that could be decoded from
	// their old pages. Migrate runs before the first message of an activation, and its changes are
	// committed with that message. If it returns an error, the message fails with that error and
	// the stored state is unchanged. Migrate may run again after a failure, so it must have no
	// side effects.
	Migrate func(old *PreviousState, state *S) error

	// OnActivate is called before the first message of an activation. Its changes are committed
	// with that message, provided that the key then exists. If it returns an error, the message
	// fails with that error, and the next message tries again. OnActivate is also called whenever
	// the state is reloaded: after a failure with Reset, after Turn.Delete, and after a write that
	// was rejected as too large.
	OnActivate func(ctx context.Context, state *S) error
	// OnDeactivate is called when an activation has ended. reason is "moved", "fenced" (another
	// member took over), "idle", "stopped" (by Turn.Stop or OnFailure) or "closing". Its changes
	// to the state are discarded.
	OnDeactivate func(ctx context.Context, state *S, reason string)
	// Run is the actor's background work, which runs concurrently with its messages. It starts
	// when an existing key is activated. ctx is cancelled when the activation ends, or when
	// Node.Leave times out on this member. Until Run returns nil, the key is marked as active, so
	// that a new owner restarts Run. If Run returns an error or panics, it is restarted with
	// exponential backoff. An explicit Idle also ends Run.
	Run func(ctx context.Context, self *Self[S]) error
}

// Failure is what happens to the state when a handler fails.
type Failure uint8

const (
	// Undo undoes the handler's changes to pages. Fields that are not pages keep their changes.
	Undo Failure = iota
	// Reset reloads the state from the committed pages and calls OnActivate again.
	Reset
	// Keep commits the changes that the handler made before it failed.
	Keep
	// Stop ends the activation. The next message starts a new one.
	Stop
)

// Type is an actor type whose state is an S.
type Type[S any] struct{ d *def }

// Registered is implemented by every *Type[S], whatever S is. chainmail.Config.Types lists the
// types of a member.
type Registered interface{ definition() *def }

func (t *Type[S]) definition() *def {
	if t == nil {
		return nil
	}
	return t.d
}

// Name returns the type's name.
func (t *Type[S]) Name() string { return t.d.name }

// def is the non-generic definition behind a Type.
type def struct {
	name    string
	set     Settings
	codec   Codec
	errors  map[uint16]error
	codes   []uint16 // keys of errors, sorted
	failure Failure
	inline  bool
	plan    []field
	methods map[string]*methodDef
	err     error // the first error in its definition

	schemaVersion int
	migrate       func(old *PreviousState, state any) error
	newState      func() reflect.Value // returns a new *S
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
// type. Errors in the definition are reported later, by Check or when a member starts with the
// type.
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
		d.fail("DedupTTL is %s; at most %s is allowed; to keep no idempotency keys, set DedupSize to -1", o.DedupTTL, maxDedupTTL)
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
