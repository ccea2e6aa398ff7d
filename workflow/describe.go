package workflow

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strings"
	"time"

	"chainmail/actor"
)

// Info is the summary of a run.
type Info struct {
	Workflow string    `json:"workflow"`
	ID       string    `json:"id"`
	Status   Status    `json:"status"`
	Version  int       `json:"version,omitempty"`
	Started  time.Time `json:"started,omitzero"`  // or last continued as new
	Deadline time.Time `json:"deadline,omitzero"` // see Options.Timeout
	Ended    time.Time `json:"ended,omitzero"`
	Error    string    `json:"error,omitempty"`     // why the run is paused, is stopping, or has not succeeded
	WaitsFor []string  `json:"waits_for,omitempty"` // a sentence for each of up to 5 steps that have not ended
	Pivot    string    `json:"pivot,omitempty"`     // the name of the Pivot that has begun; the run cannot be canceled
	Skipped  int       `json:"skipped,omitempty"`   // the number of compensations that an operator has skipped
}

// History is a run with its steps. A value is nil if it has more than 4 KiB, or cannot be shown as
// JSON. Fields with the tag json:"-" are not shown, nor is the result of a step whose type has such a
// field or its own JSON encoding.
type History struct {
	Info
	Now    time.Time       `json:"now"` // the cluster time
	Input  json.RawMessage `json:"input,omitempty"`
	Output json.RawMessage `json:"output,omitempty"`
	// Signals are those that the run has stored and not taken. Once it has ended, it never will.
	Signals []SignalInfo `json:"signals,omitempty"`
	Steps   []StepInfo   `json:"steps"` // in the order in which they begin, so compensations are last
}

// SignalInfo describes a stored signal.
type SignalInfo struct {
	Name  string          `json:"name"`
	Value json.RawMessage `json:"value,omitempty"`
}

// StepInfo describes a step of a run.
type StepInfo struct {
	Name           string `json:"name"` // of a compensation: "undo:" and the name of its step
	Kind           Kind   `json:"kind"`
	IsCompensation bool   `json:"compensation,omitempty"`
	Status         Status `json:"status"`
	// Target is TYPE/KEY of a Call or a Child, the name of an UndoFunc, the signals that a step waits
	// for, or the case that has ended a First.
	Target   string          `json:"target,omitempty"`
	Started  time.Time       `json:"started,omitzero"`
	Ended    time.Time       `json:"ended,omitzero"`
	Attempts int             `json:"attempts,omitempty"` // of a Step
	Result   json.RawMessage `json:"result,omitempty"`
	Error    string          `json:"error,omitempty"` // of the last attempt
}

// status returns the status of the run as users see it.
func (s *state) status() Status {
	if s.Run.HasOutcome && s.Result.Code != 0 && (s.Run.Status == Running || s.Run.Status == Waiting) {
		return Compensating
	}
	return s.Run.Status
}

const maxWaitsFor = 5

// Summarize returns the Info of a run.
func (s *state) Summarize(workflow, id string) Info {
	x := Info{Workflow: workflow, ID: id, Status: s.status(), Version: s.Run.Version, Skipped: s.Run.SkippedSteps,
		Started: timeOf(s.Run.Started), Deadline: timeOf(s.Origin.Deadline), Ended: timeOf(s.Run.Ended),
		Error: cmp.Or(s.Run.PauseReason, s.Result.Error)}
	if s.isCanceled() && !s.Run.HasOutcome {
		x.Error = ownFailure(s.Run.CancelCode).Error
	}
	x.Pivot = s.Run.Pivot
	if s.Run.LateCancelCode != 0 && !s.Run.HasOutcome {
		x.WaitsFor = append(x.WaitsFor, "the run cannot be canceled, because "+stepLabel(s.Run.Pivot)+" has begun")
	}
	if s.Run.IsFull && !s.isEnding() {
		x.WaitsFor = append(x.WaitsFor, "other steps wait for room in the history")
	}
	for name, step := range s.openSteps {
		if len(x.WaitsFor) == maxWaitsFor {
			break
		}
		x.WaitsFor = append(x.WaitsFor, stepLabel(name)+" "+step.activity())
	}
	if s.awaitsAbandoned() {
		for member, name := range s.Abandoned.All() {
			x.WaitsFor = append(x.WaitsFor, stepLabel(name)+" "+abandonedActivity(member))
		}
		x.WaitsFor = x.WaitsFor[:min(len(x.WaitsFor), maxWaitsFor)]
	}
	return x
}

