package workflow

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"chainmail/actor"
	"chainmail/engine/core"
	"chainmail/internal/calls"
)

// Status is the status of a run or of a step.
type Status string

// The values of Status. A step is never Compensating, Paused or Terminated.
const (
	Pending      Status = "pending" // a run that has a signal but no start, or a compensation that has not been sent
	Running      Status = "running"
	Waiting      Status = "waiting" // for a time, a signal, an answer or a Limit
	Compensating Status = "compensating"
	Paused       Status = "paused"
	Succeeded    Status = "succeeded"
	Failed       Status = "failed"
	Canceled     Status = "canceled"
	Terminated   Status = "terminated"
)

// HasEnded reports whether s is Succeeded, Failed, Canceled or Terminated.
func (s Status) HasEnded() bool {
	return s == Succeeded || s == Failed || s == Canceled || s == Terminated
}

// Kind is the kind of a step in a run's history: Step, Sleep, Await, Call or Child.
type Kind string

// The kinds of steps, named after the functions of this package that take them.
const (
	KindStep  Kind = "step"
	KindSleep Kind = "sleep"
	KindAwait Kind = "await"
	KindCall  Kind = "call"
	KindChild Kind = "child"
)

// state is the state of a run. Times are Unix times in nanoseconds, on the clock of the run's owner.
type state struct {
	Run    header
	Origin origin
	Input  string // encoded
	Result result // of the function, if Run.HasReturned

	Steps         actor.Map[string, step]   // by name
	Compensations actor.List[string]        // the names of those that have not succeeded, in the order of Compensate
	Signals       actor.Map[string, string] // not awaited yet; the key is NAME/NUMBER
	Parents       actor.Map[string, sender] // the runs that wait for this one, by the ID in their tags

	isWoken bool `page:"-"` // this activation has made the run Running, so load counts no interruption
}

// header holds a run's status, counters and flags. They share one page, because they change often.
type header struct {
	Status         Status // "" if the key does not exist
	Nonce          uint64 // random; it changes with ContinueAsNew
	Version        int    `json:",omitempty"`
	Started, Ended int64  `json:",omitempty"`

	Sequence    uint64 `json:",omitempty"` // the last number given to a step, a signal or a tag
	OpenSteps   int    `json:",omitempty"` // those that are Running or Waiting
	SignalBytes int    `json:",omitempty"`

	IsCanceled     bool `json:",omitempty"`
	HasReturned    bool `json:",omitempty"` // the function has returned, but other branches may be left
	ContinuesAsNew bool `json:",omitempty"` // state.Result is the next input
	IsCompensating bool `json:",omitempty"`

	PauseReason string `json:",omitempty"`
	// These are reset when a step ends.
	Pauses      int    `json:",omitempty"`
	Restarts    string `json:",omitempty"` // the processes that have restarted the run, each followed by a blank
	LastRestart int64  `json:",omitempty"`
}

// origin keeps the original input and the metadata of the call that has started a run.
type origin struct {
	Input    string // set when state.Input is replaced
	Metadata string
}

// sender is the return address of a step in another run that waits for an answer: the outcome of a
// child run, or a slot of a Limit.
type sender struct{ Type, Key, Tag string }

func (s sender) key() core.Key { return core.Key{Type: s.Type, Name: s.Key} }

// step is the stored record of one step in a run's history: its kind, its progress and its result.
type step struct {
	Kind           Kind
	Status         Status
	Number         uint64 // orders the steps
	Started, Ended int64  `json:",omitempty"`
	Due            int64  `json:",omitempty"` // when its reminder fires, or 0
	Result         result // while a Step waits for a retry, it has the last error

	Attempts, Failures int    `json:",omitempty"` // of a Step: those begun, and those that have returned an error
	Signal             string `json:",omitempty"`

	// Type and Key are the receiver of a Call or a Child. Type is also the Limit of a Step.
	Type, Key, Method string `json:",omitempty"`
	Body              string `json:",omitempty"` // stored only for a compensation
	// Tag identifies the request whose answer the step waits for, or the slot of a Limit that it holds.
	Tag            string `json:",omitempty"`
	HasSlot        bool   `json:",omitempty"`
	IsInterrupted  bool   `json:",omitempty"` // it waits for a slot to finish an attempt
	IsCanceled     bool   `json:",omitempty"` // the child was told to cancel
	IsCompensation bool   `json:",omitempty"`
}

func (s *step) isOpen() bool { return s.Status == Running || s.Status == Waiting }

func (s *step) target() core.Key { return core.Key{Type: s.Type, Name: s.Key} }

// call returns the message with which the step calls an actor or starts a child run.
func (s *step) call() calls.Call {
	return calls.Call{Request: core.Request{Key: s.target(), Method: s.Method, Body: []byte(s.Body)}}
}

