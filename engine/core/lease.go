package core

import "time"

// readLeases tracks which read leases are still valid, that is, which activations may answer reads
// without consulting their replicas.
type readLeases struct {
	env    *env
	locals bool // some type has local reads
	// doubted is the last time at which, as far as this member knows, another member may have
	// owned its keys.
	doubted Time
	told    Time // Until of the last RevokeLeases
}

func newReadLeases(e *env) *readLeases {
	t := &readLeases{env: e}
	for _, typ := range e.cfg.Types {
		t.locals = t.locals || typ.Local
	}
	return t
}

// LocalFor is the duration of a read lease, and so bounds how stale a local read can be. An owner
// cannot tell by itself whether another member has taken over its key. So it answers a read
// locally only within this time after the replicas last confirmed its epoch.
const LocalFor = 2 * time.Second

// revokeInterval is the minimum interval between the periodic RevokeLeases effects that expire old
// leases.
const revokeInterval = 50 * ms

// doubt revokes all read leases, because other members may have owned this member's keys until
// now.
func (t *readLeases) doubt() {
	t.doubted = t.env.now
	t.tell(0)
}

// since returns the cutoff for read leases: a lease is valid only if its epoch was confirmed after
// this time.
func (t *readLeases) since() Time { return max(t.doubted, t.env.now.Add(-LocalFor)) }

// covers reports whether an activation may answer reads without its replicas: everything that it
// has executed is committed, and the replicas have confirmed its epoch recently enough.
func (t *readLeases) covers(a *activation) bool {
	return a.round == nil && a.batch.empty() && !a.full && a.sure > t.since()
}

// grant gives the runner a read lease for an activation, so that it can serve reads without the
// replicas. It does so only if the type has local reads, everything is committed and recently
// confirmed, no handler is running, and the runner's state contains no rejected changes.
func (t *readLeases) grant(a *activation) {
	if t.env.configOf(a.slot.id.Type).Local && a.loaded && a.executing == nil && t.covers(a) {
		t.env.emit(&GrantLease{a.id, a.committed, a.sure})
	}
}

// tell tells the runner to drop the read leases that are no longer valid. To limit how often, it
// does so only if their cutoff time has advanced by more than step since the last time.
func (t *readLeases) tell(step Time) {
	if since := t.since(); t.locals && since > t.told+step {
		t.told = since
		t.env.emit(&RevokeLeases{Until: since})
	}
}
