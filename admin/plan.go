package admin

import "slices"

// ChangePlan shows what a change would do. It is a dry run, valid for one version of the placement.
type ChangePlan struct {
	Version       uint64             `json:"version"` // the value for ChangeRequest.ExpectVersion
	Add           []string           `json:"add,omitempty"`
	Remove        []string           `json:"remove,omitempty"`
	Replicas      []Count            `json:"replicas,omitempty"` // new replica counts
	Target        []string           `json:"target"`             // IDs of the members on the ring after the change
	Steps         []PlannedStep      `json:"steps"`
	BalanceBefore map[string]float64 `json:"balance_before"` // fraction of all tokens, by owner
	BalanceAfter  map[string]float64 `json:"balance_after"`  // the same after the change
	Raft          []string           `json:"raft,omitempty"` // changes to Raft's servers, in words
	Checks        []PlanCheck        `json:"checks"`
	Estimate      *PlanEstimate      `json:"estimate,omitempty"` // nil if no member has reported what it holds
}

// OK reports whether no check forbids the change.
func (p ChangePlan) OK() bool {
	return !slices.ContainsFunc(p.Checks, func(c PlanCheck) bool { return !c.OK && !c.Warning })
}

// PlannedStep is one step of the chain.
type PlannedStep struct {
	Step   string         `json:"step"`   // +id: a member joins; -id: it leaves; TYPE=N: a new replica count
	Ranges int            `json:"ranges"` // number of ranges whose replica set changes
	Moves  []PlannedMoves `json:"moves"`
}

// PlannedMoves is what one member gains from another in a step.
type PlannedMoves struct {
	From string `json:"from"` // "" if no member leaves the replica sets, because there were fewer members than replicas
	To   string `json:"to"`   // "" if no member takes the keys
	// Fraction is the fraction of the token space that moves. It applies to types with the default
	// replica count, or to the type whose count changes in this step.
	Fraction float64 `json:"fraction"`
	Keys     int     `json:"keys"`  // estimated number of keys; see PlanEstimate
	Bytes    int64   `json:"bytes"` // estimated size of their states
	// ByType has Fraction for each actor type. The entry "" applies to types without an entry.
	ByType map[string]float64 `json:"-"`
}

// PlanCheck is the result of checking one condition before a change. A warning does not stop the
// change.
type PlanCheck struct {
	Name    string `json:"name"`
	OK      bool   `json:"ok"`
	Warning bool   `json:"warning,omitempty"` // the change may proceed even if OK is false
	Why     string `json:"why,omitempty"`     // why the condition is not met
}

// PlanEstimate estimates how much data a change moves. The placement has no key counts or sizes,
// so the members report what they hold now. Keys are assumed to be spread evenly over the token
// space.
type PlanEstimate struct {
	Types []TypeTotal `json:"types"`
	Keys  int         `json:"keys"`  // number of copies that move in all steps
	Bytes int64       `json:"bytes"` // size of their states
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