// activity describes what an open step is doing or waiting for.
func (s *step) activity() string {
	due := timeOf(s.Due).Format(time.RFC3339)
	awaited := "its first case"
	if s.Signals != "" {
		awaited = "the signal " + strings.ReplaceAll(s.Signals, " ", " or ")
	}
	switch {
	case s.Status == Running && s.IsCanceled && s.Due == 0:
		return fmt.Sprintf("is canceled, and compensations wait until attempt %d has returned", s.Attempts)
	case s.Status == Running && s.IsCanceled:
		return fmt.Sprintf("is canceled, and attempt %d has until %s to return", s.Attempts, due)
	case s.Status == Running:
		return fmt.Sprintf("is in attempt %d", s.Attempts)
	case s.Kind == KindSleep:
		return "sleeps until " + due
	case s.isWait() && s.Due != 0:
		return fmt.Sprintf("waits for %s until %s", awaited, due)
	case s.isWait():
		return "waits for " + awaited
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

// maxShownBytes limits each value in a History, and maxShownTotalBytes all of them. As JSON, the
// values of a full history would not fit into an answer.
const (
	maxShownBytes      = 4 << 10
	maxShownTotalBytes = 1 << 20
)

func (d *definition) describe(s *state, id string, now time.Time) History {
	budget := maxShownTotalBytes
	show := func(t reflect.Type, encoded string) json.RawMessage {
		if budget <= 0 {
			return nil
		}
		text := showValue(t, encoded)
		budget -= len(text)
		return text
	}
	h := History{Info: s.Summarize(d.typ.Name, id), Now: now.UTC(), Input: show(d.start.Message, s.Input), Steps: []StepInfo{}}
	if s.Run.Status == Succeeded {
		h.Output = show(d.output, s.Result.Value)
	}
	order := map[string]uint64{}
	for name, x := range s.Steps.All() {
		info := StepInfo{Name: name, Kind: x.Kind, IsCompensation: isCompensation(name), Status: x.Status,
			Target: x.shownTarget(), Started: timeOf(x.Started), Ended: timeOf(x.Ended), Attempts: x.Attempts,
			Error: x.Result.Error}
		order[name] = x.Number
		if info.IsCompensation {
			// Compensations run after all steps, and in reverse order.
			order[name] = math.MaxUint64 - x.Number
		} else if !x.IsHidden { // only a replay would know the type of the result
			info.Result = show(reflect.TypeFor[any](), x.Result.Value)
		}
		h.Steps = append(h.Steps, info)
	}
	slices.SortFunc(h.Steps, func(a, b StepInfo) int { return cmp.Compare(order[a.Name], order[b.Name]) })
	for key, signal := range s.Signals.All() {
		name, _ := splitSignalKey(key)
		info := SignalInfo{Name: name}
		// This program may no longer have the signal, and then does not know its type.
		if m := d.signals[name]; m != nil {
			info.Value = show(m.send.Message, signal.Value)
		}
		h.Signals = append(h.Signals, info)
	}
	return h
}

func (s *step) shownTarget() string {
	switch {
	case s.isMessage():
		return s.Type + "/" + s.Key
	case s.Kind == KindFirst && s.Case != "":
		return s.Case
	}
	return cmp.Or(s.Signals, s.Method)
}

// showValue converts an encoded value of type t to JSON. It returns nil if the value is large, or if
// that fails.
func showValue(t reflect.Type, encoded string) json.RawMessage {
	v := reflect.New(t).Interface()
	if len(encoded) > maxShownBytes || actor.CBOR.Unmarshal([]byte(encoded), v) != nil {
		return nil
	}
	text, _ := json.Marshal(v)
	return text
}
