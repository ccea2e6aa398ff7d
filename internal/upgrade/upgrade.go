// Package upgrade defines the cluster versions. They let members with different binaries work
// together during a rolling upgrade.
//
// The cluster version is stored in the Raft log. It increases only when an operator requests it
// and every listed member supports the next version. Until then, no member sends or stores
// anything that an older binary cannot read, so a rollback is possible.
package upgrade

import "fmt"

// versions describes the features that each cluster version enables. The index is the version.
//
// To use a new command, field or message, add a version here. CONTRIBUTING.md has the steps.
var versions = []string{
	1: "upgrades of one member after the other",
	2: "watching all keys with a prefix",
}

// oldest is the lowest cluster version that this binary supports. It may be raised once no cluster
// runs a lower one.
const oldest = 1

// Versions is the inclusive range of cluster versions that a binary supports. The zero value
// stands for a binary that does not report a range, and supports only version 1.
type Versions struct {
	Oldest int `json:"oldest"`
	Newest int `json:"newest"`
}

// Supported returns the cluster versions that this binary supports.
func Supported() Versions { return Versions{oldest, len(versions) - 1} }

// Later adds a dummy cluster version without features, for upgrade tests. It must be called before
// any other use of this package.
func Later() { versions = append(versions, "nothing; it is there for tests") }

// Has reports whether cluster version n is in the range.
func (v Versions) Has(n int) bool { return n >= v.Oldest && n <= max(v.Newest, 1) }

// String returns the versions in the form "version 1" or "versions 1 to 3".
func (v Versions) String() string {
	first, last := max(v.Oldest, 1), max(v.Newest, 1)
	if first == last {
		return fmt.Sprintf("version %d", last)
	}
	return fmt.Sprintf("versions %d to %d", first, last)
}

// Allows describes the features that a cluster version enables. It returns "" for a version that
// this binary does not know.
func Allows(version int) string {
	if version < 1 || version >= len(versions) {
		return ""
	}
	return versions[version]
}
