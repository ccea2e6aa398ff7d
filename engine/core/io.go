package core

import "time"

// Input is an event that is passed to Core.Step.
type Input interface{ input() }

// PlacementChanged delivers a placement from the local Raft log. It is ignored unless its revision
// is higher than the current one.
type PlacementChanged struct {
	Placement *Placement
	// Lead reports that this member is the Raft leader. It then pushes urgent placements to the
	// other members, which would learn of them later through Raft.
	Lead bool
}

// Recv is the input that delivers a message from another member to a Core. It also delivers a
// message of this member to itself that had to wait for a write to the store.
type Recv struct{ Msg Message }

// Group is the input that delivers several messages that arrived together from one member. They
// are processed in order, in one call of Step.
type Group struct{ Msgs []Message }

// Call is a request that enters the cluster at this member. It is answered by exactly one Reply
// effect with the same ID, no later than Deadline. The Core takes ownership of the Call and
// modifies it. The Call may be reused only after a Reply with CodeOK.
type Call struct {
	ID uint64 // unique among the calls of this Core
	Request
	// First is when the request was first made with this request ID. It is 0 for a first attempt.
	First    Time
	Deadline Time
	// Afar reports that the caller is a remote client. If the client loses its connection, it may
	// retry the request at another member while this Call is still pending.
	Afar bool
	progress
}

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
	// Skipped reports that the message has failed before its handler was called. The Core ignores it.
	Skipped bool
	// HasSideEffects reports that the message has side effects that remain even if the activation ends and
	// Changes are never committed. Either its handler may have changed other actors, or an earlier
	// attempt of the request took effect.
	HasSideEffects bool
}

// Change is a handler's write or deletion of one page. A Change with an empty Name and Delete set
// deletes the key's whole state, but not its other pages (see IsStatePage).
type Change struct {
	Name   string
	Data   []byte
	Delete bool
}

// Loaded is the input that delivers a key's copy, read from the store for a Load effect. Copy.Key
// is set even if the read has failed.
type Loaded struct {
	Copy StoredCopy
	Err  error
}

// Tick drives timers and background work. The caller must send one at least every 20 ms. More are
// harmless.
type Tick struct {
	// Busy reports that the member is serving calls, which take priority over background work. The
	// Core then collects no tombstones, and starts only handovers that something is waiting for.
	// Some ticks must have Busy false, or obsolete copies would never be dropped.
	Busy bool
	// Wall is the Unix time in nanoseconds. It is used only to find the keys that are due, see DuePage.
	Wall uint64
}

// Again is the input that makes a Core continue work that should not wait for the next tick, such
// as due timers. Send it when Core.Overdue reports true.
type Again struct{}

// PeerLost tells a Core that the connection to a member broke, so messages to it may have been
// lost. The calls pending there fail with an unknown outcome.
type PeerLost struct{ Member string }

// AnswersLost tells a Core that answers from a member may have been lost. The calls pending there
// are sent again if they have a request ID.
type AnswersLost struct{ Member string }

// ReachChanged delivers this member's current view of which members can reach each other.
type ReachChanged struct{ Reach Reach }

// Behind tells a Core that this member lags: another member has had a newer placement than the
// local Raft log for some time. The Core asks that member for it.
type Behind struct{ Member string }

// Drain tells a Core to start no more activations for background work, except to deliver durable
// messages. Messages of callers still start them while this member owns their keys. Only the
// simulator sends it.
type Drain struct{}

// SaveMemory tells the Core whether this member is short of memory. While On is true, the bulk
// copy of newly gained ranges is paused. Everything else continues, because other members depend
// on this one as a replica, and a refill restores lost redundancy.
type SaveMemory struct{ On bool }

// Throttle tells the Core whether the compactions of its store are behind. While On is true, it pulls
// ranges only slowly. Otherwise the store would stall all writes, and the member would count as failed.
type Throttle struct{ On bool }

// SetLimits changes the memory and load limits of a running Core. Messages and states that exceed
// the new limits are not evicted.
type SetLimits struct{ Limits Limits }

