package chainmail

import (
	"chainmail/coordinator"
	"chainmail/engine"
	"chainmail/internal/calls"
	"chainmail/internal/member"
)

// Errors returned by calls and by the methods of Node. errors.Is matches them even if the error
// occurred on another member.
var (
	// ErrUnavailable means that the message was not run. Either no quorum of the key's replicas
	// could be reached in time, or the key's range was not filled in time. Trying again later is
	// safe.
	ErrUnavailable = calls.ErrUnavailable
	// ErrUnknownOutcome means that the message may or may not have taken effect. The caller must
	// assume neither, and may retry only with the same idempotency key (see Once).
	ErrUnknownOutcome = calls.ErrUnknownOutcome
	// ErrOverloaded means that the message was not run, because too many messages are queued. Back
	// off before retrying.
	ErrOverloaded = calls.ErrOverloaded
	// ErrRejected means that the call itself is wrong. The caller must correct it.
	ErrRejected = calls.ErrRejected
	// ErrKeyReused means that the message was not run, because its idempotency key (see Once) was used
	// for another method or body. The error also matches ErrRejected.
	ErrKeyReused = calls.ErrKeyReused
	// ErrFailed means that the handler returned an error or panicked. Its changes to its own actor
	// were undone.
	ErrFailed = calls.ErrFailed
	// ErrClosed means that the node is closed.
	ErrClosed = calls.ErrClosed
	// ErrNotFound means that the key has no value.
	ErrNotFound = calls.ErrNotFound
	// ErrStampMismatch means that a compare-and-swap found a stamp other than the expected one.
	ErrStampMismatch = calls.ErrStampMismatch
	// ErrCompacted means that a watch cannot resume, because the changes after its resume token
	// are no longer retained. Watch again without a token; the first event then has the current
	// state.
	ErrCompacted = calls.ErrCompacted
	// ErrLastMember means that this is the last member of its cluster, which cannot leave.
	ErrLastMember = member.ErrLastMember
	// ErrNoCluster means that this member is not part of any cluster.
	ErrNoCluster = member.ErrNoCluster
	// ErrPinned means that this member holds pinned keys, which no other member has.
	ErrPinned = member.ErrPinned
	// ErrRemoved means that this member was removed from the cluster.
	ErrRemoved = member.ErrRemoved
	// ErrSuperseded means that the Raft log records a start of this member that its store has no
	// record of. Either another process is using the store or a copy of it, or the store was
	// restored from an older backup.
	ErrSuperseded = member.ErrSuperseded
	// ErrTypes means that an actor type's replica count in this member's binary differs from the
	// count recorded in the cluster.
	ErrTypes = member.ErrTypes
	// ErrClusterVersion means that this member's binary does not support the cluster version. The
	// error names a binary that does.
	ErrClusterVersion = coordinator.ErrClusterVersion
	// ErrMemory means that a page in this member's memory did not match its checksum.
	ErrMemory = engine.ErrMemory
)

// CallError is the error of a failed call. errors.Is matches both its class, such as
// ErrUnavailable, and its underlying cause. Only the class tells whether the message was run.
type CallError = calls.Error

// ErrorClass returns the error that an error code of the HTTP API stands for, such as ErrRejected
// for "rejected". For an unknown code it returns nil.
func ErrorClass(code string) error { return calls.ErrorClass(code) }