func stepLabel(name string) string { return fmt.Sprintf("step %q", name) }

// Info is the summary of a run.
type Info struct {
	Workflow string    `json:"workflow"`
	ID       string    `json:"id"`
	Status   Status    `json:"status"`
	Version  int       `json:"version,omitempty"`
	Started  time.Time `json:"started,omitzero"` // or last continued as new
	Ended    time.Time `json:"ended,omitzero"`
	Error    string    `json:"error,omitempty"`     // why the run is paused, is compensating, or has not succeeded
	WaitsFor []string  `json:"waits_for,omitempty"` // a sentence for each of up to 5 steps that have not ended
}

// History is a run with its steps. Input, Output and Result are nil if they have more than 4 KiB, or cannot
// be shown as JSON.
type History struct {
	Info
	Now     time.Time       `json:"now"` // on the clock of the run's owner
	Input   json.RawMessage `json:"input,omitempty"`
	Output  json.RawMessage `json:"output,omitempty"`
	Signals int             `json:"signals,omitempty"` // received, and not awaited yet
	Steps   []StepInfo      `json:"steps"`             // in the order in which they have begun
}

// StepInfo describes a step of a run.
type StepInfo struct {
	Name           string          `json:"name"`
	Kind           Kind            `json:"kind"`
	IsCompensation bool            `json:"compensation,omitempty"`
	Status         Status          `json:"status"`
	Target         string          `json:"target,omitempty"` // TYPE/KEY of a Call or a Child, or the signal of an Await
	Started        time.Time       `json:"started,omitzero"`
	Ended          time.Time       `json:"ended,omitzero"`
	Attempts       int             `json:"attempts,omitempty"` // of a Step
	Result         json.RawMessage `json:"result,omitempty"`
	Error          string          `json:"error,omitempty"` // of the last attempt
}

func timeOf(nanoseconds int64) time.Time {
	if nanoseconds == 0 {
		return time.Time{}
	}
	return time.Unix(0, nanoseconds).UTC()
}

const maxWaitsFor = 5

// Summarize returns the Info of a run. The HTTP API recognizes workflows by this method.
func (s *state) Summarize(workflow, id string) Info {
	x := Info{Workflow: workflow, ID: id, Status: s.Run.Status, Version: s.Run.Version, Started: timeOf(s.Run.Started),
		Ended: timeOf(s.Run.Ended), Error: cmp.Or(s.Run.PauseReason, s.Result.Error)}
	if s.Run.OpenSteps == 0 {
		return x
	}
	for name, step := range s.Steps.All() {
		if step.isOpen() && len(x.WaitsFor) < maxWaitsFor {
			x.WaitsFor = append(x.WaitsFor, stepLabel(name)+" "+step.activity())
		}
	}
	return x
}

// activity describes what an unfinished step is doing or waiting for, as text for the summary of a
// run.
func (s *step) activity() string {
	due := timeOf(s.Due).Format(time.RFC3339)
	switch {
	case s.Status == Running:
		return fmt.Sprintf("is in attempt %d", s.Attempts)
	case s.Kind == KindSleep:
		return "sleeps until " + due
	case s.Kind == KindAwait && s.Due != 0:
		return fmt.Sprintf("waits for the signal %s until %s", s.Signal, due)
	case s.Kind == KindAwait:
		return "waits for the signal " + s.Signal
	case s.Kind == KindCall:
		return fmt.Sprintf("waits for %s of %s/%s", s.Method, s.Type, s.Key)
	case s.Kind == KindChild:
		return fmt.Sprintf("waits for the run %s/%s", s.Type, s.Key)
	case s.Due != 0:
		return fmt.Sprintf("is retried at %s, after: %s", due, s.Result.Error)
	case s.Type != "":
		return "waits for the limit " + s.Type
	}
	return "is about to be retried"
}

func (t *turn) history() History {
	h := History{Info: t.info(), Now: timeOf(t.now), Input: showValue(t.Input), Signals: t.Signals.Len(), Steps: []StepInfo{}}
	if t.Run.Status == Succeeded {
		h.Output = showValue(t.Result.Value)
	}
	numbers := map[string]uint64{}
	for name, s := range t.Steps.All() {
		x := StepInfo{Name: name, Kind: s.Kind, IsCompensation: s.IsCompensation, Status: s.Status, Target: s.Signal,
			Started: timeOf(s.Started), Ended: timeOf(s.Ended), Attempts: s.Attempts,
			Result: showValue(s.Result.Value), Error: s.Result.Error}
		if s.Method != "" {
			x.Target = s.Type + "/" + s.Key
		}
		h.Steps, numbers[name] = append(h.Steps, x), s.Number
	}
	slices.SortFunc(h.Steps, func(a, b StepInfo) int { return cmp.Compare(numbers[a.Name], numbers[b.Name]) })
	return h
}
