// Package membership is the state machine that Raft replicates: the Placement, the commands, and
// Apply, which applies a command to a Placement. It is pure. It depends on no clock, randomness or
// map order, so every member derives the same Placement from the same entries.
//
// An operator changes the member set with one command. Package ring computes the chain of rings
// from Previous to Target, adding or removing one member per step; only members that are down may
// leave together, and an heir swaps with its leaver (see inherit.go). Each step goes through the
// stages copy and switch. An Advance command ends a stage. It names the version and the stage that
// it was proposed for, and is rejected if they have changed. Apply itself checks that all required
// reports have arrived, so a premature Advance is harmless.
//
// Each member has a state, and a cause if it leaves. Both change only by the table in lifecycle.go.
// register.go decides which process and store may have a member's ID, checks.go which changes may
// begin, goal.go when a request is fulfilled, and heal.go what the leader changes by itself.
// weights.go changes a weight in place, and steering.go the owners of keys, without moving a copy.
// balance.go applies the moves of hot keys that the leader has planned.
//
// Members may run different versions of the binary. The cluster version decides which commands and
// fields may appear in the Raft log; see package upgrade.
//
// The Go names in this package may change with every version.
package membership
