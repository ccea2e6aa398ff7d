package workflow

import (
	"fmt"
	"time"

	"chainmail/actor"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/messages"
)

// Status is the status of a run or of a step.
type Status string

// The values of Status. A step is never Compensating, Paused or Terminated.
const (
	Pending      Status = "pending" // a run that has a signal but no start, or a compensation that has not begun
	Running      Status = "running"
	Waiting      Status = "waiting" // for a time, a signal, an answer or a Limit
	Compensating Status = "compensating"
	Paused       Status = "paused"
	Succeeded    Status = "succeeded"
	Failed       Status = "failed"
	Canceled     Status = "canceled"
	Terminated   Status = "terminated"
	Skipped      Status = "skipped" // only a compensation; see Workflow.Skip
)

// HasEnded reports whether s is Succeeded, Failed, Canceled, Terminated or Skipped.
func (s Status) HasEnded() bool {
	return s == Succeeded || s == Failed || s == Canceled || s == Terminated || s == Skipped
}

// Kind is the kind of a step in a run's history.
type Kind string

// The kinds of steps, named after the functions of this package that take them.
const (
	KindStep  Kind = "step"
	KindSleep Kind = "sleep"
	KindAwait Kind = "await"
	KindFirst Kind = "first"
	KindCall  Kind = "call"
	KindChild Kind = "child"
)

// state is the state of a run. Times are Unix times in nanoseconds, in cluster time.
// Encoded values may have fields that readers must not see, so watches and listings omit them.
type state struct {
	Run    header `page:"Run"`
	Origin origin `json:"-" page:"Origin"`
	Input  string `json:"-" page:"@hidden:input"`  // encoded
	Result result `json:"-" page:"@hidden:result"` // valid if Run.HasOutcome

	FirstInput string `json:"-" page:"@hidden:first-input"` // set when Input is replaced
	Metadata   string `json:"-" page:"@hidden:metadata"`    // of the call that has started the run

	// By name; only putStep and deleteStep change it.
	Steps   actor.Map[string, step]         `json:"-" page:"@hidden:steps"`
	Signals actor.Map[string, storedSignal] `json:"-" page:"@hidden:signals"` // not taken yet; see signalKey
	// For the signals that were taken, by their numbers.
	Answers actor.Map[uint64, answer] `json:"-" page:"@hidden:answers"`

	Compensations actor.Map[uint64, string] `page:"Compensations"` // the names of those that are left, by step.Number
	// The runs that wait for this one, by the ID in their tags.
	Parents actor.Map[string, sender] `page:"Parents"`
	// The members on which an abandoned attempt may still run, each with the name of one such step.
	Abandoned actor.Map[string, string] `json:"-" page:"Abandoned"`

	// isWoken is set when a turn makes the run Running. An execution that finds the run Running
	// without it follows a crash or a move.
	isWoken bool `page:"-"`
}

// header holds a run's status, counters and flags. They share one page, because they change often.
type header struct {
	// Status is "" if the key does not exist. It is never Compensating: such a run is Running or
	// Waiting, with an error as its outcome.
	Status  Status `json:"Status"`
	Nonce   uint64 `json:"Nonce"` // random; it changes with ContinueAsNew
	Version int    `json:"Version,omitempty"`
	Started int64  `json:"Started,omitempty"`
	Ended   int64  `json:"Ended,omitempty"`
	IDsOf   string `json:"IDsOf,omitempty"` // the version of Go that the StepIDs follow, or "" if it is not known

	// Sequence is the last number that was given to a signal, a tag, or the beginning or end of a
	// step. Unlike times, these numbers order all events of the run.
	Sequence     uint64 `json:"Sequence,omitempty"`
	OpenSteps    int    `json:"OpenSteps,omitempty"` // those that are Running or Waiting
	RunningSteps int    `json:"RunningSteps,omitempty"`
	SkippedSteps int    `json:"SkippedSteps,omitempty"`

	// Member has begun the last attempt. The steps that are Running belong to it.
	Member string `json:"Member,omitempty"`

	// See capacity.go.
	HistoryBytes  int  `json:"HistoryBytes,omitempty"`  // of Steps, Compensations and Answers
	ClosedBytes   int  `json:"ClosedBytes,omitempty"`   // of the Answers from before ContinueAsNew
	InboxBytes    int  `json:"InboxBytes,omitempty"`    // of Signals and Parents
	ReservedBytes int  `json:"ReservedBytes,omitempty"` // for the results that compensations need
	IsFull        bool `json:"IsFull,omitempty"`        // a step waits for room

	// CodeCanceled or codeDeadline; 0 unless the run is canceled.
	CancelCode     uint16 `json:"CancelCode,omitempty"`
	HasOutcome     bool   `json:"HasOutcome,omitempty"`     // the function is not called again, but steps may be open
	ContinuesAsNew bool   `json:"ContinuesAsNew,omitempty"` // state.Result is the next input
	// The parent that has canceled the run waits for its end to run compensations.
	ParentCompensates bool `json:"ParentCompensates,omitempty"`

	// Passed is above the EndNumber of each step after which the function has begun all steps that it
	// asked for. A step that a replay meets there and that is not in the history comes from a new program.
	// It may be too low; see replay.displacedStep.
	Passed uint64 `json:"Passed,omitempty"`

	// Once Pivot is set, a cancellation sets LateCancelCode in place of CancelCode.
	// The name of the first step with that option that has begun.
	Pivot          string `json:"Pivot,omitempty"`
	LateCancelCode uint16 `json:"LateCancelCode,omitempty"` // it only keeps the run from continuing as new

	PauseReason string `json:"PauseReason,omitempty"`
	Pauses      int    `json:"Pauses,omitempty"` // since a step has last succeeded
	// Restarts lists the processes that have restarted the run since an attempt or a step has last
	// ended, each followed by a blank.
	Restarts    string `json:"Restarts,omitempty"`
	LastRestart int64  `json:"LastRestart,omitempty"`
}

