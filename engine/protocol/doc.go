// Package protocol declares the values that the parts of a member exchange: keys, epochs and
// stamps, pages, requests and results, the messages between members, the records of a store, and
// the limits of their sizes. Package core has the state machine that acts on them, and
// docs/internals/protocol.md and docs/internals/handoff.md have its rules.
//
// The package is pure: it has no clock, goroutine or I/O.
//
// The Go names in this package may change with every version.
package protocol
