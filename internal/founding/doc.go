// Package founding fills the stores of a new cluster from a snapshot, before its first ring. membership.Founding
// has the steps, and [Run] takes them for one member.
//
// The result equals a cluster in which a whole restore has committed each key once on all its replicas. The keys
// are converted by the code of a restore, but go to the store as those of a handoff do.
//
// # Equal copies
//
// All copies have one stamp, and members compare only stamps. So nothing would repair two founders that convert
// a key differently. A conversion therefore depends only on the snapshot and the membership.FoundingPlan. It runs no
// code of the application, and reads no clock. Saved work cannot be held for an operator without such code, so
// a snapshot that needs this is refused.
//
// # Indexes
//
// A key keeps its saved entries if it was wholly in the indexes that the founders' programs have. Its claims on
// unique values are made from these entries. Each founder then tries its index functions on the keys before it
// serves, as after any start. Other keys are indexed again, as after a restore.
package founding
