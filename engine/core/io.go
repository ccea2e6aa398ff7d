package core

import "time"

// Input is one event that a Core is stepped with.
type Input interface{ input() }

// PlacementChanged brings a newer placement from the local log. Older and equal revisions are
// ignored.
type PlacementChanged struct {
	Placement *Placement
	// Lead reports that this member leads the log. It then sends the placement to the others, who
	// would hear of it later from the log.
	Lead bool
}

// Recv is a message from another member, or from this one if it had to wait for the disk.
// After the step, it may be given to Free.
type Recv struct{ Msg Message }

// Group is several messages of a member that came together. They are taken in order, in one step.
// After it, they may be given to Free.
type Group struct{ Msgs []Message }

// Call is a request from a caller at this member. Exactly one Reply effect with its ID answers it,
// at Deadline at the latest. The Core keeps the Call and changes it, so nobody else may use it. After
// a Reply with CodeOK, the Core has given it up.
type Call struct {
	ID uint64 // unique among the calls of this Core
	Request
	// First is when the request was first made under RequestID. 0 means now. It may be left out
	// only if Generated is true and the request is not repeated.
	First    Time
	Deadline Time
	// Afar reports that the caller is not at this member. If it loses the connection, it may repeat
	// the request at another one, while this one still waits.
	Afar bool
	progress
}

// Executed reports the outcome of an Execute effect. Each Execute needs exactly one Executed.
type Executed struct {
	Activation uint64
	Seq        uint64 // of the Execute
	Body       []byte // the answer; with AppCode, further details of the error for the caller
	AppCode    uint16 // not 0: the handler failed with Text
	Text       string
	Changes    []Change // none: a read
	Stamp      Stamp    // of the earlier write whose answer is repeated; zero: that of the state
	Stop       bool     // the activation ends once this is committed
	Reason     string   // with Stop: why, a constant text; "" means idle
	// Waits reports that the caller need not be answered before the state changes. The message is run
	// again then, also if Changes changed it. If its time is up before that, the answer is empty.
	Waits bool
	// Left reports that the message has had an effect that stays, even if this activation ends and
	// Changes are never committed. Its handler has changed other actors, or may have. Or the
	// message took effect before.
	Left bool
}

// Change is what a handler did to one page. A Change with an empty Name and Delete set deletes the
// key's state: all pages except those that remember requests.
type Change struct {
	Name   string
	Data   []byte
	Delete bool
}

// Tick lets time pass. The caller must send one at least every 20 ms of its clock. More are
// harmless.
type Tick struct {
	// Busy reports that callers need the processor. The Core then begins to hand over copies only
	// if somebody waits for that. Some ticks must not be Busy, or old copies would stay forever.
	Busy bool
}

// Again makes a Core do the work that Core.Overdue has reported.
type Again struct{}

// PeerLost is a hint that messages to a member may have been lost.
type PeerLost struct{ Member string }

// AnswersLost is a hint that answers from a member may have been lost.
type AnswersLost struct{ Member string }

// ReachChanged reports what this member has found out about the connections between members.
type ReachChanged struct{ Reach Reach }

// Behind reports that another member has a newer placement, which the local log has not brought for
// a while.
type Behind struct{ Member string }

// Drain stops the sweep from starting activations here, because this member is about to stop.
// Messages of callers still start them while this member owns their keys.
type Drain struct{}

// SaveMemory reports whether this member has too little memory for more copies. While On is true,
// the bulk copy of the keys that it gains waits. Everything else continues: other members rely on
// this one's replicas, and a refill brings back replicas that keys lack.
type SaveMemory struct{ On bool }

// SetLimits replaces Config.Limits. What is already held stays.
type SetLimits struct{ Limits Limits }

func (*PlacementChanged) input() {}
func (*Group) input()            {}
func (*Recv) input()             {}
func (*Call) input()             {}
func (*Executed) input()         {}
func (*Tick) input()             {}
func (*Again) input()            {}
func (*PeerLost) input()         {}
func (*AnswersLost) input()      {}
func (*ReachChanged) input()     {}
func (*Behind) input()           {}
func (*Drain) input()            {}
func (*SaveMemory) input()       {}
func (*SetLimits) input()        {}

// Effect is an action that the caller must carry out. The order of effects is part of the contract.
// The content of a Persist must be durable before any later Send or Report is carried out, except
// those for which Early is true.
type Effect interface{ effect() }

