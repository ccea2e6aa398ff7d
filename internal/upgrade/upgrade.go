// Package upgrade defines the cluster versions. They let members with different binaries work
// together during a rolling upgrade.
//
// The cluster version is stored in the Raft log. It increases only when an operator requests it
// and every listed member supports the next version. Until then, no member sends or stores
// anything that an older binary cannot read, so a rollback is possible.
package upgrade

import "chainmail/admin"

// Features describes the features that each cluster version enables. The index is the version.
//
// Each change of what members store or send needs a version here. docs/internals/formats.md has the steps.
var Features = []string{
	1: "the features of the first release",
	2: "rebuilds of changed indexes, states that keep zones and types, outcomes that stay with their effects, " +
		"compensations that wait for all attempts, and restores from store format 7",
	3: "logs in the states of actors, and watches that get only the pages that have changed",
	4: "restores that pause only their types, imports of any type, erasure, and smaller incremental snapshots",
	5: "replacements that inherit tokens, cheaper moves and backups of busy keys, marks of erasures, " +
		"messages that keep zones and types, cordons, new weights, moves of hot keys, " +
		"offsets that are never issued twice, restores of removed types or a prefix, and a record that backups are scheduled",
}

// oldest is the lowest cluster version that this binary supports. It never rises, because what a
// release has stored must open in every later version.
const oldest = 1

// Supported returns the range of cluster versions that this binary supports. A cluster version
// selects the features and formats that members may use during a rolling upgrade.
func Supported() admin.Versions { return admin.Versions{Oldest: oldest, Newest: len(Features) - 1} }

// Allows describes the features that a cluster version enables. It returns "" for a version that
// this binary does not know.
func Allows(version int) string {
	if version < 1 || version >= len(Features) {
		return ""
	}
	return Features[version]
}
