package admin

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"chainmail/internal/binenc"
	"chainmail/internal/plural"
)

// ChangeRequest is a change as an operator requests it.
//
// A member that is removed while it is down may hold the only copies of some keys. When it returns,
// every change moves these keys at its end. Release requests that move without any other change.
type ChangeRequest struct {
	Add    []string `json:"add,omitempty"`    // IDs of the members to add to the ring
	Remove []string `json:"remove,omitempty"` // IDs of the members to remove
	// Members has the IDs of all members that the ring should have, instead of Add and Remove. If
	// they are the target already, nothing changes, and Submit returns the running or the last
	// change. A set that is empty but not nil is refused.
	Members []string `json:"members,omitzero"`
	// UntilRestart makes the removed members return to the ring when they are started again.
	UntilRestart bool `json:"until_restart,omitempty"`
	// Replicas are new replica counts. Type "" is the default, for types without a count of their
	// own.
	Replicas []Count `json:"replicas,omitempty"`
	// Weights are new weights for members that stay on the ring. Each is a step of the change.
	Weights []Weight `json:"weights,omitempty"`
	// Accept has the names of the warnings that do not stop the change, such as WarnReplicas.
	Accept        []string `json:"accept,omitempty"`
	Release       bool     `json:"release,omitempty"`         // move keys off removed members that have returned
	ExpectVersion uint64   `json:"expect_version,omitempty"`  // version of the reviewed ChangePlan; 0: any
	Key           string   `json:"idempotency_key,omitempty"` // idempotency key; "": none
	Retarget      bool     `json:"retarget,omitempty"`        // replace the running change
	By            string   `json:"by,omitempty"`              // who asked for it; informational only
	Why           string   `json:"why,omitempty"`             // the reason given; informational only
}

// Count is the replica count of an actor type. Type "" is the default.
type Count struct {
	Type     string `json:"type"`
	Replicas int    `json:"replicas"`
}

// String returns a count in the form cart=3.
func (c Count) String() string { return fmt.Sprintf("%s=%d", cmp.Or(c.Type, "default"), c.Replicas) }

// Weight is the weight of a member; see Member.Weight.
type Weight struct {
	Member string `json:"member,omitempty" since:"5"`
	Weight int    `json:"weight,omitempty" since:"5"`
}

// String returns a weight in the form m2=3.
func (w Weight) String() string { return fmt.Sprintf("%s=%d", w.Member, w.Weight) }

// Change is one submitted change and its outcome.
type Change struct {
	ID       string   `json:"id"`                          // "c-" and the placement revision at which it began
	Key      string   `json:"idempotency_key,omitempty"`   // idempotency key of the request
	Add      []string `json:"add,omitempty"`               // IDs of the members that it adds
	Remove   []string `json:"remove,omitempty"`            // IDs of the members that it removes
	Members  []string `json:"members,omitempty"`           // ChangeRequest.Members, sorted
	Replicas []Count  `json:"replicas,omitempty"`          // sorted by type
	Weights  []Weight `json:"weights,omitempty" since:"5"` // sorted by member
	By       string   `json:"by,omitempty"`                // who asked for it; informational only
	Why      string   `json:"why,omitempty"`               // the reason given; informational only
	Outcome  Outcome  `json:"outcome"`
	Because  string   `json:"because,omitempty"`       // why it ended, unless an operator ended it
	Paused   bool     `json:"paused,omitempty"`        // an operator has paused it
	Started  uint64   `json:"started_version"`         // placement version at its start
	Ended    uint64   `json:"ended_version,omitempty"` // placement version at its end; 0 while it runs
	Steps    int      `json:"steps"`                   // steps in the chain
	StepDone int      `json:"steps_done"`              // steps that have ended
	// StartedAt and EndedAt are the cluster time, in Unix milliseconds.
	StartedAt int64 `json:"started_at"`
	EndedAt   int64 `json:"ended_at,omitempty"`
}

// Outcome tells whether a change is still running, or how it has ended.
type Outcome uint8

// The outcomes of a change.
const (
	Running    Outcome = iota // it has not ended
	Done                      // all its steps were made
	Aborted                   // it was ended before its last step
	Retargeted                // replaced by another change
)

var outcomeNames = binenc.Names{"running", "done", "aborted", "retargeted"}

// String returns the value's name in lower case.
func (o Outcome) String() string { return outcomeNames.Name(uint8(o)) }

// MarshalText encodes the outcome as its name in lower case.
func (o Outcome) MarshalText() ([]byte, error) { return []byte(o.String()), nil }

// UnmarshalText parses the name of an outcome.
func (o *Outcome) UnmarshalText(b []byte) error { return outcomeNames.Parse(b, (*uint8)(o)) }

// TransferLimits limit the transfer of copies during handoff, for each member. A Rate of 0 means
// unlimited.
type TransferLimits struct {
	Rate int64 `json:"rate"` // bytes per second, in and out
	// CPUPercent is the share of the engine's time that transfers, repairs and tombstone collection
	// may take while the member serves calls, from 5 to 100. 0 means 25. Below 100, they take less
	// while the processors are busy. Without calls, they run at full speed.
	CPUPercent int `json:"cpu_percent"`
}