// Early reports whether an effect may be carried out before the Persists that precede it are
// durable. Such effects promise nothing about what this member has stored:
//   - Requests of owners, and answers to callers. An owner answers only after a quorum has
//     acknowledged. Each acknowledgement waits for the disk, including the owner's own. If this
//     member crashes, its activations end with it.
//   - Release and Released. They concern activations, which are in memory only.
//   - NewPlacement and WantNewPlacement. The log has already stored each placement.
func Early(e Effect) bool {
	switch e := e.(type) {
	case *Reply:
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

// Persist makes records durable. It is emitted only if Config.Durable is true.
type Persist struct {
	Placement *Placement // not nil: save it as the newest placement
	Puts      []Put
}

// Put replaces the meta of a copy and the pages listed. With Drop the whole copy is removed.
type Put struct {
	Key     Key
	Meta    CopyMeta
	Full    bool     // Pages are the complete set: all others are removed
	Pages   []Page   // pages to write
	Removed []string // names of pages to remove (without Full)
	Drop    bool
}

// Send delivers Msg to the member Msg.To. This may be this member itself, if the message must wait
// until Persists are durable. It then comes back as a Recv. Delivery is best effort, and in order
// within a lane.
type Send struct{ Msg Message }

// Reply answers a Call.
type Reply struct {
	ID     uint64
	Result Result
}

// Execute runs a handler on a key's state. An activation has at most one Execute under way. The
// runner must not change State, and must not use the Execute after its Executed.
type Execute struct {
	Activation uint64 // unique in this run of the member
	Seq        uint64
	Request
	Tried    time.Duration // time since the request was first made; 0: this is the first time
	State    Pages         // the Core leaves it as it is until the Executed
	Stamp    Stamp         // of State once it is committed; zero: the key is as if never used
	Next     Stamp         // of the state that this message leaves, if it changes anything
	Since    Time          // State remembers no request that was run after this instant
	Now      Time          // when the Execute was emitted
	Deadline Time
	Feeds    []Watched // whose feeds must learn of each change; for a feed: itself, unless it has ended
	// First reports that the runner must load State. This is the first Execute of the activation,
	// or the changes of the last one were refused.
	First bool

	size                        int // of State
	maxStateBytes, maxNameBytes int // the limits when the Execute was emitted
	outcome                     Executed
}

// FreeBytes returns by how many bytes State may grow.
func (e *Execute) FreeBytes() int { return max(e.maxStateBytes-e.size, 0) }

// Refuses reports whether the Core will refuse an Executed with these changes, because they exceed
// a limit.
func (e *Execute) Refuses(changes []Change) bool {
	_, why := e.checkChanges(changes)
	return why != ""
}

// Outcome returns an Executed without an answer and without changes. It saves an allocation, because
// it is a part of the Execute. So each call resets it, and nobody may use it after the Core has
// taken it.
func (e *Execute) Outcome() *Executed {
	e.outcome = Executed{Activation: e.Activation, Seq: e.Seq}
	return &e.outcome
}

// GrantLease reports that all that an activation has executed is committed. Until its next Execute,
// the state may be read without asking replicas, unless a RevokeLeases forbids it. Settled is emitted
// for types with TypeConfig.Local, before the replies to the committed messages.
type GrantLease struct {
	Activation uint64
	Stamp      Stamp // of the state
	Since      Time  // its epoch was confirmed after this instant; see RevokeLeases
}

// RevokeLeases reports that other members may have taken over keys. A state whose GrantLease.Since is not
// after Until must no longer be read without asking replicas. Distrust is emitted if there are
// types with TypeConfig.Local.
type RevokeLeases struct{ Until Time }

// DefaultTimeout is the time for a call whose context has no deadline.
const DefaultTimeout = 5 * time.Second

// MaxRetryAge is how long a request may be repeated under its id. After that, nobody can tell any
// more whether a key that looks unused was used before.
const MaxRetryAge = 12 * time.Second

// Ended reports that an activation is over. The runner cancels its context and drops what it has
// cached for it.
type Ended struct {
	Activation uint64
	Key        Key
	Reason     string // constant: "moved", "fenced", "idle", "overtaken", "watched", or Executed.Reason
}

// Report asks the caller to report What to the log. It is repeated until a placement shows it.
type Report struct {
	What       Reported
	StageBegan uint64 // as in the placement
	Shard      int    // the shard that has made it; see Aggregator
}

// Reported is the subject of a Report.
type Reported uint8

const (
	// ReportCopied: the bulk copy of the copy stage is done.
	ReportCopied Reported = iota + 1
	// ReportFilled: this member has filled what the switch stage needs.
	ReportFilled
	// ReportRefilled: this member has filled again the copies that it had lost.
	ReportRefilled
	// ReportSingle: a key with one replica is about to be used for the first time. See
	// Placement.NoSingles.
	ReportSingle
)

// WantPlacement asks the local log for its newest placement, because a message showed that a newer
// one exists.
type WantPlacement struct{ Version uint64 }

// Note is an entry for logs and traces. It changes nothing.
type Note struct {
	What string // constant lower-case phrase
	Key  Key
	Peer string
	Text string
}

// Corrupt reports that a page in this member's memory does not match its checksum, so this member
// must stop. It is the last effect of a Core, and the only one of its step. Other members still
// have the key. If they were sent such a page, they have refused it.
type Corrupt struct {
	Key   Key
	Stamp Stamp // of the copy
	What  string
}

func (*Corrupt) effect()       {}
func (*Persist) effect()       {}
func (*Send) effect()          {}
func (*Reply) effect()         {}
func (*Execute) effect()       {}
func (*GrantLease) effect()    {}
func (*RevokeLeases) effect()  {}
func (*Ended) effect()         {}
func (*Report) effect()        {}
func (*WantPlacement) effect() {}
func (*Note) effect()          {}
func (*Span) effect()          {}
