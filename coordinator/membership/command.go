package membership

import "chainmail/ring"

// Command is one log entry. Format is the version of its encoding. Exactly one of the other fields
// is set, apart from At.
type Command struct {
	Format uint8
	At     int64 // Unix milliseconds on the proposer's clock; for people only

	Init        *Init
	Register    *Register
	Change      *ChangeCommand
	Report      []Report // a batch of reports
	Advance     *Advance
	Abort       *ChangeRef
	Pause       *ChangeRef
	Resume      *ChangeRef
	Mark        *Mark
	Phase       *PhaseCommand
	Limits      *LimitsCommand
	DeclareLost *DeclareLost
	Unregister  *Unregister
	Pins        []Pin
	Upgrade     *Upgrade `json:",omitempty"`
	Watch       *Watch   `json:",omitempty" since:"2"`
}

// Init names the cluster and sets the parameters of its ring. Only the first Init takes effect.
type Init struct {
	ClusterID string
	Ring      ring.Params
	Replicas  int
	Limits    Limits
	Founders  []string `json:",omitempty"` // the initial voters, which the first change places on the ring
	// ClusterVersion is what the cluster has until its first ring is formed. That ring raises it to
	// the highest version that all members support.
	ClusterVersion int `json:",omitempty"`
}

// Register lists a member, or updates its incarnation, start or address.
//
// A new incarnation of a member of Base makes it refilling. For a member that is only in Next,
// filling starts again. A banned incarnation is refused.
//
// A new start of the same incarnation is noted in Member.Marked. That start may have lost what was
// not durable yet, and other members may lack its last writes.
type Register struct {
	Member Member // only ID, Incarnation, Start, Address, HTTP, Zone, Weight, NonVoter, Program and Supports are used
	// Seen is the incarnation of the member that the process saw in the log, or 0 for none. If the
	// log lists neither Seen nor the new incarnation, the command comes late from an older process.
	// It must not replace the running one.
	Seen uint64
	// Starts are the numbers of earlier starts of the incarnation that the process knows. If the
	// log lists a start that is not among them, the process has an older state of its store, or its
	// command is late.
	Starts []uint64 `json:",omitempty"`
	// Placed reports that this incarnation was on the ring. If the log no longer lists it, the
	// others have continued without its copies, and the member must begin without them. Bans have
	// the same effect, but only the newest bans are kept.
	Placed bool `json:",omitempty"`
	// Types are the actor types of the member's program, sorted by name. nil differs from empty: a
	// member that does not report its types counts as having all.
	Types []Type
}

// ChangeCommand submits a change. With Retarget, it replaces the running change. A Retarget that
// names nothing restarts the active step of the running change with the members that are up now.
type ChangeCommand struct {
	Add, Remove       []string
	Replicas          []Count `json:",omitempty"` // new replica counts, sorted by type
	Release           bool    `json:",omitempty"` // move the keys of kept members that are back; every change also does this at its end
	ExpectVersion     uint64  // 0: any
	Key               string  // idempotency key, "" for none
	Retarget          bool
	DropPinned        bool `json:",omitempty"` // allow removing members that hold pinned keys, which are then lost
	AllowMissingTypes bool `json:",omitempty"` // allow adding members that lack actor types of others
	By, Why           string
}

// Advance ends the present stage of the active step. It is refused if the version or the stage is
// no longer the one that it names.
type Advance struct {
	Version uint64
	Stage   Stage
}

// ChangeRef names a change. "" is the running one.
type ChangeRef struct{ ID string }

// Mark records whether a member is down. It applies only to the incarnation that was observed.
type Mark struct {
	Member      string
	Incarnation uint64
	Down        bool
}

// PhaseCommand moves one start of a member to its next phase. Only the member itself proposes it.
type PhaseCommand struct {
	Member             string
	Incarnation, Start uint64
	Phase              Phase
}

// LimitsCommand sets the transfer limits.
type LimitsCommand struct{ Limits Limits }

// DeclareLost gives up the copies of the named incarnations. The other members then fill from the
// complete sources that are left. The command must name every member of the ring that is down or
// refilling. Members that are down are banned, so they come back empty.
type DeclareLost struct {
	Bans          []Ban
	ExpectVersion uint64
	By, Why       string
}

// Unregister removes a standby member from the log and bans its incarnation. It has no effect if the
// log lists another incarnation by then, because the decision was not about that one.
type Unregister struct {
	Member      string
	Incarnation uint64 `json:",omitempty"` // 0: any
}

// Upgrade raises the version of the cluster. Every listed member must support it. With a Type, it
// finishes the rollout of that type's newest schema version instead.
type Upgrade struct {
	To   int
	Type string `json:",omitempty" since:"2"`
}

// Watch begins to announce the changes of all keys of a type that begin with a prefix, or ends that.
type Watch struct {
	Type, Prefix string `json:",omitempty" since:"2"`
	End          uint64 `json:",omitempty" since:"2"` // the id of the Watched that ends; 0: begin
}

// Code is the result of a command.
type Code uint8

const (
	CodeOK        Code = iota
	CodeUnchanged      // took effect before, or changes nothing
	CodeStale          // the expected version or stage has changed
	CodeRunning        // another change is running; ID names it
	CodeUnknownMember
	CodeUnknownChange
	CodeInvalid // the command is wrong; Text says how to correct it
	CodeBanned
	CodeNotReady  // reports are missing; Text names the member
	CodeKeyReused // the idempotency key was used for another change
	CodePinned    // a member that the change removes holds pinned keys
	// CodeSuperseded: the log lists a start of the incarnation that the registering process does
	// not know.
	CodeSuperseded
	CodeTypes // a member's actor types do not fit those of the cluster
	// CodeVersion: the cluster's version does not allow the command, or a member's program does not
	// support that version.
	CodeVersion
)

// Result is what became of a command. It is the same on every member.
type Result struct {
	Code    Code
	Text    string
	ID      string // the change that the command is about, if any
	Version uint64 // version of the placement after the command
}
