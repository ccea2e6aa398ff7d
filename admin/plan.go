package admin

import (
	"slices"
	"time"
)

// ChangePlan shows what a change would do. It is a dry run, valid for one version of the placement.
type ChangePlan struct {
	Version       uint64             `json:"version"` // the value for ChangeRequest.ExpectVersion
	Add           []string           `json:"add,omitempty"`
	Remove        []string           `json:"remove,omitempty"`
	Replicas      []Count            `json:"replicas,omitempty"` // new replica counts
	Weights       []Weight           `json:"weights,omitempty"`  // new weights
	Target        []string           `json:"target"`             // IDs of the members on the ring after the change
	Steps         []PlannedStep      `json:"steps"`
	Transfers     []PlannedTransfer  `json:"transfers,omitempty"` // for each member that is on the ring before or after the change
	BalanceBefore map[string]float64 `json:"balance_before"`      // fraction of all tokens, by owner
	BalanceAfter  map[string]float64 `json:"balance_after"`       // the same after the change
	// SharesBefore and SharesAfter compare each member of the ring with its fair share, by ID.
	SharesBefore map[string]MemberShares `json:"shares_before"`
	SharesAfter  map[string]MemberShares `json:"shares_after"`
	Raft         []string                `json:"raft,omitempty"` // changes to Raft's servers, in words
	Checks       []PlanCheck             `json:"checks"`
	Estimate     *PlanEstimate           `json:"estimate,omitempty"` // nil if no member has reported what it holds
	// Inherits has, for each new member that inherits the tokens of a leaving one, the ID of that one.
	// The two swap in one step, in which only the new member receives copies.
	Inherits map[string]string `json:"inherits,omitempty"`
}

// OK reports whether the change may proceed: each check has passed, or its warning is accepted.
func (p ChangePlan) OK() bool { return !slices.ContainsFunc(p.Checks, PlanCheck.Blocks) }

// stepDuration estimates the time of a step without its transfers.
const stepDuration = 300 * time.Millisecond

// DurationAt estimates how long the change takes if each member can send and receive the given number of
// bytes per second. All members copy in parallel, so the busiest one decides. It returns 0 if the rate is 0
// or the plan has no Estimate.
func (p ChangePlan) DurationAt(bytesPerSecond int64) time.Duration {
	if bytesPerSecond <= 0 || p.Estimate == nil {
		return 0
	}
	var busiest int64
	for _, x := range p.Transfers {
		busiest = max(busiest, x.SendsBytes, x.ReceivesBytes)
	}
	const maxSeconds = 1e9 // keeps the result in range
	seconds := min(float64(busiest)/float64(bytesPerSecond), maxSeconds)
	return time.Duration(seconds*float64(time.Second)) + time.Duration(len(p.Steps))*stepDuration
}

// PlannedTransfer estimates how much data one member would send and receive during a change. It
// is the sum of the member's parts in all PlannedMoves.
type PlannedTransfer struct {
	Member        string `json:"member"`
	SendsBytes    int64  `json:"sends_bytes"`    // estimated; see PlanEstimate
	ReceivesBytes int64  `json:"receives_bytes"` // estimated; its store grows by at most about this much
}

// PlannedStep describes one step of a planned change, and the data that would move in it.
type PlannedStep struct {
	// Step is +id if a member joins, -id if it leaves, "weight id=N" for a new weight, and TYPE=N for a new
	// replica count. Members that are down may leave together, as in "-a -b". In the swap "+a -b", a inherits
	// the tokens of b.
	Step   string         `json:"step"`
	Ranges int            `json:"ranges"` // number of ranges whose replica set changes
	Moves  []PlannedMoves `json:"moves"`
	// DroppedByType is the number of copies by which each replica set shrinks, by actor type.
	DroppedByType map[string]float64 `json:"-"`
}

// PlannedMoves estimates how much data one member would receive for a step of a planned change. A
// range that the member has held earlier in the change is not transferred again.
type PlannedMoves struct {
	From []string `json:"from"` // the members that send the data, in equal parts
	To   string   `json:"to"`
	// Fraction is the fraction of the token space that moves. It applies to types with the default
	// replica count, or to the type whose count changes in this step.
	Fraction float64 `json:"fraction"`
	Keys     int     `json:"keys"`  // estimated number of keys; see PlanEstimate
	Bytes    int64   `json:"bytes"` // estimated size of their copies, with metadata
	// ByType has Fraction for each actor type. The entry "" applies to types without an entry.
	ByType map[string]float64 `json:"-"`
}

// PlanCheck is the result of checking one condition before a change.
type PlanCheck struct {
	Name     string `json:"name"`
	OK       bool   `json:"ok"`
	Warning  bool   `json:"warning,omitempty"`  // it has failed, and ChangeRequest.Accept may name it
	Accepted bool   `json:"accepted,omitempty"` // it is a warning that the request accepts
	Why      string `json:"why,omitempty"`      // why the condition is not met; with OK, a note or empty
}

// Blocks reports whether the check keeps the change from starting.
func (c PlanCheck) Blocks() bool { return !c.OK && !c.Accepted }

// The names of the warnings about a change. Each stops the change, unless ChangeRequest.Accept has it.
const (
	WarnQuorums  = "quorums"  // some keys have no quorum, so the change would wait
	WarnPinned   = "pinned"   // a removed member holds pinned keys, which would be lost
	WarnReplicas = "replicas" // keys would have fewer copies than replicas, or only one
	WarnZones    = "zones"    // keys that have their replicas in different zones no longer would
	WarnVoters   = "voters"   // fewer than three members could vote, because the others have NonVoter
	WarnTypes    = "types"    // a joining member lacks an actor type that others have
	WarnClock    = "clock"    // the clock of a joining member is off by more than MaxClockOffset
	WarnDisk     = "disk"     // a member has no space for the copies that it would receive
	WarnDown     = "down"     // a member that would receive copies is down, or does not answer
)

// MaxClockOffset is how far a member's wall clock may be from the cluster time, which is that of the
// majority of the ring. Beyond it, other members own its keys.
const MaxClockOffset = 10 * time.Second

// PlanEstimate estimates how much data a change moves. The placement has no key counts or sizes,
// so the members report what they hold now. Keys are assumed to be spread evenly over the token
// space.
type PlanEstimate struct {
	Types []TypeTotal `json:"types"`
	Keys  int         `json:"keys"`  // number of copies that are transferred: the sum of all PlannedMoves
	Bytes int64       `json:"bytes"` // size of these copies, with metadata
	// Duration is how long the change takes without calls, on machines with 2 cores and local SSDs,
	// and within the cluster's transfer rate limit. For slow links, see ChangePlan.DurationAt.
	Duration time.Duration `json:"duration_ns,omitempty"`
	// BusyDuration is the same while the members serve calls, so that TransferLimits.CPUPercent
	// applies. If the calls leave no processor idle, the change takes several times as long.
	BusyDuration time.Duration `json:"busy_duration_ns,omitempty"`
	// Dropped is the number of copies that a member deletes without a transfer, because no other
	// member needs them.
	Dropped int `json:"dropped"`
	// Silent lists the members that did not report what they hold. Their part is extrapolated from
	// the others.
	Silent []string `json:"silent,omitempty"`
}

// TypeTotal is roughly how many keys and bytes one actor type has. Each key is counted once.
type TypeTotal struct {
	Type     string `json:"type"`
	Replicas int    `json:"replicas"` // the type's replica count
	Keys     int    `json:"keys"`
	Bytes    int64  `json:"bytes"` // total size of the states
}
