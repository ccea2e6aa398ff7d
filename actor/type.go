package actor

import (
	"context"
	"reflect"
	"time"

	"chainmail/internal/actors/host"
)

// Options configure how the keys of a type are stored and run. A zero field means its default.
type Options[S any] struct {
	// Replicas is the number of copies of each key. 0 means the count that the cluster has
	// recorded for the type, or the cluster's default for a new type. A member refuses to start if
	// the type is already in use with a different count.
	Replicas int
	// Pinned keys have a single copy, on the member named in the key: "key@member". They never
	// move, and are unavailable while that member is down. They are lost if it restarts without its
	// store, or if an operator accepts their loss to remove it. Replicas must be 0 or 1.
	Pinned bool
	// LocalReads lets the owner answer queries without contacting the other replicas. Answers may
	// be up to 2 seconds stale; see rpc.ReadLocal.
	LocalReads bool
	// Idle is how long an activation may go without messages before it ends. A negative value
	// means that it never ends for that reason. The default is 5 min, or never if Run is set. An
	// explicit Idle also ends Run, which starts again only when the key gets a message. An activation
	// without Run or timers may end earlier, if its key is evicted from the cache or was deleted.
	Idle    time.Duration
	Mailbox int // maximum number of queued calls per key; default: the member's limit
	// TTL makes a key expire that long after its last write: a successful call of a method defined with
	// Handle, or any other change of its state. 0 means never. See ExpireAt.
	TTL   time.Duration
	Codec Codec // encodes messages and pages; default CBOR
	// Durable means that the keys must survive a crash of all members. A member without a store
	// does not start with such a type.
	Durable bool
	// Errors lists the sentinel errors that handlers return and that callers can test for with
	// errors.Is. The map key is the error's code on the wire. Never change a code. An
	// rpc.HandlerError can also have an HTTP status, or be marked as not final.
	Errors map[uint16]error

	// SchemaVersion is the schema version in which this binary stores states. Increment it when
	// the new struct cannot read the old pages, or has to compute something from them. Migrate
	// then converts each state once. Adding a field needs no new version, and a renamed field
	// needs only the tag `page:"OLDNAME"`. A member is refused if its program changes the type of a field
	// without a new version, or adds one field and removes another. For messages and answers,
	// that holds in any version, because Migrate does not convert them.
	SchemaVersion int
	// Migrate converts a state from an earlier SchemaVersion. old gives access to the stored
	// state. state is the new one, with those fields already filled in that could be decoded from
	// their old pages. Migrate runs before the first message of an activation, and its changes are
	// committed with that message. If it returns an error, the message fails with that error and
	// the stored state is unchanged. Migrate may run again after a failure, so it must have no
	// side effects.
	//
	// Migrate must read each field that has changed its type or its name, before anything that can
	// fail. At its start, a member calls Migrate with an empty state of each earlier version, to
	// learn which fields it reads. The member is refused if a stored value would be lost. Then it tries
	// Migrate on a sample state, and on all that it stores. While the rollout can be undone, the member
	// is refused if more than one of the stored states, and more than a tenth of them, fail.
	Migrate func(old *PreviousState, state *S) error

	// OnActivate is called before the first message of an activation. Its changes are committed
	// with that message, provided that the key then exists. If it returns an error, or takes another
	// key's unique value, the message fails, and the next message tries again. OnActivate is also called whenever
	// the state is reloaded: after Turn.Delete, after a write that was rejected as too large, and as Query says.
	OnActivate func(ctx context.Context, state *S) error
	// OnDeactivate is called when an activation has ended. reason is a word for logs, such as
	// "moved", "fenced" (another member took over), "idle", "evicted" (from the cache), "stopped" (by
	// Turn.Stop), "expired" or "closing". Its changes to the state are discarded.
	OnDeactivate func(ctx context.Context, state *S, reason string)
	// Run is the actor's background work, which runs concurrently with its messages. It starts
	// when an existing key is activated. ctx is cancelled when the activation ends, or when
	// Node.Leave times out on this member. Until Run returns nil, the key is marked as active, so
	// that a new owner restarts Run. If Run returns an error or panics, it is restarted with
	// exponential backoff. An explicit Idle also ends Run.
	Run func(ctx context.Context, self *Self[S]) error
}

// Type is an actor type whose state is an S. NewType creates it.
type Type[S any] struct {
	typeRef
	d *host.Type
}

type (
	typeRef = host.Ref
	definer = host.Definer
)

// Registered is an actor type of any state type: every *Type[S] implements it. It lets
// chainmail.Config.Types list the different types that a member runs.
type Registered interface {
	Name() string
	definer
}

// NewType defines an actor type. The name has 1 to 64 bytes, without blanks, control characters,
// / and @. It must not change while the cluster stores keys of the type. Define its methods and
// indexes before a member starts with it. Errors in the definition are reported then, or by Check.
func NewType[S any](name string, o Options[S]) *Type[S] {
	d := &host.Type{
		Name: name, State: reflect.TypeFor[S](), Codec: o.Codec, Errors: o.Errors,
		Replicas: o.Replicas, Pinned: o.Pinned, LocalReads: o.LocalReads, Durable: o.Durable,
		Idle: o.Idle, Mailbox: o.Mailbox,
		TTL: o.TTL, SchemaVersion: o.SchemaVersion,
	}
	if f := o.Migrate; f != nil {
		d.Migrate = func(old *host.Migration, s any) error { return f(&PreviousState{old.From, old}, s.(*S)) }
	}
	if f := o.OnActivate; f != nil {
		d.OnActivate = func(ctx context.Context, s any) error { return f(ctx, s.(*S)) }
	}
	if f := o.OnDeactivate; f != nil {
		d.OnDeactivate = func(ctx context.Context, s any, reason string) { f(ctx, s.(*S), reason) }
	}
	if f := o.Run; f != nil {
		d.Run = func(ctx context.Context) error { return f(ctx, &Self[S]{host.Current(ctx)}) }
	}
	return &Type[S]{d.Init(), d}
}

// Name returns the type's name.
func (t *Type[S]) Name() string { return t.d.Name }

// Check returns the first error in the definition of a type and of its methods, or nil.
func Check(t Registered) error {
	_, err := host.TypesOf([]Registered{t})
	return err
}

// PreviousState is a state that was stored in an earlier schema version. Options.Migrate receives it.
type PreviousState struct {
	SchemaVersion int // the Options.SchemaVersion of the binary that stored it

	m *host.Migration
}

// Read decodes the old state into state, a pointer to a struct with fields of the old schema
// version. The migration then deletes the pages of those fields that the new state no longer has.
// It also deletes the old pages of a field that has become another kind of container, or a Map
// with another kind of key.
func (o *PreviousState) Read(state any) error { return o.m.Read(state) }
