package protocol

import "time"

// Executed is the input that reports the outcome of a handler: its answer and its changes to the
// state. Each Execute effect needs exactly one Executed.
type Executed struct {
	Activation uint64
	Seq        uint64 // of the Execute
	Body       []byte // the answer, or error details for the caller if AppCode is set
	AppCode    uint16 // not 0: the handler failed with Text
	Text       string
	Changes    []Change // empty for a read
	Stamp      Stamp    // for a duplicate request, the original write's stamp; zero: the state's stamp
	Stop       bool     // the activation ends once this is committed
	Reason     string   // constant text that explains Stop; "" means idle
	Pinned     bool     // the actor has timers, so its activation must not be evicted
	// Waits makes the message a long poll: the Core withholds the answer, and executes the message
	// again when the state changes, including through Changes. If the time runs out first, the
	// caller gets an empty answer.
	Waits bool
	// Again makes the Core apply Changes as a write of their own, and execute the message again before
	// all others. The answer is ignored. With Stop, the next activation executes it. Again has no
	// effect if Changes are empty or refused.
	Again bool
	// IsPostponed reports that the message has not run, because it needs something that the runner is
	// fetching. It stays in the mailbox, and later messages overtake it, until the runner sends
	// ContinueMethod. The other fields are ignored. The activation must not be read-only.
	IsPostponed bool
	// Lingers announces that another write follows at once. The Core delays the commit of Changes
	// briefly, so that one round serves both.
	Lingers bool
	// Skipped reports that the failure is no outcome to keep: the handler was not called, or its error
	// is not final and the call has an idempotency key. The Core ignores it.
	Skipped bool
	// HasSideEffects reports that the message has side effects that remain even if the activation ends and
	// Changes are never committed. Either its handler may have changed other actors, or an earlier
	// attempt of the request took effect.
	HasSideEffects bool
	// Took is how long code of the application has run. The Core only counts it.
	Took time.Duration
}

// Change is a handler's write or deletion of one page. A Change with an empty Name and Delete set
// deletes the key's whole state, but not its other pages (see IsStatePage).
type Change struct {
	Name   string
	Data   []byte
	Delete bool
}

// IsInput marks Executed as an input of a core.
func (*Executed) IsInput() {}

// Execute asks the runner, which runs the handlers of actors, to handle a message on a key's
// state. An activation has at most one Execute outstanding. The runner must not modify State, and
// must not use the Execute after it has returned the Executed.
type Execute struct {
	Activation uint64 // unique within this process
	Seq        uint64
	Request
	Tried    time.Duration // time since the request was first made; 0: this is the first attempt
	State    Pages         // the Core does not modify it before the Executed
	Stamp    Stamp         // stamp of State once committed; zero: never written, or garbage-collected
	Next     Stamp         // stamp that the state gets if this message changes it
	Since    Time          // no request in State's dedup table was executed after this time
	Now      Time          // when the Execute was emitted
	Wall     uint64        // the Unix time in nanoseconds that the handler sees; the runner may correct it
	Deadline Time
	Version  uint64    // of the placement
	Delivery *Delivery // of the placement
	Cluster  int       // the cluster version; the runner stores and sends nothing newer, see package upgrade
	// First reports that the runner must load State. This is the first Execute of the activation,
	// or its first with an epoch, or the changes of the last one were refused.
	First bool
	// IsReadOnly reports that the activation has no epoch, and can commit nothing. If the runner
	// returns Changes, Waits or Again, the Core ignores the outcome, acquires an epoch, and executes
	// the message again.
	IsReadOnly bool
	// Refusal is set if the key is too busy to run this call, which has an idempotency key. The runner
	// answers a repeat as usual, and fails a new call with AppOverloaded and this text. So a caller that gets
	// that error knows that no earlier call with its idempotency key has run.
	Refusal string

	Size                        CopySize // of State
	MaxStateBytes, MaxNameBytes int      // the limits when the Execute was emitted
	FullReplica                 string   // a needed replica that is low on disk space, so that the state must not grow

	outcome Executed
}

// Outcome returns an empty Executed for e, for the runner to fill in. The value is stored inside e
// to save an allocation. So each call resets it, and it must not be used after it has been passed
// to the Core.
func (e *Execute) Outcome() *Executed {
	e.outcome = Executed{Activation: e.Activation, Seq: e.Seq}
	return &e.outcome
}

// DefaultTimeout is the timeout of a call whose context has no deadline.
const DefaultTimeout = 5 * time.Second

// MaxRetryAge is how long a request may be retried with the same request ID. After that, a
// key's tombstone may have been garbage-collected with its dedup table, so a duplicate can no
// longer be detected.
const MaxRetryAge = 12 * time.Second

// Ended reports that an activation is over. The runner cancels its context and drops what it has
// cached for it.
type Ended struct {
	Activation uint64
	Key        Key
	Reason     string // constant: "moved", "fenced", "idle", "evicted", "overtaken", or Executed.Reason
}

// Committed reports that this member has committed a change of a key's state as its owner. It precedes the
// answers to the messages that made the change.
type Committed struct {
	Key      Key
	Stamp    Stamp
	Pages    []Page // all pages of the key; they must not be modified
	HasPages bool   // false if the key has many pages, because copying the list would slow each write
}

// IsEffect marks Execute as an effect of a core.
func (*Execute) IsEffect() {}

// IsEffect marks Committed as an effect of a core.
func (*Committed) IsEffect() {}

// IsEffect marks Ended as an effect of a core.
func (*Ended) IsEffect() {}
