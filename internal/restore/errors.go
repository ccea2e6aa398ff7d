package restore

import (
	"errors"
	"fmt"
	"strings"

	"chainmail/internal/plural"
)

var (
	// ErrNotInSnapshot means that the snapshot lacks the selected type, key or prefix.
	ErrNotInSnapshot = errors.New("the snapshot does not contain the type or key")
	// ErrPauseEnded means that a restore has lost its pause, and may write no more.
	ErrPauseEnded = errors.New("an operator has resumed delivery, or another restore of the same keys has begun")
	// ErrLagging means that a member cannot tell whether a batch may be written. Another one may.
	ErrLagging = errors.New("cannot learn the current placement")
)

// ReadError means that a snapshot is damaged, or cannot be read. Nothing was restored.
type ReadError struct{ Err error }

func (e *ReadError) Error() string { return e.Err.Error() }
func (e *ReadError) Unwrap() error { return e.Err }

// VersionError means that an upgrade must be finalized first.
type VersionError struct {
	Want, Have int      // cluster versions
	Types      []string // the saved types that no member has, if they are the reason
}

func (e *VersionError) Error() string {
	what := "the snapshot"
	if len(e.Types) > 0 {
		what = fmt.Sprintf("no member has the types %s; to restore them", plural.List(e.Types, ", "))
	}
	return fmt.Sprintf("nothing was restored, because %s needs cluster version %d, and the cluster has version %d",
		what, e.Want, e.Have)
}

// RefusedError means that a restore would repeat work in the cluster as it is now.
type RefusedError struct{ Reason, Remedy string }

func (e *RefusedError) Error() string { return "nothing was restored, because " + e.Reason }

// InterruptedError means that a restore has ended early. Its pause stays until it is run again.
type InterruptedError struct {
	Written int // keys
	Err     error
}

func (e *InterruptedError) Error() string {
	return fmt.Sprintf("at least %s restored: %v", plural.Of(e.Written, "key was", "keys were"), e.Err)
}

func (e *InterruptedError) Unwrap() error { return e.Err }

// MissingMembersError means that all keys were restored, except for those that are pinned to these members.
type MissingMembersError struct{ Members []string }

func (e *MissingMembersError) Error() string {
	return fmt.Sprintf("keys that are pinned to %s were not restored, because the cluster does not have these members",
		strings.Join(e.Members, ", "))
}

// KeptError means that all keys were restored, except for those that have another state.
type KeptError struct{ Keys []string }

func (e *KeptError) Error() string {
	return fmt.Sprintf("%s not restored: %s",
		plural.Of(len(e.Keys), "key has another state and was", "keys have another state and were"), plural.List(e.Keys, ", "))
}

// FlawError means that a restore of a snapshot may break guarantees, although it writes all keys.
type FlawError struct {
	Flaw string // completes a sentence that begins with the name of the file
}

func (e *FlawError) Error() string { return "the snapshot " + e.Flaw }