// origin records how a run was started. ContinueAsNew keeps it.
type origin struct {
	Deadline int64 `json:"Deadline,omitempty"`

	InputDigests string `json:"InputDigests,omitempty"` // of each encoding of the input that a parent has sent
	IsChild      bool   `json:"IsChild,omitempty"`      // only parents have started it
	Starter      string `json:"Starter,omitempty"`      // the tag of the parent's step that has started it
}

// hasWork reports whether the run needs an execution.
func (s *state) hasWork() bool {
	return s.Run.Status == Running || s.Run.RunningSteps > 0 || s.awaitsAbandoned()
}

func (s *state) isCanceled() bool { return s.Run.CancelCode != 0 }

// isEnding reports whether the function will begin no more steps, so that it takes no more signals.
func (s *state) isEnding() bool { return s.isCanceled() || s.Run.HasOutcome && !s.Run.ContinuesAsNew }

func (s *state) checkExists() error {
	if s.Run.Status == "" {
		return protocol.Errorf(protocol.AppNotFound,
			"there is no run with this ID; it was never started, or its retention has ended")
	}
	return nil
}

// checkDelete keeps an operator from deleting a run for which parents or a Limit would wait for ever.
func (s *state) checkDelete() error {
	switch {
	case !s.Run.Status.HasEnded():
		return fmt.Errorf("the run is %s; cancel or terminate it first", s.status())
	case s.Parents.Len() > 0:
		return fmt.Errorf("the run has not answered %d of its parents yet; try again later", s.Parents.Len())
	}
	return nil
}

func (s *state) nextNumber() uint64 {
	s.Run.Sequence++
	return s.Run.Sequence
}

// wake makes a waiting run replay its function.
func (s *state) wake() {
	if s.Run.Status == Waiting {
		s.Run.Status = Running
		s.isWoken = true
	}
}

// putStep stores a step, and keeps the counters in the header up to date.
func (s *state) putStep(name string, x step) {
	if old, exists := s.Steps.Get(name); exists {
		s.Run.count(name, &old, -1)
	}
	s.Run.count(name, &x, +1)
	s.Steps.Set(name, x)
}

func (s *state) deleteStep(name string) {
	s.Run.Passed = 0 // the function will ask for the step again
	if old, exists := s.Steps.Get(name); exists {
		s.Run.count(name, &old, -1)
		s.Steps.Delete(name)
		s.Compensations.Delete(old.Number)
	}
}

// count adds a step to the counters if sign is +1, and subtracts it if sign is -1.
func (h *header) count(name string, s *step, sign int) {
	h.HistoryBytes += sign * s.size(name)
	h.ReservedBytes += sign * s.reservedBytes()
	switch s.Status {
	case Running:
		h.RunningSteps += sign
		h.OpenSteps += sign
	case Waiting:
		h.OpenSteps += sign
	case Skipped:
		h.SkippedSteps += sign
	}
}

