package chainmail

import (
	"errors"

	"chainmail/coordinator"
	"chainmail/engine"
	"chainmail/internal/member"
)

// Errors of the life cycle of a member and of membership changes. Test for them with errors.Is. The
// errors of calls are in package rpc.
var (
	// ErrRefused means that a change, or another request of an operator, is not possible in the present
	// state of the cluster. The error text has the reason.
	ErrRefused = coordinator.ErrRefused
	// ErrNoLeader means that the Raft log has no leader, so no change was submitted.
	ErrNoLeader = coordinator.ErrNoLeader
	// ErrAborted means that a change was aborted, or that a later request has undone it.
	ErrAborted = coordinator.ErrAborted
	// ErrLastMember means that this is the last member of its cluster, which cannot leave.
	ErrLastMember = member.ErrLastMember
	// ErrNoCluster means that this member is not part of any cluster.
	ErrNoCluster = member.ErrNoCluster
	// ErrRemoved means that this member was removed from the cluster.
	ErrRemoved = member.ErrRemoved
	// ErrSuperseded means that this member's ID belongs to another store. Either another process
	// runs as this member, or this store is a copy or an older state of the member's. The store is
	// never accepted again.
	ErrSuperseded = member.ErrSuperseded
	// ErrTypes means that an actor type in this member's binary does not fit the cluster's: in its
	// replica count, its schema version, its stored fields or its unique indexes. Or its Migrate fails
	// for many stored states. The text says what to do.
	ErrTypes = member.ErrTypes
	// ErrClusterVersion means that this member's binary does not support the cluster version. The
	// error names a binary that does.
	ErrClusterVersion = coordinator.ErrClusterVersion
	// ErrMemory means that a page in this member's memory did not match its checksum.
	ErrMemory = engine.ErrMemory
)

// Errors of Admin.Save, Restore and Import. Test for them with errors.Is.
var (
	// ErrBadInput means that a snapshot, the rows of an import or the options are wrong. Nothing was changed.
	ErrBadInput = errors.New("bad input")
	// ErrInterrupted means that a restore or an import has failed after it began to write. Call it again.
	ErrInterrupted = errors.New("interrupted")
	// ErrIncomplete means that a restore has left out keys, and has restored all others.
	ErrIncomplete = errors.New("some keys were not restored")
	// ErrFlawed means that a snapshot was saved or restored, but that its keys may not fit each other. For
	// example, it was saved without a leader, or during a restore.
	ErrFlawed = errors.New("the snapshot is flawed")
)
