package core

import "chainmail/engine/protocol"

// Input is an event that is passed to Core.Step.
type Input interface{ IsInput() }

// PlacementChanged delivers a committed placement. It is ignored unless its revision is higher than the
// current one.
type PlacementChanged struct{ Placement *protocol.Placement }

// Recv is the input that delivers a message from another member to a Core. It also delivers a
// message of this member to itself that had to wait for a write to the store.
type Recv struct{ Msg protocol.Message }

// Group is the input that delivers several messages that arrived together from one member. They
// are processed in order, in one call of Step.
type Group struct{ Msgs []protocol.Message }

// Call is a request that enters the cluster at this member. It is answered by exactly one Reply
// effect with the same ID, no later than Deadline. The Core takes ownership of the Call and
// modifies it. The Call may be reused only after a Reply with CodeOK.
type Call struct {
	ID uint64 // unique among the calls of this Core
	protocol.Request
	// First is when the request was first made with this request ID. It is 0 for a first attempt.
	First    protocol.Time
	Deadline protocol.Time
	// ReceivedAt is when the call came from a remote client. It is 0 for a local caller. A client that
	// gets no answer may retry the request at another member while this Call is still pending.
	ReceivedAt protocol.Time
	progress
}

// Abandon tells a Core that nobody waits for a Call any more. The Call gets its Reply at once, and
// its message is withdrawn if it is still queued.
type Abandon struct {
	ID    uint64
	Shard int // of the Call's key
}

// Loaded is the input that delivers a key's copy, read from the store for a Load effect. Copy.Key
// is set even if the read has failed.
type Loaded struct {
	Copy protocol.StoredCopy
	Err  error
}

// Tick drives timers and background work. The caller must send one at least every 20 ms, or
// every IdleTickInterval while Core.IsIdle. More are harmless.
type Tick struct {
	// Busy reports that the member is serving calls, which take priority over background work. The
	// Core then does nothing for sums, fills, handovers, repairs or the collection of tombstones. The
	// caller limits that work by how many ticks have Busy false. Some must.
	Busy bool
	// Wall is the Unix time in nanoseconds. It tells which keys are due (see DuePage), and which owners are skewed.
	Wall uint64
}

// Again is the input that makes a Core continue work that should not wait for the next tick, such
// as due timers. Send it when Core.Overdue reports true.
type Again struct{}

// Resume is both an effect and an input. The caller passes it back, in its turn among the messages of
// transfers. So a long transfer takes many short Steps, and waits for no tick.
type Resume struct{ Shard int }

// PeerLost tells a Core that the connection to a member broke, so messages to it may have been
// lost. The calls pending there fail with an unknown outcome.
type PeerLost struct{ Member string }

// AnswersLost tells a Core that answers from a member may have been lost. The calls pending there
// are sent again if they have a request ID.
type AnswersLost struct{ Member string }

// ReachChanged delivers this member's current view of which members can reach each other.
type ReachChanged struct{ Reach Reach }

// SaveMemory tells the Core whether this member is short of memory. While On is true, the bulk
// copy of newly gained ranges is paused. Everything else continues, because other members depend
// on this one as a replica, and a refill restores lost redundancy.
type SaveMemory struct{ On bool }

// Throttle tells the Core whether the compactions of its store are behind. While On is true, it pulls
// ranges only slowly. Otherwise the store would stall all writes, and the member would count as failed.
type Throttle struct{ On bool }

// SetLimits changes the memory and load limits of a running Core. Messages and states that exceed
// the new limits are not evicted.
type SetLimits struct{ Limits protocol.Limits }

// Stop tells the Core that its process will end soon. It stores its held promises, and holds no further
// ones. Otherwise it goes on as before. Once Core.HasCeiling is false, a restart raises no floor.
type Stop struct{}

func (*PlacementChanged) IsInput() {}
func (*Group) IsInput()            {}
func (*Recv) IsInput()             {}
func (*Call) IsInput()             {}
func (*Abandon) IsInput()          {}
func (*Loaded) IsInput()           {}
func (*Tick) IsInput()             {}
func (*Again) IsInput()            {}
func (*Resume) IsInput()           {}
func (*PeerLost) IsInput()         {}
func (*AnswersLost) IsInput()      {}
func (*ReachChanged) IsInput()     {}
func (*SaveMemory) IsInput()       {}
func (*Throttle) IsInput()         {}
func (*SetLimits) IsInput()        {}
func (*Stop) IsInput()             {}

