package core

import (
	"time"

	"chainmail/engine/protocol"
)

// readLeases tracks which read leases are still valid, that is, which activations may answer reads
// without consulting their replicas.
type readLeases struct {
	env *env
	// revokedAt is the last time at which, as far as this member knows, another member may have
	// owned its keys.
	revokedAt protocol.Time
}

// LocalFor is the duration of a read lease, and so bounds how stale a local read can be. An owner
// cannot tell by itself whether another member has taken over its key. So it answers a read
// locally only within this time after the replicas last confirmed its epoch.
const LocalFor = 2 * time.Second

// revokeAll revokes all read leases, because other members may have owned this member's keys until
// now.
func (t *readLeases) revokeAll() { t.revokedAt = t.env.now }

// since returns the cutoff for read leases: a lease is valid only if its epoch was confirmed after
// this time.
func (t *readLeases) since() protocol.Time { return max(t.revokedAt, t.env.now.Add(-LocalFor)) }

// covers reports whether an activation may answer reads without its replicas: everything that it
// has executed is committed, and the replicas have confirmed its epoch recently enough.
func (t *readLeases) covers(a *activation) bool {
	return a.round == nil && a.batch.empty() && !a.full && a.confirmedAt > t.since()
}
