package view

import (
	"fmt"
	"slices"
	"strings"

	"chainmail/ring"
)

// Placement is the engine's view of the placement that Raft replicates. It must not be modified
// after it has been passed to a core.
type Placement struct {
	Revision   uint64 `json:"Revision"`   // orders placements; two placements with the same revision are equal
	Version    uint64 `json:"Version"`    // quorums do not change within one version
	Cluster    int    `json:"Cluster"`    // cluster version; gates new message kinds and fields, see package upgrade
	StageBegan uint64 `json:"StageBegan"` // version at which the active step's current stage began
	StepBegan  uint64 `json:"StepBegan"`  // version at which the active step began
	// ChangeBegan is the version since which no tombstones were collected and no copies were
	// declared lost, because a change has been running. It is 0 if none is running.
	ChangeBegan uint64        `json:"ChangeBegan"`
	Stage       Stage         `json:"Stage"`
	Base        []ring.Member `json:"Base"` // sorted by id
	Next        []ring.Member `json:"Next"` // equal to Base when stable
	Target      []ring.Member `json:"Target"`
	Members     []Member      `json:"Members"` // sorted by id
	Ring        ring.Params   `json:"Ring"`
	// Replicas has the replica count by actor type; "" is the default, which also applies to types with 0.
	Replicas map[string]int `json:"Replicas"`
	Types    []TypeSet      `json:"Types"` // the type sets that Members refer to
	Kept     []Kept         `json:"Kept"`  // members that retain their single-replica keys
	Delivery Delivery       `json:"Delivery,omitzero"`
	Steering Steering       `json:"Steering,omitzero"`
	// NoSingles is true if no single-replica key has ever been used, not even read. It is cleared
	// through Raft before the first such use. From then on, handoff must also transfer the ranges
	// of single-replica keys, because promises that one member made alone must move with its keys.
	NoSingles bool `json:"NoSingles"`

	// NextReplicas and NextKept apply to Next, as Replicas and Kept apply to Base. They differ
	// from Replicas and Kept in a step that does not change the ring.
	NextReplicas map[string]int `json:"NextReplicas"`
	NextKept     []Kept         `json:"NextKept"`
	Lost         uint64         `json:"Lost"` // version at which an operator last declared data lost, 0 if never
	// Rate limits the transfers into one member, and out of it, in bytes per second; 0 for no limit.
	Rate int64 `json:"Rate"`
	// CPUPercent is the share of the engine's time for transfers while there are calls; 0: the default.
	CPUPercent int `json:"CPUPercent"`

	// SumKey keys the hash from which range sums are computed. It never changes. A caller who knew
	// it could choose keys whose hashes cancel out, so that different copies would have equal sums.
	SumKey Secret `json:"SumKey"`

	// Prebuilt is nil, or the *core.Assignment for the member that gets the placement. It is only a
	// cache, and is neither sent nor stored.
	Prebuilt any `json:"-"`
}

const (
	// DefaultCPUPercent is the default of Placement.CPUPercent.
	DefaultCPUPercent = 25
	// MinCPUPercent is its minimum. With less, requests would time out in the queue of transfers.
	MinCPUPercent = 5
)

// Member returns the member with an id, and whether there is one.
func (p *Placement) Member(id string) (Member, bool) {
	if m := p.Find(id); m != nil {
		return *m, true
	}
	return Member{}, false
}

// IsDown reports whether a member is marked as down, or is not listed.
func (p *Placement) IsDown(id string) bool {
	m := p.Find(id)
	return m == nil || m.Down
}

// Find returns the member with an id, or nil.
func (p *Placement) Find(id string) *Member {
	lo, hi := 0, len(p.Members)
	for lo < hi {
		m := (lo + hi) / 2
		if p.Members[m].ID < id {
			lo = m + 1
		} else {
			hi = m
		}
	}
	if lo < len(p.Members) && p.Members[lo].ID == id {
		return &p.Members[lo]
	}
	return nil
}

// Progress describes the version, the active step, if any, and the stage for error messages.
func (p *Placement) Progress() string {
	step := ""
	if steps, err := ring.Chain(p.Base, p.Next, nil); err == nil && len(steps) > 0 {
		step = fmt.Sprintf(", step %s", steps[0])
	}
	return fmt.Sprintf("version %d%s, stage %s", p.Version, step, p.Stage)
}