// Goal tells whether the request behind a change is fulfilled. That can take longer than the change:
// the leader replaces a change when a member dies or returns, and removed members have to hand over
// their last copies and their votes.
type Goal struct {
	// Outcome is Done when the ring is as requested, and the removed members can be switched off; see
	// Leavers. It is Aborted if the request was undone, and otherwise Running.
	Outcome Outcome `json:"outcome"`
	Change  string  `json:"change"`        // ID of the last change that has worked on it
	Why     string  `json:"why,omitempty"` // what it waits for, or how it was undone
}

// Leavers tells which of the members that a change removes may be switched off now.
type Leavers struct {
	// Needed must not be switched off, and their data must be kept. They are on the ring, hand over their
	// last copies or their vote, or are down with the only copies of some keys.
	Needed   []string `json:"needed,omitempty"`
	Released []string `json:"released,omitempty"` // may be switched off
}

// ChangeProgress is the progress of a change. The fields after Stage are set only for a running
// change. As an exception, Waiting is also set for the most recent change until the members that
// it removed have shut down.
type ChangeProgress struct {
	Change
	Goal    Goal     `json:"goal"`
	Leavers Leavers  `json:"leavers,omitzero"`
	Version uint64   `json:"version"`         // the current placement version
	Stage   string   `json:"stage"`           // of the active step: "stable", "copy" or "switch"
	Step    string   `json:"step"`            // the active step, named as in PlannedStep, or "release ID"
	Chain   []string `json:"chain,omitempty"` // the remaining steps, beginning with the active one
	// TimeLeft estimates when the change ends, from the speed of the transfers so far. It is 0 if that is unknown.
	TimeLeft time.Duration   `json:"time_left_ns,omitempty"`
	Waiting  []Wait          `json:"waiting,omitempty"` // what the change is waiting for, for how long, and the remedy
	Filling  []MemberStatus  `json:"filling,omitempty"` // members that are fetching copies
	Errors   []ProgressError `json:"errors,omitempty"`  // the last error of each member that the change needs, newest first
	// Inherits is ChangePlan.Inherits for the remaining steps.
	Inherits map[string]string `json:"inherits,omitempty"`
}

// String returns the progress in one line. Steps look as an operator types them, such as +a or -b.
func (p ChangeProgress) String() string {
	return fmt.Sprintf("change %s %s, step %d of %d %s %s, chain %s",
		p.ID, p.Outcome, p.StepDone+1, p.Steps, p.Step, p.Stage, plural.List(p.Chain, ", "))
}

// EstimateTimeLeft sets TimeLeft to an estimate of how long the change will still take, from the
// slowest transfer and the number of remaining steps. It leaves TimeLeft unchanged if there is no
// basis for an estimate.
func (p *ChangeProgress) EstimateTimeLeft() {
	var longest time.Duration
	isUnknown := p.Paused || slices.ContainsFunc(p.Waiting, func(w Wait) bool { return w.Down })
	for _, m := range p.Filling {
		for _, f := range m.Filling {
			longest = max(longest, f.TimeLeft)
			isUnknown = isUnknown || f.KeysLeft < 0
		}
	}
	if !isUnknown {
		p.TimeLeft = longest + time.Duration(len(p.Chain))*stepDuration
	}
}

// ProgressError is the most recent error that a change encountered on one member, with its age.
type ProgressError struct {
	Member string        `json:"member"`  // the member that failed
	Seen   string        `json:"seen_by"` // the member that noticed
	What   string        `json:"what"`    // the text of the error
	Age    time.Duration `json:"age_ns"`  // time since the error; 0 if it lasts
}

// String returns the error in one line, with the member that noticed it and its age.
func (e ProgressError) String() string {
	if e.Age == 0 {
		return fmt.Sprintf("%s: %s, seen by %s now", e.Member, e.What, e.Seen)
	}
	return fmt.Sprintf("%s: %s, seen by %s %s ago", e.Member, e.What, e.Seen, e.Age.Round(100*time.Millisecond))
}

// Wait is one reason why a change is blocked or slow.
type Wait struct {
	Member string        `json:"member"`         // "" if the change waits for an operator
	Down   bool          `json:"down,omitempty"` // the member is down
	Why    string        `json:"why"`            // the reason, in words
	For    time.Duration `json:"for_ns"`         // how long this reason has applied
	Help   string        `json:"help"`           // the remedy, including the command to run
}

// String returns the reason in one line.
func (w Wait) String() string {
	return fmt.Sprintf("%s, for %s; %s", w.Cause(), w.For.Round(time.Second), w.Help)
}

// Cause returns who the change waits for, and why, without the time.
func (w Wait) Cause() string {
	if w.Member == "" {
		return w.Why
	}
	return "waiting for " + w.Member + ": " + w.Why
}
