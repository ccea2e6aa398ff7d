package membership

import (
	"chainmail/internal/view"
	"chainmail/ring"
)

// Command is a request to modify the placement, and the content of one Raft log entry. Format is
// the version of its encoding. Apart from Format, At and Seen, exactly one field is set.
type Command struct {
	Format uint8
	At     int64 // Unix milliseconds on the proposer's clock; no guarantee depends on it
	// Seen is the revision that the sender of a setting had read before its first attempt, or 0 for
	// any. See Setting, and for Pins, setPins.
	Seen uint64 `json:",omitempty"`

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
	HoldBack    *HeldBack `json:",omitempty"` // sets Placement.HeldBack
	Removals    *Removals `json:",omitempty"`
	Depart      *Depart   `json:",omitempty"`
	Unregister  *Unregister
	Pins        []Pin
	Upgrade     *Upgrade         `json:",omitempty"`
	Delivery    *DeliveryCommand `json:",omitempty"`
	Trial       *Trial           `json:",omitempty" since:"2"`
	Rebuilt     *Build           `json:",omitempty" since:"2"` // ends the rebuild of an index
	Steer       *Steer           `json:",omitempty" since:"5"`
	Founding    *FoundingCommand `json:",omitempty" since:"5"`
}

// Init names the cluster and sets the parameters of its ring. Only the first Init takes effect.
type Init struct {
	ClusterID string
	SumKey    view.Secret
	Ring      ring.Params
	Replicas  int
	Limits    Limits
	Founders  []string `json:",omitempty"` // the initial voters, which the first change places on the ring
	// ClusterVersion is the cluster version until the first ring is formed. It is then raised to
	// the highest version that all members support.
	ClusterVersion int    `json:",omitempty"`
	From           Source `json:",omitempty" since:"5"` // the snapshot from which the cluster is founded, if any
}

// Register adds a member to the placement, or updates its incarnation, start ID or address.
//
// A member of Base that registers a new incarnation is marked as refilling. A member that is only
// in Next has to fill its ranges again. A banned incarnation is rejected.
//
// A restart with the same incarnation is recorded in Member.Marked, because the member may have
// lost writes that were not durable yet, and other members may lack its last writes.
type Register struct {
	// Of Member, only ID, Incarnation, Start, Nonce, Durable, Address, HTTP, Zone, Weight,
	// NonVoter, Code, Program and Supports are used.
	Member Member
	// Seen is the member's incarnation in the placement that the registering process has read, or
	// 0 for none. If the placement now lists neither Seen nor the new incarnation, this is a
	// delayed command from an older process. It is rejected, so that it cannot displace the
	// running process.
	Seen uint64
	// Starts, ListedAt and Version are those of Process. They show that a store is outdated.
	Starts   []uint64 `json:",omitempty"`
	ListedAt uint64   `json:",omitempty"`
	Version  uint64   `json:",omitempty"`
	// Sources are the IDs of the members that have just answered with their listed incarnations. A
	// new incarnation replaces a durable store only if these can supply all its keys. Member.Down
	// cannot tell, because after a power failure nobody has marked the members.
	Sources []string `json:",omitempty"`
	// Types are the actor types of the member's binary, sorted by name. nil differs from empty: it
	// means that the member does not report its types, and is assumed to have all.
	Types []Type
}

// ChangeCommand submits a change of the members, their weights or the replica counts. With Retarget,
// it replaces the running change. It must name one of these, unless it only moves
// single-replica keys off a member that is back (Release).
type ChangeCommand struct {
	Add, Remove  []string
	Members      []string // the whole target, sorted; nil differs from empty; see Resolve
	Automatic    bool     `json:",omitempty"`           // the leader has decided it; see heal.go
	UntilRestart bool     `json:",omitempty"`           // see EventShutdown
	Replicas     []Count  `json:",omitempty"`           // new replica counts, sorted by type
	Weights      []Weight `json:",omitempty" since:"5"` // new weights, sorted by member
	// Release asks to move the keys of kept members that are back (see Kept). Every change also
	// does this at its end.
	Release       bool   `json:",omitempty"`
	ExpectVersion uint64 // the version of the plan, or 0; see Placement.fitsPlan
	Key           string // idempotency key, "" for none
	Retarget      bool
	Accept        []string `json:",omitempty"` // names of the warnings that do not stop the change; see Checks
	// Observed has the warnings that only the members can tell, such as of their disks. They are valid
	// for ExpectVersion.
	Observed []Warning `json:",omitempty"`
	By, Why  string
}