func (*PlacementChanged) input() {}
func (*Group) input()            {}
func (*Recv) input()             {}
func (*Call) input()             {}
func (*Executed) input()         {}
func (*Loaded) input()           {}
func (*Tick) input()             {}
func (*Again) input()            {}
func (*PeerLost) input()         {}
func (*AnswersLost) input()      {}
func (*ReachChanged) input()     {}
func (*Behind) input()           {}
func (*Drain) input()            {}
func (*SaveMemory) input()       {}
func (*Throttle) input()         {}
func (*SetLimits) input()        {}

// Effect is an action that the caller must carry out. The order of effects is part of the contract.
// The content of a Persist must be durable before any later Send or Report is carried out, except
// those for which Early is true.
type Effect interface{ effect() }

// Early reports whether an effect may be carried out before the Persists that precede it are
// durable. Such effects promise nothing about what this member has stored:
//   - Requests of owners, answers to callers, and Committed. An owner answers only after a quorum has
//     acknowledged. Each acknowledgement waits for the disk, including the owner's own. If this
//     member crashes, its activations end with it.
//   - Release and Released. They concern activations, which are in memory only.
//   - NewPlacement and WantNewPlacement. Raft has already stored each placement.
//   - Load. It is emitted only for a key without unwritten changes.
func Early(e Effect) bool {
	switch e := e.(type) {
	case *Reply, *Committed, *Load:
		return true
	case *Send:
		return early(e.Msg.Body)
	}
	return false
}

func early(b Body) bool {
	switch b.(type) {
	case *Ask, *Answer, *Release, *Released, *Prepare, *Accept, *Confirm, *NewPlacement, *WantNewPlacement:
		return true
	}
	return false
}

// Persist asks the caller to write records to the store.
type Persist struct {
	Placement *Placement // not nil: save it as the newest placement
	Puts      []Put
}

// Load asks the caller to read a key's copy from the store, without blocking the Core, and to pass
// the result back as a Loaded input. Each Load needs exactly one Loaded.
type Load struct{ Key Key }

// Send asks the caller to deliver Msg to the member Msg.To. A message to this member itself is
// emitted as a Send if it must wait for earlier Persists, and comes back as a Recv. Delivery is
// best effort, and ordered within a lane (see wire.Lane).
type Send struct{ Msg Message }

// Reply is the effect that delivers the result of a call to the local caller that made it.
type Reply struct {
	ID     uint64
	Result Result
}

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
	Deadline Time
	Version  uint64    // of the placement
	Delivery *Delivery // of the placement
	// First reports that the runner must load State. This is the first Execute of the activation,
	// or the changes of the last one were refused.
	First bool

	size                        copySize // of State
	maxStateBytes, maxNameBytes int      // the limits when the Execute was emitted
	fullReplica                 string   // a needed replica that is low on disk space, so that the state must not grow
	outcome                     Executed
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

// Report asks the caller to record a fact about this member in Raft, for example that it has
// finished copying its new ranges. The Core repeats it until a placement reflects it.
type Report struct {
	What       Reported
	StageBegan uint64 // as in the placement
	Shard      int    // the shard that has made it; see Aggregator
}

// WantPlacement asks the caller for the newest placement in the local Raft log, because a message
// showed that a newer one exists.
type WantPlacement struct{}

// Note is a diagnostic event for log output and traces. It needs no other action.
type Note struct {
	What string // constant lower-case phrase
	Key  Key
	Peer string
	Text string
}

// Corrupt reports that a page in this member's memory does not match its checksum, so this member
// must stop. It is the only effect of its step, and the Core emits nothing afterwards. The other
// replicas still have an intact copy, because they reject corrupt pages.
type Corrupt struct {
	Key   Key
	Stamp Stamp // of the copy
	What  string
}

// ReadFailed reports that the Storage has returned an error, so this member must stop. Like Corrupt,
// it is the only effect of its step, and the Core emits nothing afterwards.
type ReadFailed struct {
	Key Key // zero for a scan
	Err error
}

func (*ReadFailed) effect()    {}
func (*Load) effect()          {}
func (*Corrupt) effect()       {}
func (*Persist) effect()       {}
func (*Send) effect()          {}
func (*Reply) effect()         {}
func (*Execute) effect()       {}
func (*Committed) effect()     {}
func (*Ended) effect()         {}
func (*Report) effect()        {}
func (*WantPlacement) effect() {}
func (*Note) effect()          {}
func (*Span) effect()          {}
