// Package testhook lets tests replace the clock, the disk and other parts of a node. It is
// internal, so applications that embed a node cannot use it.
package testhook

import (
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/store"
	"chainmail/internal/memory"
)

// Hooks are the parts that a test can replace. Those that are nil are not replaced.
type Hooks struct {
	// Now is the member's clock. It may be skewed and may drift, but it must not go backwards.
	Now func() time.Time
	// Disk wraps the store of the member's copies.
	Disk func(store.Store) store.Store
	// Write is called before each write to a disk, with a description of it. It can delay the
	// write.
	Write func(what string)
	// Memory replaces the runtime's memory statistics, so that tests do not depend on garbage
	// collection.
	Memory func() memory.Usage
	// Digest returns the digest of a placement's rings.
	Digest func(*membership.Placement) uint64
	// Renew is the maximum lifetime of a TLS connection between members. 0 means 24 hours.
	Renew time.Duration
	// Workers is engine.Config.Workers.
	Workers int
}

// Set stores the hooks in config, which must be a *chainmail.Config. The root package initializes
// Set.
var Set func(config any, s Hooks)
