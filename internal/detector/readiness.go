package detector

import (
	"slices"
	"time"
)

// readiness tracks whether the other members route this member's keys to it, which it awaits before it
// reports ready. The wait begins when the member starts or comes back, and ends once all
// reachable members do so. It does not begin again, so that the start or failure of another member
// does not affect the readiness of this one.
type readiness struct {
	eligible  bool      // the placement lets this member own keys
	revision  uint64    // placement revision that the other members must have seen
	since     time.Time // when the wait began
	confirmed bool
}

// SetEligible sets whether the placement lets this member own keys. Call it after Watch.
func (d *Detector) SetEligible(now time.Time, eligible bool) {
	if eligible != d.readiness.eligible {
		d.readiness = readiness{eligible: eligible, revision: d.revision, since: now}
		d.gen++
	}
}

// Unconfirmed returns the reachable members that may still route this member's keys to another
// replica. Once there are none, it returns nil until this member gives up its keys again, or the
// placement no longer lets it own any.
//
// After 8 times Config.Timeout, it treats all members as having confirmed. Otherwise one faulty
// member, for example behind a firewall that allows connections in one direction only, would keep
// this one from serving.
func (d *Detector) Unconfirmed(now time.Time) []string {
	if (d.impaired || d.full) && d.readiness.eligible && !d.yielding {
		return nil // it owns no keys
	}
	if !d.readiness.eligible || slices.Contains(d.Links().Yielding, d.cfg.Self) {
		d.readiness = readiness{eligible: d.readiness.eligible, revision: d.revision, since: now}
		return d.reached(func(*peer) bool { return true })
	}
	if d.readiness.confirmed {
		return nil
	}
	ids := d.reached(func(p *peer) bool { return !d.confirms(p) })
	if len(ids) > 0 && now.Sub(d.readiness.since) < maxTimeoutFactor*d.cfg.Timeout {
		return ids
	}
	d.readiness.confirmed = true
	return nil
}

// reached returns the ids of the reachable peers for which match returns true.
func (d *Detector) reached(match func(*peer) bool) (ids []string) {
	for _, p := range d.peers {
		if !p.lost && match(p) {
			ids = append(ids, p.id)
		}
	}
	return ids
}

// confirms reports whether p's last report shows that p treats this member as the owner of its
// keys.
func (d *Detector) confirms(p *peer) bool {
	if !p.hasAnswered || p.report.Revision < d.readiness.revision || slices.Contains(p.report.Unreachable, d.cfg.Self) {
		return false
	}
	// If this member really has a broken link, p is right to list it as degraded.
	hasBrokenLink := len(d.current().own.Unreachable) > len(d.current().unreachableByAll)
	return hasBrokenLink || !slices.Contains(p.report.Degraded, d.cfg.Self)
}
