package membership

import (
	"cmp"
	"slices"

	"chainmail/internal/upgrade"
	"chainmail/ring"
)

// Stage is the stage of the active step.
type Stage uint8

const (
	// StageStable means that no step is active. Base equals Next.
	StageStable Stage = iota
	// StageCopy means that the receivers pull copies in bulk. Quorums still come from Base alone.
	StageCopy
	// StageSwitch means that an operation needs a quorum in both Base and Next. The receivers pull
	// only what has changed since the bulk copy.
	StageSwitch
)

// State says whether a member is a standby, is on the ring, or is leaving it.
type State uint8

const (
	// Standby members are listed in the placement, but are not on the ring and own no keys.
	Standby State = iota
	// Active members are in the target set.
	Active
	// Leaving members are still on the ring, but not in the target set.
	Leaving
)

// Phase is the lifecycle phase of a member's process, from its registration to its shutdown. The
// phase decides who owns keys but never affects quorums: a member counts as a replica in every
// phase. Until the next restart, it only moves forward: Starting, Serving, Stopping, Stopped.
type Phase uint8

const (
	// Serving members own their keys.
	Serving Phase = iota
	// Starting members were already on the ring and have just restarted. Other replicas own their
	// keys until the member sees its new start ID in the placement.
	Starting
	// Stopping members pass the ownership of their keys to the other replicas and then exit.
	Stopping
	// Stopped members have shut down cleanly. They are down until they restart and register.
	Stopped
)

// Member is the placement's record of one member.
type Member struct {
	ID string `json:"id"`
	// Incarnation is 0 if the member has not registered yet, or if its copies were declared lost
	// while it was down.
	Incarnation uint64 `json:"incarnation"`
	// Start is the start ID, a random number that changes with every restart of the member. It is
	// 0 if the member has not reported one.
	Start uint64 `json:"start,omitempty"`
	// GivenUp is set from when an operator declares the member's copies lost until it has
	// refilled.
	GivenUp bool   `json:"given_up,omitempty"`
	Address string `json:"address"` // host:port of the cluster transport
	HTTP    string `json:"http"`    // host:port of the HTTP API, "" if none
	Zone    string `json:"zone,omitempty"`
	Weight  int    `json:"weight"`
	State   State  `json:"state"`
	Phase   Phase  `json:"phase,omitempty"`
	Down    bool   `json:"down,omitempty"`
	// Refilling is set for a member that has lost its copies. It does not count in the quorum of a
	// key until it has filled that key again.
	Refilling bool `json:"refilling,omitempty"`
	// Marked is the revision at which Incarnation, Start, Down or Refilling last changed. It lets
	// a reader that has skipped revisions detect such a change, even one that was reverted.
	Marked uint64 `json:"marked,omitempty"`
	// Removed is set for a member that a change has removed. The member hands over its copies and
	// is then unregistered. A new incarnation or another change can bring it back.
	Removed bool `json:"removed,omitempty"`
	// NonVoter members never get a Raft vote.
	NonVoter bool `json:"non_voter,omitempty"`
	// Types is the ID of the member's TypeSet. 0 means that the member has not reported its types
	// and is assumed to have all.
	Types uint64 `json:"types,omitempty"`
	// Program is the version of the member's binary. It is informational only.
	Program  string           `json:"program,omitempty"`
	Supports upgrade.Versions `json:"supports,omitzero"` // cluster versions
}

// Ban names an incarnation whose messages are refused forever.
type Ban struct {
	Member      string `json:"member"`
	Incarnation uint64 `json:"incarnation"`
}

// Placement is the membership state that Raft replicates. Every member derives its behaviour from
// it. It is immutable: Apply returns a new Placement and never modifies the slices or maps of the
// old one.
//
// It has many fields because it is the entire replicated state. All its methods are queries.
type Placement struct {
	ClusterID string `json:"cluster_id"` // 128 random bits in hex, set by the first entry
	// Revision grows by one with every command that changes the placement. It orders placements
	// that have the same version.
	Revision uint64 `json:"revision"`
	// At is Command.At of the command that produced this revision. Snapshots omit it, so it is 0
	// after a restore.
	At int64 `json:"-"`
	// Version grows whenever quorums may change: when Stage, Base, Next or the replica counts
	// change, when a member of Base or Next gets a new incarnation or starts or stops refilling,
	// and when copies are declared lost.
	Version uint64 `json:"version"`

	// Previous and Target are the member sets before and after the running change. They are equal
	// if no change is running. Base and Next are the member sets before and after the active step.
	// They are equal in StageStable. All four are sorted by ID.
	Previous []ring.Member `json:"previous"`
	Target   []ring.Member `json:"target"`
	Base     []ring.Member `json:"base"`
	Next     []ring.Member `json:"next"`
	Stage    Stage         `json:"stage"`
	// StageBegan is the version at which the current stage of the active step began. Copied and
	// Filled reports carry it to identify their stage.
	StageBegan uint64 `json:"step"`
	// StepBegan is the version at which the active step began. Pulls carry it to identify their
	// step.
	StepBegan uint64 `json:"began"`

	Members []Member `json:"members"` // sorted by id
	// Founders are the IDs of the initial voters, which the first change puts on the ring. It is
	// empty once the first ring exists. See withFounders.
	Founders []string `json:"founders,omitempty"`
	// Banned lists the incarnations that were most recently replaced or removed, at most MaxBanned
	// of them. Delayed commands and old processes of a banned incarnation are rejected. An
	// incarnation that has dropped off this list is treated as a new one, so it counts in no
	// quorum until it has filled.
	Banned []Ban `json:"banned,omitempty"`

	Ring ring.Params `json:"ring"`
	// Replicas has the replica count of each actor type that was ever registered: a number, Pinned,
	// or 0 for the default. The default is the count of type "".
	Replicas map[string]int `json:"replicas"`
	Counts   []Count        `json:"counts,omitempty"`    // replica counts that the running change leads to, sorted by type
	Former   []Count        `json:"former,omitempty"`    // earlier counts; Register accepts them
	Single   bool           `json:"single,omitempty"`    // single-replica keys may exist
	Kept     []Kept         `json:"kept,omitempty"`      // oldest first
	Shift    *Shift         `json:"shift,omitempty"`     // set if the active step is a Shift
	TypeSets []TypeSet      `json:"type_sets,omitempty"` // the members' actor types, oldest first

	Running *Change  `json:"running,omitempty"`
	History []Change `json:"history,omitempty"` // ended changes, newest last, at most MaxHistory
	// Reports are the Copied and Filled reports for the current stage, in order of arrival.
	Reports   []Report  `json:"reports,omitempty"`
	Limits    Limits    `json:"limits"`
	Lost      []Loss    `json:"lost,omitempty"` // copies that were declared lost, newest last
	Pins      []Pin     `json:"pins,omitempty"`
	Recovered *Recovery `json:"recovered,omitempty"` // the last recovery; nil if there was none
	// ClusterVersion decides which commands and fields may appear in the Raft log. 0 means 1, and
	// occurs in state written by older binaries. See package upgrade.
	ClusterVersion int `json:"cluster_version,omitempty"`
	// Watched lists the key prefixes that have a feed.
	Watched []Watched `json:"watched,omitempty" since:"2"`
	// Schemas maps an actor type to the schema version that members may write. Types at version 0
	// are omitted.
	Schemas map[string]int `json:"schemas,omitempty" since:"2"`
}

