package membership

import (
	"chainmail/internal/upgrade"
	"chainmail/ring"
)

// Stage is how far the active step is.
type Stage uint8

const (
	// StageStable: no step is active, and Base equals Next.
	StageStable Stage = iota
	// StageCopy: the receivers pull copies in bulk. Quorums are still those of Base alone.
	StageCopy
	// StageSwitch: quorums need members of both Base and Next. Only what changed since the bulk
	// copy still moves.
	StageSwitch
)

// State is whether a member is on the ring, or is leaving it.
type State uint8

const (
	// Standby members are listed in the log and own nothing.
	Standby State = iota
	// Active members are in the target set.
	Active
	// Leaving members are still on the ring, but not in the target set.
	Leaving
)

// Phase is how far one start of a member is, from its first entry in the log to its end. It decides
// who owns keys but never affects quorums: a member counts as a replica in every phase. Within one
// start the phase only moves forward.
type Phase uint8

const (
	// Serving members own their keys.
	Serving Phase = iota
	// Starting members were on the ring before this start. Other replicas own their keys until the
	// member knows that the log lists its new start.
	Starting
	// Stopping members hand their keys to the other replicas and then end.
	Stopping
	// Stopped members have shut down cleanly. They are down until another start registers.
	Stopped
)

// Member is what the log knows about one member.
type Member struct {
	ID          string `json:"id"`
	Incarnation uint64 `json:"incarnation"`        // 0: the member has not registered yet, or its copies were declared lost while it was down
	Start       uint64 `json:"start,omitempty"`    // random number of this start of the incarnation; 0: not reported
	GivenUp     bool   `json:"given_up,omitempty"` // a person has declared its copies lost, and it has not filled again
	Address     string `json:"address"`            // host:port of the cluster transport
	HTTP        string `json:"http"`               // host:port of the HTTP API, "" if none
	Zone        string `json:"zone,omitempty"`
	Weight      int    `json:"weight"`
	State       State  `json:"state"`
	Phase       Phase  `json:"phase,omitempty"`
	Down        bool   `json:"down,omitempty"`
	// Refilling members lost their copies. They count in no quorum for a key until they have filled
	// it.
	Refilling bool `json:"refilling,omitempty"`
	// Marked is the revision at which Incarnation, Start, Down or Refilling last changed. A reader
	// that has skipped revisions sees by it that one of them changed in between.
	Marked uint64 `json:"marked,omitempty"`
	// Removed members were taken off the ring by a change. They hand over what they hold and leave
	// the log. A new incarnation or another change can bring them back.
	Removed bool `json:"removed,omitempty"`
	// NonVoter members never get a Raft vote.
	NonVoter bool `json:"non_voter,omitempty"`
	// Types is the id of the member's TypeSet. 0: the member has not reported its types, and counts
	// as having all.
	Types uint64 `json:"types,omitempty"`
	// Program is the version of the member's program, for people.
	Program  string           `json:"program,omitempty"`
	Supports upgrade.Versions `json:"supports,omitzero"` // cluster versions
}

// Ban names an incarnation whose messages are refused forever.
type Ban struct {
	Member      string `json:"member"`
	Incarnation uint64 `json:"incarnation"`
}