// Effect is an action that the caller must carry out. The order of effects is part of the contract.
// The content of a Persist must be durable before any later Send or Report is carried out, except
// those for which Early is true.
type Effect interface{ IsEffect() }

// Early reports whether an effect may be carried out before the Persists that precede it are
// durable. Such effects promise nothing about what this member has stored:
//   - Requests of owners, answers to callers, and Committed. An owner answers only after a quorum has
//     acknowledged. Each acknowledgement waits for the disk, including the owner's own. If this
//     member crashes, its activations end with it.
//   - Release and Released. They concern activations, which are in memory only.
//   - The answer to a Probe of a key without unwritten changes, and CodeAgreed.
//   - A held promise for such a key, below a ceiling that is durable.
//   - Load, Spool and Ingest. They are emitted only for keys without unwritten changes.
//   - Resume.
func Early(e Effect) bool {
	switch e := e.(type) {
	case *Reply, *protocol.Committed, *Load, *Spool, *Ingest, *Resume:
		return true
	case *Send:
		return e.IsEarly
	}
	return false
}

func early(b protocol.Body) bool {
	switch b.(type) {
	case *protocol.Ask, *protocol.Answer, *protocol.Release, *protocol.Released, *protocol.Prepare, *protocol.Accept,
		*protocol.Confirm, *protocol.Probe, *protocol.Cancel:
		return true
	}
	return false
}

// Persist asks the caller to write records to the store.
type Persist struct {
	Placement *protocol.Placement // not nil: save it as the newest placement
	Puts      []protocol.Put
}

// Load asks the caller to read a key's copy from the store, without blocking the Core, and to pass
// the result back as a Loaded input. Each Load needs exactly one Loaded.
type Load struct{ Key protocol.Key }

// Send asks the caller to deliver Msg to the member Msg.To. A message to this member itself is
// emitted as a Send if it must wait for earlier Persists, and comes back as a Recv. Delivery is
// best effort, and ordered within a lane (see wire.Lane).
type Send struct {
	Msg     protocol.Message
	IsEarly bool // see Early
}

// Reply is the effect that delivers the result of a call to the local caller that made it.
type Reply struct {
	ID     uint64
	Result protocol.Result
}

// Report asks the caller to record a fact about this member in Raft, for example that it has
// finished copying its new ranges. The Core repeats it until a placement reflects it.
type Report struct {
	What       protocol.Reported
	StageBegan uint64 // as in the placement
	Shard      int    // the shard that has made it; see Aggregator
}

// WantPlacement asks the caller to fetch the placement, because a message showed that a newer one exists.
type WantPlacement struct{}

// Note is a diagnostic event for log output and traces. It needs no other action.
type Note struct {
	What string // constant lower-case phrase
	Key  protocol.Key
	Peer string
	Text string
}

// Corrupt reports that a page in this member's memory does not match its checksum, so this member
// must stop. It is the only effect of its step, and the Core emits nothing afterwards. The other
// replicas still have an intact copy, because they reject corrupt pages.
type Corrupt struct {
	Key   protocol.Key
	Stamp protocol.Stamp // of the copy
	What  string
}

// ReadFailed reports that the Storage has returned an error, so this member must stop. Like Corrupt,
// it is the only effect of its step, and the Core emits nothing afterwards.
type ReadFailed struct {
	Key protocol.Key // zero for a scan
	Err error
}

func (*ReadFailed) IsEffect()    {}
func (*Load) IsEffect()          {}
func (*Resume) IsEffect()        {}
func (*Corrupt) IsEffect()       {}
func (*Persist) IsEffect()       {}
func (*Send) IsEffect()          {}
func (*Reply) IsEffect()         {}
func (*Report) IsEffect()        {}
func (*WantPlacement) IsEffect() {}
func (*Note) IsEffect()          {}
func (*Span) IsEffect()          {}