// openSteps yields the steps that are Running or Waiting.
func (s *state) openSteps(yield func(name string, x step) bool) {
	if s.Run.OpenSteps == 0 {
		return
	}
	for name, x := range s.Steps.All() {
		if x.isOpen() && !yield(name, x) {
			return
		}
	}
}

// sender is the return address of a step in another run that waits for an answer: the outcome of a
// child run, or a slot of a Limit.
type sender struct {
	Type string `json:"Type"`
	Key  string `json:"Key"`
	Tag  string `json:"Tag"`
}

func senderOf(m *messages.Message) sender { return sender{m.Origin.Type, m.Origin.Name, m.Tag} }

func (s sender) size() int { return entryOverhead + len(s.Type) + len(s.Key) + len(s.Tag) }

func (s sender) key() protocol.Key { return protocol.Key{Type: s.Type, Name: s.Key} }

// step is the stored record of one step in a run's history: its kind, its progress and its result.
type step struct {
	Kind      Kind   `json:"Kind"`
	Status    Status `json:"Status"`
	Number    uint64 `json:"Number"`              // of its beginning; see header.Sequence
	EndNumber uint64 `json:"EndNumber,omitempty"` // of its end
	Started   int64  `json:"Started,omitempty"`
	Ended     int64  `json:"Ended,omitempty"`
	Due       int64  `json:"Due,omitempty"` // when its reminder fires, or 0
	Result    result `json:"Result"`        // while a Step waits for a retry, it has the last error

	Attempts int `json:"Attempts,omitempty"` // of a Step: those begun, and those that have failed
	Failures int `json:"Failures,omitempty"`

	// These belong to an Await or a First.
	Signals      string `json:"Signals,omitempty"`   // the names that it waits for, separated by blanks
	Case         string `json:"Case,omitempty"`      // what has ended it: a signal's name, timerCase or a futureCase
	DueNumber    uint64 `json:"DueNumber,omitempty"` // of its timeout, until a replay has compared the cases
	SignalNumber uint64 `json:"SignalNumber,omitempty"`

	// Type, Key and Method are the receiver of a Call or a Child. In a Step, Type is its Limit, and
	// Method is its UndoFunc if it is a compensation.
	Type        string `json:"Type,omitempty"`
	Key         string `json:"Key,omitempty"`
	Method      string `json:"Method,omitempty"`
	Body        string `json:"Body,omitempty"`        // stored only for a compensation
	InputDigest string `json:"InputDigest,omitempty"` // of a Child that is open
	Checksums   string `json:"Checksums,omitempty"`   // of the message, except in a compensation
	// Tag identifies the request whose answer the step waits for, or the slot of a Limit that it holds.
	Tag string `json:"Tag,omitempty"`

	HasSlot     bool `json:"HasSlot,omitempty"`
	IsCanceled  bool `json:"IsCanceled,omitempty"` // it was told to stop, and its outcome is not known yet
	IsHidden    bool `json:"IsHidden,omitempty"`   // Describe must not show its result
	HasUndo     bool `json:"HasUndo,omitempty"`
	SendsResult bool `json:"SendsResult,omitempty"` // its result is the message of its compensation
}

func (s *step) isOpen() bool { return s.Status == Running || s.Status == Waiting }

// isRepeatable reports whether Resume takes the step again, because its result is lost. A Call or a
// Child is never repeated, because it takes effect exactly once.
func (s *step) isRepeatable() bool {
	return s.Kind == KindStep && s.Status == Succeeded && s.Result.isLost()
}

// isMessage reports whether the step sends a durable message, and ends with the reply.
func (s *step) isMessage() bool { return s.Kind == KindCall || s.Kind == KindChild }

// isWait reports whether the step has no effect outside its run.
func (s *step) isWait() bool { return s.Kind != KindStep && !s.isMessage() }

func (s *step) target() protocol.Key { return protocol.Key{Type: s.Type, Name: s.Key} }

// call returns the message with which the step calls an actor or starts a child run.
func (s *step) call(body string) calls.Call {
	return calls.Call{Request: protocol.Request{Key: s.target(), Method: s.Method, Body: []byte(body)}}
}

func stepLabel(name string) string { return fmt.Sprintf("step %q", name) }

func timeOf(nanoseconds int64) time.Time {
	if nanoseconds == 0 {
		return time.Time{}
	}
	return time.Unix(0, nanoseconds).UTC()
}
