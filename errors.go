package chainmail

import (
	"chainmail/coordinator"
	"chainmail/engine"
	"chainmail/internal/calls"
	"chainmail/internal/member"
)

// Errors of calls and of members. errors.Is works at whichever member the call was made.
var (
	// ErrUnavailable means that the message was not run. Either no quorum of the key's replicas
	// could be reached in time, or the key's range was not filled in time. Trying again later is
	// safe.
	ErrUnavailable = calls.ErrUnavailable
	// ErrUnknownOutcome means that the message may or may not have taken effect. The caller must
	// assume neither, and may send the message again only with the same request id (see Once).
	ErrUnknownOutcome = calls.ErrUnknownOutcome
	// ErrOverloaded means that the message was not run, because too many messages wait. Do not try
	// again immediately.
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
	// ErrCompacted means that a key no longer knows all of its changes after a token. Watch it without
	// a token: the first event then has the present state.
	ErrCompacted = calls.ErrCompacted
	// ErrLastMember means that this is the last member of its cluster, which cannot leave.
	ErrLastMember = member.ErrLastMember
	// ErrNoCluster means that this member is part of no cluster.
	ErrNoCluster = member.ErrNoCluster
	// ErrPinned means that this member holds pinned keys, which no other member has.
	ErrPinned = member.ErrPinned
	// ErrRemoved means that this member was removed from the cluster.
	ErrRemoved = member.ErrRemoved
	// ErrSuperseded means that the log lists a start of this member that its store does not know.
	// Another process then uses the store or a copy of it, or an older state of it was restored.
	ErrSuperseded = member.ErrSuperseded
	// ErrTypes means that an actor type has one replica count in this member's program and another
	// one in the cluster.
	ErrTypes = member.ErrTypes
	// ErrClusterVersion means that this member's program does not support the version of the cluster.
	// The error names a program that does.
	ErrClusterVersion = coordinator.ErrClusterVersion
	// ErrMemory means that a page in this member's memory did not match its checksum.
	ErrMemory = engine.ErrMemory
)

// CallError is the error of a failed call. errors.Is finds its class and its cause. Only the class
// tells whether the message was run.
type CallError = calls.Error

// ErrorClass returns the error that an error code of the HTTP API stands for, such as ErrRejected
// for "rejected". For an unknown code it returns nil.
func ErrorClass(code string) error { return calls.ErrorClass(code) }
