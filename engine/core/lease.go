package core

import "time"

// readLeases decides for how long the state of an activation may answer local reads.
type readLeases struct {
	*env
	locals bool // some type has local reads
	// As far as this member knows, no other member has owned its keys since doubted.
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

// LocalFor bounds how old the answer to a local read may be. The owner of a key cannot know by
// itself whether another member has taken the key over. So it answers a read from its own state
// only if the read came within this time after its replicas last confirmed its epoch.
const LocalFor = 2 * time.Second

// revokeInterval is how far the last RevokeLeases may fall behind before the next one is sent.
const revokeInterval = 50 * ms

// doubt notes that other members may have owned this member's keys until now.
func (t *readLeases) doubt() {
	t.doubted = t.now
	t.tell(0)
}

// since returns the instant after which an epoch must have been confirmed for a local read.
func (t *readLeases) since() Time { return max(t.doubted, t.now.Add(-LocalFor)) }

// tell emits a RevokeLeases if since has advanced by more than step after the last one.
func (t *readLeases) tell(step Time) {
	if since := t.since(); t.locals && since > t.told+step {
		t.told = since
		t.emit(&RevokeLeases{Until: since})
	}
}