// String returns the placement's version, revision, stage and member sets in short notation.
func (p *Placement) String() string {
	ids := func(ms []ring.Member) string {
		var out []string
		for _, m := range ms {
			out = append(out, m.ID)
		}
		return "{" + strings.Join(out, ",") + "}"
	}
	s := fmt.Sprintf("v%d.%d %s %s", p.Version, p.Revision, p.Stage, ids(p.Base))
	if p.Stage != Stable {
		s += "->" + ids(p.Next)
	}
	return s
}

// Member is the part of a member's entry in the placement that the engine uses.
type Member struct {
	ID          string `json:"ID"`
	Incarnation uint64 `json:"Incarnation"`
	// Start is the ID of the member's current process (core.Config.Start); 0 if not in Raft yet.
	Start   uint64 `json:"Start"`
	Address string `json:"Address"`
	Yields  bool   `json:"Yields"` // starting or stopping: it owns a key only if no other replica is eligible
	// Leaving is set from state leaving on. Before left, an abort or a new change can revert it.
	Leaving bool `json:"Leaving"`
	Down    bool `json:"Down"`
	// Drained is set for a member that is down after it has reported that its replicas have all its copies.
	// It only saves a repair, so it is neither stored nor sent.
	Drained   bool   `json:"-"`
	Refilling bool   `json:"Refilling"`
	GivenUp   bool   `json:"GivenUp"` // an operator declared its data lost, and it has not refilled since
	Marked    uint64 `json:"Marked"`  // revision at which Incarnation, Start, Down or Refilling last changed
	Types     uint64 `json:"Types"`   // id of the TypeSet that the member can run; 0: it can run all types
}

// TypeSet lists the actor types of a program. Members refer to it in Member.Types. It changes when a
// rollout becomes final, and when an index that it lacks is enforced.
type TypeSet struct {
	ID    uint64 `json:"ID"`
	Types []Type `json:"Types"`
}

// Type says how a program's definition of an actor type relates to the cluster's.
type Type struct {
	Name      string `json:"Name"`
	MayOwn    bool   `json:"MayOwn"`    // false while it has a later schema version, or lacks an enforced index
	SchemaLag int    `json:"SchemaLag"` // by how many schema versions the program is behind; see OwnerLag
}

// OwnerLag returns the Type.SchemaLag that the owner of a key must have. lags has those of the key's
// replicas that have its type, and is reordered.
//
// The owner has the highest version that at least half of them have. If it had a higher one, a quorum
// could have nobody who can run the converted key. No member goes back from a version
// that is final, so the owner's version does not either.
func OwnerLag(lags []int) int {
	if len(lags) == 0 {
		return 0
	}
	slices.Sort(lags)
	return lags[(len(lags)-1)/2]
}

// Delivery is the part of a placement that controls durable messages. Each change of it comes with
// a new version, and replicas that know that version refuse the owners that do not.
type Delivery struct {
	Paused    bool     `json:"Paused"`    // no message runs, and no message or cursor is removed
	Resumed   uint64   `json:"Resumed"`   // version at which the last pause ended
	Snapshots []uint64 `json:"Snapshots"` // the versions at which the running snapshots began
	// ImportsUntil is when the last imported outcome expires, as Unix time in nanoseconds.
	ImportsUntil uint64 `json:"ImportsUntil,omitempty"`
	// PausedKeys are those for which restores have paused delivery, even if Paused is false.
	PausedKeys []PausedKeys `json:"PausedKeys,omitempty"`
}

// PausedKeys stands for one key, or if Name is "" for all keys of a type that begin with Prefix.
type PausedKeys struct {
	Type   string `json:"Type"`
	Name   string `json:"Name"`
	Prefix string `json:"Prefix,omitempty"`
}

// IsPaused reports whether delivery is paused for the key of an actor.
func (d *Delivery) IsPaused(typ, name string) bool {
	return d.Paused || slices.ContainsFunc(d.PausedKeys, func(p PausedKeys) bool {
		return p.Type == typ && (p.Name == "" && strings.HasPrefix(name, p.Prefix) || p.Name == name)
	})
}

// Equal reports whether d and o are the same.
func (d *Delivery) Equal(o *Delivery) bool {
	return d.Paused == o.Paused && d.Resumed == o.Resumed && slices.Equal(d.Snapshots, o.Snapshots) &&
		d.ImportsUntil == o.ImportsUntil && slices.Equal(d.PausedKeys, o.PausedKeys)
}
