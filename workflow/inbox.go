package workflow

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/codec"
	"chainmail/rpc"
)

// This file has the signals in a run's state, and the answers to its updates.

// storedSignal is a signal that the run has not taken yet.
type storedSignal struct {
	// ID is random, and is part of the receipt. So a receipt cannot be guessed, and matches no other
	// signal after a restore.
	ID    uint64 `json:"ID"`
	Value string `json:"Value"` // encoded
}

// answer records that the run has taken a signal. For an update, it also holds the answer.
type answer struct {
	ID       uint64 `json:"ID"`                 // of the signal
	Value    string `json:"Value,omitempty"`    // encoded
	Number   uint64 `json:"Number,omitempty"`   // see header.Sequence; 0 until the function has answered
	IsClosed bool   `json:"IsClosed,omitempty"` // the run has continued as new since
}

// ContinueAsNew keeps the newest answers within these limits, so that senders can still fetch them.
const (
	maxClosedAnswers = 1000
	maxClosedBytes   = 2 << 20
)

// receiptFormat has the ID and the number of a signal.
const receiptFormat = "%x.%d"

// signalKey returns the key in state.Signals. The keys of one name are sorted by arrival.
func signalKey(name string, number uint64) string { return fmt.Sprintf("%s/%016x", name, number) }

func splitSignalKey(key string) (name string, number uint64) {
	name, digits, _ := strings.Cut(key, "/")
	number, _ = strconv.ParseUint(digits, 16, 64)
	return name, number
}

func signalSize(name, value string) int { return entryOverhead + len(name) + len(value) }

// fitsSignal reports whether a signal may be stored under the given soft limit.
func (s *state) fitsSignal(name, value string, limit int) bool {
	size := signalSize(name, value)
	if stored, _ := s.oldestSignal(name); stored != "" {
		return size <= s.inboxCapacity(limit)
	}
	// The first signal of each name has no quota, because the run may need it before the others.
	leavesRoomForResult := size <= s.freeBytes()-maxValueBytes
	return leavesRoomForResult || size <= s.freeBytes() && slices.Contains(s.awaitedSignals(), name)
}

func (t *turn) addSignal(name, value string) (Receipt, error) {
	switch {
	case t.isEnding():
		return Receipt{}, fmt.Errorf("%w, or is about to; it is %s", ErrEnded, t.status())
	case t.Run.Status == "" && t.host.WasErased():
		return Receipt{}, errErased
	case !t.fitsSignal(name, value, t.host.StateLimit()):
		class := rpc.ErrOverloaded
		// A durable message would be retried, and the awaited signal may be queued behind it.
		if awaited := t.awaitedSignals(); t.host.Received() != nil && len(awaited) > 0 && !slices.Contains(awaited, name) {
			class = rpc.ErrRejected
		}
		return Receipt{}, fmt.Errorf("%w: the run has %d bytes of signals that it has not taken yet, and %d of history",
			class, t.Run.InboxBytes, t.usedBytes())
	case t.Run.Status == "":
		t.Run.Status = Pending
	}
	if t.Run.Status == Pending {
		t.host.ExpireAt(timeOf(t.now).Add(t.def.Retention))
	}
	number := t.nextNumber()
	signal := storedSignal{rand.Uint64(), value}
	t.Signals.Set(signalKey(name, number), signal)
	t.Run.InboxBytes += signalSize(name, value)
	t.wake()
	return Receipt{fmt.Sprintf(receiptFormat, signal.ID, number)}, nil
}

// awaitedSignals returns the names of the signals that open steps wait for.
func (s *state) awaitedSignals() (names []string) {
	for _, x := range s.openSteps {
		names = append(names, strings.FieldsFunc(x.Signals, func(r rune) bool { return r == ' ' })...)
	}
	return names
}

// oldestSignal returns the oldest stored signal with one of the names, which are separated by
// blanks. The name is "" if there is none.
func (s *state) oldestSignal(names string) (oldest string, number uint64) {
	for wanted := range strings.SplitSeq(names, " ") { // a name may contain the other spaces of Unicode
		for key := range s.Signals.From(signalKey(wanted, 0)) {
			if name, n := splitSignalKey(key); name == wanted && (oldest == "" || n < number) {
				oldest = name
				number = n
			}
			break
		}
	}
	return oldest, number
}

// takeSignal ends a step with the oldest signal that it waits for, which must exist.
func (t *turn) takeSignal(name string, s step) step {
	s.Case, s.SignalNumber = t.oldestSignal(s.Signals)
	key := signalKey(s.Case, s.SignalNumber)
	signal, _ := t.Signals.Get(key)
	t.Signals.Delete(key)
	t.Run.InboxBytes -= signalSize(s.Case, signal.Value)
	s.IsHidden = codec.HasHiddenFields(t.def.signals[s.Case].send.Message)
	t.Answers.Set(s.SignalNumber, answer{ID: signal.ID})
	t.Run.HistoryBytes += entryOverhead
	return t.endStep(name, s, result{Value: signal.Value})
}

// storeAnswers stores those of a replay's answers that no earlier replay has given.
func (s *state) storeAnswers(values map[uint64]string) *fault {
	for number, value := range values {
		switch a, exists := s.Answers.Get(number); {
		case !exists || a.Number != 0:
		case len(value) > s.freeBytes():
			return historyIsFull("an answer")
		default:
			s.Answers.Set(number, answer{ID: a.ID, Value: value, Number: s.nextNumber()})
			s.Run.HistoryBytes += len(value)
		}
	}
	return nil
}

// closeAnswers is called when the run continues as new. It drops the oldest answers.
func (s *state) closeAnswers() {
	s.Run.ClosedBytes = 0
	kept := 0
	for number, a := range s.Answers.Backward() {
		size := entryOverhead + len(a.Value)
		if a.IsClosed && kept >= maxClosedAnswers || s.Run.ClosedBytes+size > maxClosedBytes {
			s.Answers.Delete(number)
			continue
		}
		kept++
		s.Run.ClosedBytes += size
		if !a.IsClosed {
			a.IsClosed = true
			s.Answers.Set(number, a)
		}
	}
}

// findAnswer tells what has become of a signal. It is final once the run has taken a Signal, or has
// answered an Update with the encoded value.
func (s *state) findAnswer(m *signalMethods, r Receipt) (value string, isFinal bool, _ error) {
	var id, number uint64
	if _, err := fmt.Sscanf(r.ID, receiptFormat, &id, &number); err != nil {
		return "", false, protocol.Errorf(protocol.AppInvalid,
			"%.64q is not a receipt; send the value that the signal returned", r.ID)
	}
	if signal, isStored := s.Signals.Get(signalKey(m.signal.Name(), number)); isStored && signal.ID == id {
		if s.isEnding() {
			return "", false, fmt.Errorf("%w, or is about to, without taking the signal", ErrEnded)
		}
		return "", false, nil
	}
	switch a, exists := s.Answers.Get(number); {
	case !exists || a.ID != id:
		return "", false, protocol.Errorf(protocol.AppNotFound,
			"the run has no record of the signal %s; it has expired, was restored, or has taken many others since", r.ID)
	case !m.isUpdate:
		return "", true, nil
	case a.Number == 0 && (s.Run.HasOutcome || a.IsClosed):
		return "", false, ErrUnanswered
	default:
		return a.Value, a.Number != 0, nil
	}
}
