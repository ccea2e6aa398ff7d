package view

import (
	"slices"

	"chainmail/internal/binenc"
	"chainmail/ring"
)

// Stage is the stage of the active step.
type Stage uint8

const (
	// Stable means that no step is active. Base equals Next.
	Stable Stage = iota
	// Copy means that the receivers pull copies in bulk. Quorums still come from Base alone.
	Copy
	// Switch means that an operation needs a quorum in both Base and Next. The receivers pull
	// only what has changed since the bulk copy.
	Switch
)

var stageNames = binenc.Names{"stable", "copy", "switch"}

func (s Stage) String() string                { return stageNames.Name(uint8(s)) }
func (s Stage) MarshalText() ([]byte, error)  { return []byte(s.String()), nil }
func (s *Stage) UnmarshalText(b []byte) error { return stageNames.Parse(b, (*uint8)(s)) }

// What is the kind of progress that a member announces in a report, such as having filled its
// ranges.
type What uint8

const (
	// Copied reports that the member has finished the bulk copy of the ranges that it gains. A
	// small remainder may still be missing.
	Copied What = iota + 1
	// Filled reports that the member has filled every range whose replica set changes in the step
	// and includes the member afterwards. This includes ranges that it already held.
	Filled
	// Refilled reports that a refilling member holds all its ranges of Base again.
	Refilled
	// Single reports that a single-replica key is about to be used for the first time. The key
	// waits until the placement records that such keys exist.
	Single
)

var whatNames = binenc.Names{"nothing", "copied", "filled", "refilled", "single"}

func (w What) String() string                { return whatNames.Name(uint8(w)) }
func (w What) MarshalText() ([]byte, error)  { return []byte(w.String()), nil }
func (w *What) UnmarshalText(b []byte) error { return whatNames.Parse(b, (*uint8)(w)) }

// Kept records a member that was down when a step began. Its single-replica keys stay assigned to
// it, because no other member has them. They are unavailable until the member is back, or until an
// operator declares its copies lost. All other keys move without it.
type Kept struct {
	Member string        `json:"member"`
	Ring   []ring.Member `json:"ring"` // Base when the step began; selects the kept keys
}

// Equal reports whether k and o are the same.
func (k Kept) Equal(o Kept) bool { return k.Member == o.Member && slices.Equal(k.Ring, o.Ring) }