// find returns the index of a member in Members and true. If the member is not listed, it returns
// the index at which to insert it and false.
func (p *Placement) find(id string) (int, bool) {
	return slices.BinarySearchFunc(p.Members, id, func(m Member, id string) int { return cmp.Compare(m.ID, id) })
}

// Member returns the member with the given ID, or false if the placement does not list it.
func (p *Placement) Member(id string) (Member, bool) {
	if i, ok := p.find(id); ok {
		return p.Members[i], true
	}
	return Member{}, false
}

// Owner returns the member of a replica set that owns the set's keys of the given type. Candidates
// are the members that may run the type and are neither down nor refilling. The owner is the first
// candidate in phase Serving or, failing that, the first candidate. Owner returns "" if there is
// no candidate.
func (p *Placement) Owner(typ string, set []string) string {
	owner := ""
	for _, id := range set {
		m, ok := p.Member(id)
		if !ok || m.Down || m.Refilling || !p.Runs(m, typ) {
			continue
		}
		if m.Phase == Serving {
			return id
		}
		owner = cmp.Or(owner, id)
	}
	return owner
}

// In reports whether set contains the member with the given ID.
func In(set []ring.Member, id string) bool {
	return slices.ContainsFunc(set, func(m ring.Member) bool { return m.ID == id })
}

// Places reports whether a member is on the ring before or after the active step, or will be at the
// end of the change.
func (p *Placement) Places(id string) bool {
	return In(p.Base, id) || In(p.Next, id) || In(p.Target, id)
}

func (p *Placement) isDown(id string) bool {
	m, _ := p.Member(id)
	return m.Down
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

// Loss records that an operator declared the copies of some incarnations lost.
type Loss struct {
	Version uint64 `json:"version"`
	Bans    []Ban  `json:"bans"`
	By      string `json:"by,omitempty"`
	Why     string `json:"why,omitempty"`
}

// What is the kind of a Report.
type What uint8

const (
	// Copied reports that the member has finished the bulk copy of the ranges that it gains. A
	// small remainder may still be missing.
	Copied What = iota + 1
	// Filled reports that the member has filled every range whose replica set changes in the step
	// and includes the member afterwards. This includes ranges that it already held.
	Filled
	// Refilled reports that a refilling member holds all its ranges of Base again.
	Refilled
	// Single reports that a single-replica key is about to be used for the first time. The key
	// waits until Placement.Single records that such keys exist.
	Single
)

// Report is a member's progress report on the active step or on its refilling. It is ignored
// unless Incarnation matches the placement. A Copied or Filled report is also ignored unless it is
// for the current stage.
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
	Because  string   `json:"because,omitempty"` // why it ended, unless an operator ended it
	Paused   bool     `json:"paused,omitempty"`
	Started  uint64   `json:"started_version"`
	Ended    uint64   `json:"ended_version,omitempty"`
	Steps    int      `json:"steps"`      // steps in the chain
	StepDone int      `json:"steps_done"` // steps that have ended
	// StartedAt and EndedAt are Unix milliseconds on the clock of the member that proposed the
	// command. They are informational only: no decision depends on them.
	StartedAt int64 `json:"started_at"`
	EndedAt   int64 `json:"ended_at,omitempty"`
}

// MaxHistory is the maximum number of ended changes that a placement keeps. The idempotency key of
// a change expires when the change drops out of the history.
const MaxHistory = 64

// MaxBanned is the maximum number of bans that a placement keeps. The oldest ban is evicted first,
// but bans of incarnations whose copies were declared lost are evicted last.
const MaxBanned = 128
