// Package upgrade has the versions of the cluster. They let members with different programs work
// together while an operator replaces one program after the other.
//
// The log has the version of the cluster. It rises when an operator says so and every listed member
// supports the next one. Until then, no member sends or stores anything that an older program cannot
// read. So the older program can be started again.
package upgrade

import "fmt"

// versions has what each version allows that the one before does not. The index is the version.
//
// To use a new command, field or message, add a version here. CONTRIBUTING.md has the steps.
var versions = []string{
	1: "upgrades of one member after the other",
	2: "watching all keys with a prefix",
}

// oldest is the lowest version with which this program can work. It may rise when no cluster is left
// that has a lower one.
const oldest = 1

// Versions are the versions of the cluster that a program supports. The zero value stands for a
// program that does not report them. It supports only version 1.
type Versions struct {
	Oldest int `json:"oldest"`
	Newest int `json:"newest"`
}

// Supported returns the versions that this program supports.
func Supported() Versions { return Versions{oldest, len(versions) - 1} }

// Later adds a version that allows nothing, for tests of upgrades. It must be called before anything
// else uses this package.
func Later() { versions = append(versions, "nothing; it is there for tests") }

// Has reports whether a version is supported.
func (v Versions) Has(n int) bool { return n >= v.Oldest && n <= max(v.Newest, 1) }

// String returns the versions in the form "version 1" or "versions 1 to 3".
func (v Versions) String() string {
	first, last := max(v.Oldest, 1), max(v.Newest, 1)
	if first == last {
		return fmt.Sprintf("version %d", last)
	}
	return fmt.Sprintf("versions %d to %d", first, last)
}

// Allows returns what a version allows that the one before does not. It returns "" for a version that
// this program does not know.
func Allows(version int) string {
	if version < 1 || version >= len(versions) {
		return ""
	}
	return versions[version]
}