// Placement is the state of the replicated log. Every member derives its behaviour from it. It is a
// value: Apply returns a new Placement and never changes slices or maps of the old one.
//
// It has many fields because it is all that the log knows, and many methods because every question
// about it is answered here, from that value alone.
type Placement struct {
	ClusterID string `json:"cluster_id"` // 128 random bits in hex, set by the first entry
	// Revision grows by one with every entry that changes something. It orders placements with the
	// same version.
	Revision uint64 `json:"revision"`
	// At is Command.At of the entry that made this revision. Snapshots do not have it, so it is 0
	// after one was restored.
	At int64 `json:"-"`
	// Version grows whenever quorums may change. That is so for a change of Stage, Base, Next or
	// the replica counts, for a new incarnation or refilling mark of a member of Base or Next, and
	// when copies are declared lost.
	Version uint64 `json:"version"`

	// Previous and Target are the ends of the running change. They are equal if none runs. Base and
	// Next are the ends of the active step. They are equal if the stage is stable. All four are
	// sorted by id.
	Previous []ring.Member `json:"previous"`
	Target   []ring.Member `json:"target"`
	Base     []ring.Member `json:"base"`
	Next     []ring.Member `json:"next"`
	Stage    Stage         `json:"stage"`
	// StageBegan is the version at which the present stage of the active step began. Reports of
	// copied and filled ranges name it.
	StageBegan uint64 `json:"step"`
	// StepBegan is the version at which the active step began. Pulls for the step name it.
	StepBegan uint64 `json:"began"`

	Members []Member `json:"members"` // sorted by id
	// Founders are the ids of the members that form the ring together. It is empty as soon as they
	// have. See founded.
	Founders []string `json:"founders,omitempty"`
	// Banned has the incarnations that were replaced or removed last, at most MaxBanned of them. A
	// late command or process of a banned incarnation is refused. An incarnation that was dropped
	// from this list counts as a new one, which is in no quorum until it has filled.
	Banned []Ban `json:"banned,omitempty"`

	Ring ring.Params `json:"ring"`
	// Replicas has the replica count of each actor type that was ever registered: a number, Pinned,
	// or 0 for the default. The default is the count of type "".
	Replicas map[string]int `json:"replicas"`
	Counts   []Count        `json:"counts,omitempty"`    // replica counts that the running change leads to, sorted by type
	Former   []Count        `json:"former,omitempty"`    // replica counts that changes have replaced
	Single   bool           `json:"single,omitempty"`    // keys with one replica may have been used
	Kept     []Kept         `json:"kept,omitempty"`      // oldest first
	Shift    *Shift         `json:"shift,omitempty"`     // nil unless the active step leaves the ring as it is
	TypeSets []TypeSet      `json:"type_sets,omitempty"` // of the members, oldest first

	Running *Change  `json:"running,omitempty"`
	History []Change `json:"history,omitempty"` // ended changes, newest last, at most MaxHistory
	// Reports of the active step and of refilling members, in the order in which they arrived.
	Reports   []Report  `json:"reports,omitempty"`
	Limits    Limits    `json:"limits"`
	Lost      []Loss    `json:"lost,omitempty"` // copies that were declared lost, newest last
	Pins      []Pin     `json:"pins,omitempty"`
	Recovered *Recovery `json:"recovered,omitempty"` // how the log was formed again last; nil: never
	// ClusterVersion decides which commands and fields the log may have. 0: 1, from logs of earlier
	// programs. See package upgrade.
	ClusterVersion int `json:"cluster_version,omitempty"`
	// Watched names the keys whose changes are announced, because somebody watches them together.
	Watched []Watched `json:"watched,omitempty" since:"2"`
	// Schemas has the schema version that may be written, for the types with one above 0.
	Schemas map[string]int `json:"schemas,omitempty" since:"2"`
}

// Pin is the number of pinned keys of one type that a member holds, according to its last report.
type Pin struct {
	Member string `json:"member"`
	Type   string `json:"type"`
	Keys   int    `json:"keys"`
}

// Limits are the transfer limits of each member. A Rate of 0 means unlimited.
type Limits struct {
	Rate          int64 `json:"rate"` // bytes per second, in and out
	MaxConcurrent int   `json:"max_concurrent"`
}

// Loss records that a person declared the copies of some incarnations lost.
type Loss struct {
	Version uint64 `json:"version"`
	Bans    []Ban  `json:"bans"`
	By      string `json:"by,omitempty"`
	Why     string `json:"why,omitempty"`
}

// What is the content of a report.
type What uint8

const (
	// Copied: the member has copied the ranges that it gains, up to a small rest.
	Copied What = iota + 1
	// Filled: the member has filled every changed range of the step that it will hold. These
	// include ranges that it held before.
	Filled
	// Refilled: the member holds every range of Base again.
	Refilled
	// Single: a key with one replica is about to be used for the first time. It waits until the log
	// has recorded that such keys exist.
	Single
)

// Report is what one member reports about the active step or about its refilling. It counts only if
// its incarnation is the listed one. A Copied or Filled report must also be about the present
// stage.
type Report struct {
	Member      string `json:"member"`
	Incarnation uint64 `json:"incarnation"`
	StageBegan  uint64 `json:"step"` // as in Placement
	What        What   `json:"what"`
}

// Outcome is the state of a change.
type Outcome uint8

const (
	Running Outcome = iota
	Done
	Aborted
	Retargeted // replaced by another change
)

// Change is one submitted change and its outcome.
type Change struct {
	ID       string   `json:"id"` // "c-" + decimal revision of its entry
	Key      string   `json:"idempotency_key,omitempty"`
	Add      []string `json:"add,omitempty"`
	Remove   []string `json:"remove,omitempty"`
	Replicas []Count  `json:"replicas,omitempty"` // sorted by type
	By       string   `json:"by,omitempty"`
	Why      string   `json:"why,omitempty"`
	Outcome  Outcome  `json:"outcome"`
	Because  string   `json:"because,omitempty"` // why it ended, if no person asked for that
	Paused   bool     `json:"paused,omitempty"`
	Started  uint64   `json:"started_version"`
	Ended    uint64   `json:"ended_version,omitempty"`
	Steps    int      `json:"steps"`      // steps in the chain
	StepDone int      `json:"steps_done"` // steps that have ended
	// Unix milliseconds on the clock of the member that proposed the entry. They are for people
	// only: no decision depends on them.
	StartedAt int64 `json:"started_at"`
	EndedAt   int64 `json:"ended_at,omitempty"`
}

// MaxHistory is how many ended changes a placement keeps. A change's idempotency key is forgotten
// with the change.
const MaxHistory = 64

// MaxBanned is how many bans a placement keeps. Bans of incarnations whose copies were declared
// lost are kept beyond that.
const MaxBanned = 128
