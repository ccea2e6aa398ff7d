package membership

import (
	"cmp"
	"slices"

	"chainmail/internal/view"
	"chainmail/ring"
)

// Placement is the membership state that Raft replicates. Every member derives its behaviour from
// it. It is immutable: Apply returns a new Placement and never modifies the slices or maps of the
// old one.
//
// It has many fields because it is the entire replicated state. All its methods are queries.
type Placement struct {
	ClusterID string `json:"cluster_id"` // 128 random bits in hex, set by the first entry
	// SumKey is the random key of the range sums, set by the first entry. Members send it to each
	// other as MessagePack. JSON omits it, because the HTTP API shows placements; see snapshotBody.
	SumKey view.Secret `json:"-" codec:"sum_key"`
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
	// Departed has the members that have left and have not registered again, oldest first.
	Departed []Departure `json:"departed,omitempty"`
	HeldBack HeldBack    `json:"held_back,omitzero"`
	// RemovalsSuspended stops the leader from removing members that stay down.
	RemovalsSuspended bool `json:"removals_suspended,omitempty"`
	// Founders are the IDs of the initial voters, which the first change puts on the ring. It is
	// empty once the first ring exists. See withFounders.
	Founders []string `json:"founders,omitempty"`
	// Founding is nil unless the cluster is or was founded from a snapshot.
	Founding *Founding `json:"founding,omitempty" since:"5"`
	// Banned lists the incarnations that were most recently replaced or removed, at most MaxBanned
	// of them. Delayed commands and old processes of a banned incarnation are rejected. An
	// incarnation that has dropped off this list is recognised by Process.ListedAt.
	Banned []Ban `json:"banned,omitempty"`

	Ring ring.Params `json:"ring"`
	// Replicas has the replica count of each actor type that was ever registered: a number, Pinned,
	// or 0 for the default. The default is the count of type "".
	Replicas map[string]int `json:"replicas"`
	Counts   []Count        `json:"counts,omitempty"`    // after the running change, sorted by type
	Former   []Count        `json:"former,omitempty"`    // earlier counts; Register accepts them
	Single   bool           `json:"single,omitempty"`    // single-replica keys may exist
	Kept     []Kept         `json:"kept,omitempty"`      // oldest first
	Shift    *Shift         `json:"shift,omitempty"`     // set if the active step is a Shift
	TypeSets []TypeSet      `json:"type_sets,omitempty"` // the members' actor types, oldest first

	Running *Change  `json:"running,omitempty"`
	History []Change `json:"history,omitempty"` // ended changes, newest last, at most MaxHistory
	// Reports are the Copied and Filled reports for the current stage, in order of arrival.
	Reports   []Report        `json:"reports,omitempty"`
	Limits    Limits          `json:"limits"`
	Settings  []SettingChange `json:"settings,omitempty"` // the last change of each; see Command.Setting
	Lost      []Loss          `json:"lost,omitempty"`     // copies that were declared lost, newest last
	Pins      []Pin           `json:"pins,omitempty"`
	Recovered *Recovery       `json:"recovered,omitempty"` // the last recovery; nil if there was none
	// ClusterVersion decides which commands and fields may appear in the Raft log. The first
	// entry sets it. See package upgrade.
	ClusterVersion int      `json:"cluster_version,omitempty"`
	Delivery       Delivery `json:"delivery,omitzero"`
	Steering       Steering `json:"steering,omitzero" since:"5"`
	// Schemas maps an actor type to the schema version that members may write. Types at version 0
	// are omitted.
	Schemas map[string]int `json:"schemas,omitempty"`
	// Constraints lists the indexes that are enforced.
	Constraints Constraints `json:"constraints,omitempty"`
	// Building lists those of the unique constraints that may not cover all keys yet.
	Building Constraints `json:"building,omitempty"`
	// Builds has the latest build of each index that was ever sampled, disputed or dropped.
	Builds []BuildState `json:"builds,omitempty" since:"2"`
	// Conversions has what Migrate functions are known to change.
	Conversions []Conversion `json:"conversions,omitempty" since:"2"`
	// Shapes has the fields that may be stored, sorted by actor type.
	Shapes []Shape `json:"shapes,omitempty"`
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
// no candidate. It ignores p.Steering; see OwnerAt.
func (p *Placement) Owner(typ string, set []string) string {
	owner := ""
	lag := p.ownerLag(typ, set)
	for _, id := range set {
		m, ok := p.Member(id)
		if !ok || m.Down || m.Refilling || !p.mayOwn(m, typ, lag) {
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

// Report is a member's progress report on the active step or on its refilling. It is ignored
// unless Incarnation matches the placement. A Copied or Filled report is also ignored unless it is
// for the current stage.
type Report struct {
	Member      string `json:"member"`
	Incarnation uint64 `json:"incarnation"`
	StageBegan  uint64 `json:"step"` // as in Placement
	What        What   `json:"what"`
}

// MaxHistory is the maximum number of ended changes that a placement keeps. The idempotency key of
// a change expires when the change is dropped from that list.
const MaxHistory = 64

// MaxBanned is the maximum number of removed or replaced incarnations that a placement remembers
// in order to reject them. The oldest ban is evicted first, but bans of incarnations whose copies
// were declared lost are evicted last.
const MaxBanned = 128