// Warning is one reason why a check fails.
type Warning struct{ Check, Why string }

// Advance ends the current stage of the active step. It is rejected with CodeStale unless Version
// and Stage still match the placement.
type Advance struct {
	Version uint64
	Stage   Stage
}

// ChangeRef identifies a change. An empty ID means the running change.
type ChangeRef struct{ ID string }

// Mark is the command that records a member's health. It applies only to the incarnation that was
// observed.
type Mark struct {
	Member      string
	Incarnation uint64
	Down        bool
	DiskFull    bool `json:",omitempty"`
}

// PhaseCommand records that a member's process, identified by Incarnation and Start, has reached a
// later lifecycle phase, such as serving or stopping. Only the member itself proposes it.
type PhaseCommand struct {
	Member             string
	Incarnation, Start uint64
	Phase              Phase
}

// LimitsCommand sets the limits on the rate and concurrency of transfers during handoff.
type LimitsCommand struct{ Limits Limits }

// DeclareLost declares the copies of the named incarnations permanently lost. The other members
// then fill from the remaining sources that have all their data. The command must name every
// member of the ring that is down or refilling. Incarnations that are down are banned, so those
// members come back empty.
type DeclareLost struct {
	Bans          []Ban
	ExpectVersion uint64
	By, Why       string
}

// Depart moves a member to the state Left. The member proposes it with EventDrained, and the leader
// with EventExpire. It is rejected unless Incarnation and Version still match the placement.
type Depart struct {
	Member      string
	Incarnation uint64
	Version     uint64
	Event       Event
}

// Unregister takes a member that has left off the list of members, and bans its incarnation. It is
// rejected if the placement lists another incarnation by then.
type Unregister struct {
	Member      string
	Incarnation uint64
}

// Upgrade raises the cluster version to To, which every listed member must support. If Type is
// set, it instead finalizes the rollout of that type's newest schema version.
type Upgrade struct {
	To   int
	Type string `json:",omitempty"`
	// DropIndex, if set, is an index of Type to stop enforcing. Nothing is finalized then.
	DropIndex string `json:",omitempty"`
	// BuiltIndex, if set, is a unique index of Type that has all keys now. Nothing is finalized then.
	BuiltIndex string `json:",omitempty"`
}

// Code classifies the result of a command.
type Code uint8

const (
	CodeOK        Code = iota
	CodeUnchanged      // the command was applied before, or has no effect
	CodeStale          // the expected version or stage has changed
	CodeRunning        // another change is running; ID names it
	CodeUnknownMember
	CodeUnknownChange
	CodeInvalid // the command is wrong; Text says how to correct it
	CodeBanned
	CodeNotReady  // the command may succeed later; Text says what it waits for
	CodeKeyReused // the idempotency key was used for another change
	CodeWarning   // the change has a warning that it does not accept; Check names it
	// CodeSuperseded means that the placement lists a start of the incarnation that the
	// registering process does not know of. See Register.Starts.
	CodeSuperseded
	CodeTypes // a member's actor types conflict with those of the cluster
	// CodeVersion means that the cluster version does not allow the command, or that a member's
	// binary does not support the cluster version.
	CodeVersion
	// CodeStoreMissing means that a process was not registered, because it lacks a store that is
	// needed. Unlike other refusals, it changes the placement, which sets Member.StoreMissing.
	// Further attempts get CodeNotReady.
	CodeStoreMissing
)

// ChangesPlacement reports whether a command with this result has made a new revision.
func (c Code) ChangesPlacement() bool { return c == CodeOK || c == CodeStoreMissing }

// Result is the outcome of applying a command. It is the same on every member.
type Result struct {
	Code    Code
	Text    string
	ID      string // the change that the command is about, if any
	Version uint64 // version of the placement after the command
	Check   string // the warning that has stopped a change, if any
}
