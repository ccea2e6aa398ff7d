// Package coordinator manages cluster membership. It replicates the placement of package
// membership with Raft (hashicorp/raft). Every member follows the Raft log, as a voter or as a
// non-voter.
//
// Any member accepts commands and forwards them to the leader. Each command is idempotent or names
// the version that it was proposed for, so a command whose outcome is unknown is simply retried.
//
// The leader also drives changes forward. It advances steps that are ready, marks members down,
// removes dead members, and reconciles Raft's configuration with the placement, one server at a
// time. This needs no durable state besides the placement, so the next leader continues where the
// last one stopped.
//
// Reads and writes of actors never pass through this package.
//
// Applications submit changes through chainmail.Coordinator, which is the stable part of this API.
//
// This package may change with every version.
package coordinator
