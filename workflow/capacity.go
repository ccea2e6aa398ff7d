package workflow

import (
	"fmt"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/messages"
)

// A run has two size limits. The soft one is the member's limit for a state, and decides only
// whether a step may begin. Whatever has begun may grow up to the hard one, which no setting changes.
// The size of an open step includes all that its end needs, except for a large result. So a step can
// always be recorded as ended, and a run can always be paused, canceled and compensated.
const (
	// maxRunBytes is the hard limit. The rest of a state is for what is not counted: the header, the
	// error and the reminders of the run, the compensation that is open, and state.Abandoned.
	maxRunBytes = protocol.MaxStateBytes - 32<<10
	// maxValueBytes is the maximum size of an encoded input, output, signal or result. Each must fit
	// into a durable message.
	maxValueBytes = messages.MaxBodyBytes
	// maxReservedBytes keeps the steps with UndoWithResult from taking the room of other results.
	maxReservedBytes = 2 * maxValueBytes

	// Upper bounds for what is stored apart from names and values; see TestSizesAreUpperBounds.
	stepOverhead  = 288
	openOverhead  = 256 // in addition: a tag and a reminder
	entryOverhead = 128 // of a signal, an answer or a parent
	// minResultBytes are reserved for the result or the error of each step.
	minResultBytes = 192
)

// size returns how many bytes the step takes or has reserved.
func (s *step) size(name string) int {
	n := stepOverhead + len(name) + len(s.Signals) + len(s.Case) + len(s.Type) + len(s.Key) + len(s.Method)
	n += len(s.Body) + len(s.Checksums)
	if isCompensation(name) {
		n += entryOverhead + len(name) // in state.Compensations
	}
	if s.Status.HasEnded() && !s.isRepeatable() {
		return n + s.Result.size()
	}
	if s.isOpen() || s.isRepeatable() {
		n += openOverhead + 3*len(name)
	}
	return n + max(s.Result.size(), minResultBytes)
}

// reservedBytes returns the room that an open step keeps for its result, if its compensation needs that.
func (s *step) reservedBytes() int {
	if s.SendsResult && s.isOpen() {
		return maxValueBytes
	}
	return 0
}

// usedBytes returns the size that counts for the soft limit.
func (s *state) usedBytes() int {
	return s.Run.HistoryBytes + len(s.Input) + len(s.FirstInput) + len(s.Metadata) + len(s.Result.Value)
}

// freeBytes returns what is left of the hard limit.
func (s *state) freeBytes() int {
	return maxRunBytes - s.usedBytes() - s.Run.InboxBytes - s.Run.ClosedBytes - s.Run.ReservedBytes
}

// mayBegin reports whether the step that r asks for may begin under the given soft limit.
func (s *state) mayBegin(r *request, limit int) bool {
	x := r.step
	x.Status = Waiting
	n := x.size(r.name)
	if r.undo != nil {
		n += r.undo.step.size(undoPrefix + r.name)
	}
	free := s.freeBytes() - x.reservedBytes()
	if x.isWait() {
		limit += limit / 4 // a fan-out that fills the history must not delay a timeout
	} else {
		free -= maxValueBytes // so steps that run one at a time never lose a result
	}
	return n <= min(limit-s.usedBytes(), free) && s.Run.ReservedBytes+x.reservedBytes() <= maxReservedBytes
}

// inboxCapacity returns how many more bytes of signals and parents may queue under the given soft
// limit. It leaves room for the largest result, and for the largest signal with another name.
func (s *state) inboxCapacity(limit int) int {
	return min(limit/2-s.Run.InboxBytes, s.freeBytes()-2*maxValueBytes)
}

// fit returns as much of the result of a step as the run can store.
func (t *turn) fit(s *step, r result) result {
	// Queued replies count for the size of the key too. If they made this commit fail, they could
	// never be handled.
	excessReplies := max(t.host.BytesBesideState()-(protocol.MaxKeyBytes-protocol.MaxStateBytes), 0)
	isMostlyEmpty := r.size() < min(t.host.StateLimit()/4-t.usedBytes(), t.freeBytes()-excessReplies)
	switch {
	case r.size() <= minResultBytes:
	case s.isWait(): // its signal was stored already
	case r.Error != "" && !isMostlyEmpty: // the errors of an outage must not keep later steps from beginning
		r.Error = truncate(r.Error, minResultBytes)
	case r.size() > t.freeBytes()-excessReplies && !s.SendsResult:
		return lostResult(fmt.Errorf("it has %d bytes, and parallel steps have filled the history", r.size()))
	}
	return r
}

func checkSize(value []byte) error {
	if len(value) > maxValueBytes {
		return fmt.Errorf("it has %d bytes, and at most %d are allowed; store it in a key, and pass its name",
			len(value), maxValueBytes)
	}
	return nil
}

func historyIsFull(what string) *fault {
	return faultf("the history has no room for %s; raise limits.max_message or cancel the run, and use ContinueAsNew", what)
}
