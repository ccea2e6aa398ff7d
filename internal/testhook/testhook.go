// Package testhook lets tests replace the clock, the disk and other parts of a node. Embedders
// cannot use it.
package testhook

import (
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/store"
	"chainmail/internal/memory"
)

// Hooks are the parts that a test can replace. Those that are nil are not replaced.
type Hooks struct {
	// Now is the member's clock. It may be off and drift, but it must not go back.
	Now func() time.Time
	// Disk wraps the store of the member's copies.
	Disk func(store.Store) store.Store
	// Write is called before each write to a disk, with a description of it. It can delay the
	// write.
	Write func(what string)
	// Memory returns the memory in use. Tests that set it need no collections.
	Memory func() memory.Usage
	// Digest returns the digest of a placement's rings.
	Digest func(*membership.Placement) uint64
	// Renew is how long a TLS connection between members lasts. 0: a day.
	Renew time.Duration
	// Workers is engine.Config.Workers.
	Workers int
}

// Set stores the hooks in a *chainmail.Config. The root package sets this function.
var Set func(config any, s Hooks)
