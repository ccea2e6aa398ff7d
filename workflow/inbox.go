package workflow

import (
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"chainmail/engine/core"
	"chainmail/rpc"
)

// This file has the signals in a run's state, and the answers to its updates.

// answer is the stored answer to an update that the run has taken.
type answer struct {
	Value   string `json:",omitempty"` // encoded
	Number  uint64 `json:",omitempty"` // see header.Sequence; 0 until the function has answered
	Expires int64  `json:",omitempty"` // set by ContinueAsNew
}

// answerRetention is how long a sender has to fetch its answer after ContinueAsNew.
const answerRetention = 10 * time.Minute

// signalKey returns the key in state.Signals. The keys of one name are sorted by arrival.
func signalKey(name string, number uint64) string { return fmt.Sprintf("%s/%016x", name, number) }

func splitSignalKey(key string) (name string, number uint64) {
	name, digits, _ := strings.Cut(key, "/")
	number, _ = strconv.ParseUint(digits, 16, 64)
	return name, number
}

func signalSize(name, value string) int { return entryOverhead + len(name) + len(value) }

// receipt returns the receipt for a signal. It cannot be guessed, so a sender can read only the
// answers to its own updates.
func (s *state) receipt(name string, number uint64) Receipt {
	mac := sha256.Sum256(fmt.Appendf(nil, "%d %q %d", s.Origin.Secret, name, number))
	return Receipt{fmt.Sprintf("%.8x.%d", mac, number)}
}

// fitsSignal reports whether a signal may be stored under the given soft limit.
func (s *state) fitsSignal(name, value string, limit int) bool {
	size := signalSize(name, value)
	if stored, _ := s.oldestSignal(name); stored != "" {
		return size <= s.inboxCapacity(limit)
	}
	// The run may need this signal before it takes the others, so they must not keep it out. If
	// it is awaited, it may even use the room that is kept for the result of a step.
	return size <= s.freeBytes()-maxValueBytes || size <= s.freeBytes() && s.awaits(name)
}

func (t *turn) addSignal(name, value string) (Receipt, error) {
	switch {
	case t.isEnding():
		return Receipt{}, fmt.Errorf("%w, or is about to; it is %s", ErrEnded, t.status())
	case !t.fitsSignal(name, value, t.host.StateLimit()):
		return Receipt{}, fmt.Errorf("%w: the run has %d bytes of signals that it has not taken yet",
			rpc.ErrOverloaded, t.Run.InboxBytes)
	case t.Run.Status == "":
		t.Run.Status = Pending
		t.Origin.Secret = rand.Uint64()
	}
	if t.Run.Status == Pending {
		t.host.ExpireAt(timeOf(t.now).Add(t.def.Retention))
	}
	number := t.nextNumber()
	t.Signals.Set(signalKey(name, number), value)
	t.Run.InboxBytes += signalSize(name, value)
	t.wake()
	return t.receipt(name, number), nil
}

// awaits reports whether an open step waits for the named signal.
func (s *state) awaits(signal string) bool {
	for _, x := range s.openSteps {
		if slices.Contains(strings.Fields(x.Signals), signal) {
			return true
		}
	}
	return false
}

// oldestSignal returns the oldest stored signal with one of the names, which are separated by
// blanks. The name is "" if there is none.
func (s *state) oldestSignal(names string) (oldest string, number uint64) {
	for wanted := range strings.FieldsSeq(names) {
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
	value, _ := t.Signals.Get(key)
	t.Signals.Delete(key)
	t.Run.InboxBytes -= signalSize(s.Case, value)
	m := t.def.signals[s.Case]
	s.IsHidden = hasHiddenFields(m.send.Message)
	if m.isUpdate {
		t.Answers.Set(s.SignalNumber, answer{})
		t.Run.HistoryBytes += entryOverhead
	}
	return t.endStep(name, s, result{Value: value})
}

// storeAnswers stores those of a replay's answers that no earlier replay has given.
func (s *state) storeAnswers(values map[uint64]string) *fault {
	for number, value := range values {
		switch a, exists := s.Answers.Get(number); {
		case !exists || a.Number != 0:
		case len(value) > s.freeBytes():
			return historyIsFull("an answer")
		default:
			s.Answers.Set(number, answer{Value: value, Number: s.nextNumber()})
			s.Run.HistoryBytes += len(value)
		}
	}
	return nil
}

// closeAnswers starts the retention of the answers, because the run continues as new.
func (s *state) closeAnswers(now int64) {
	for number, a := range s.Answers.All() {
		if a.Expires == 0 {
			a.Expires = now + int64(answerRetention)
			s.Answers.Set(number, a)
		}
	}
}

func (s *state) dropExpiredAnswers(now int64) {
	for number, a := range s.Answers.All() {
		if a.Expires != 0 && a.Expires <= now {
			s.Answers.Delete(number)
			s.Run.HistoryBytes -= entryOverhead + len(a.Value)
		}
	}
}

// findAnswer tells what has become of a signal. It is final once the run has taken a Signal, or has
// answered an Update with the encoded value.
func (s *state) findAnswer(m *signalMethods, r Receipt) (value string, isFinal bool, _ error) {
	name := m.signal.Name()
	number, _ := strconv.ParseUint(r.ID[strings.LastIndexByte(r.ID, '.')+1:], 10, 64)
	isStored := s.Signals.Has(signalKey(name, number))
	switch a, exists := s.Answers.Get(number); {
	case r != s.receipt(name, number) || number > s.Run.Sequence || s.Run.Status == "":
		return "", false, core.Errorf(core.AppNotFound,
			"the run has no signal %s with the receipt %.64q; its retention may have ended", name, r.ID)
	case isStored && s.isEnding():
		return "", false, fmt.Errorf("%w, or is about to, without taking the signal", ErrEnded)
	case isStored || !m.isUpdate:
		return "", !isStored, nil
	case !exists:
		return "", false, core.Errorf(core.AppNotFound, "the run has taken the update, and no longer has its answer")
	case a.Number == 0 && (s.Run.HasOutcome || a.Expires != 0):
		return "", false, ErrUnanswered
	default:
		return a.Value, a.Number != 0, nil
	}
}
