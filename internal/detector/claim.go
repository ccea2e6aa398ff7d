package detector

import (
	"slices"
	"time"
)

// claim tracks whether the other members route this member's keys to it, which it awaits before it
// reports ready. A claim is opened when the member starts or comes back, and is confirmed once all
// reachable members do so. It then stays confirmed, so that the start or failure of another member
// does not affect the readiness of this one.
type claim struct {
	eligible  bool      // the placement lets this member own keys
	revision  uint64    // placement revision that the other members must have seen
	since     time.Time // when the claim was opened
	confirmed bool
}

// SetEligible sets whether the placement lets this member own keys. Call it after Watch.
func (d *Detector) SetEligible(now time.Time, eligible bool) {
	if eligible != d.claim.eligible {
		d.claim = claim{eligible: eligible, revision: d.revision, since: now}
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
	if (d.slow || d.full) && d.claim.eligible && !d.yielding {
		return nil // it claims no keys
	}
	if !d.claim.eligible || slices.Contains(d.Links().Yielding, d.cfg.Self) {
		d.claim = claim{eligible: d.claim.eligible, revision: d.revision, since: now}
		return d.reached(func(*peer) bool { return true })
	}
	if d.claim.confirmed {
		return nil
	}
	ids := d.reached(func(p *peer) bool { return !d.confirms(p) })
	if len(ids) > 0 && now.Sub(d.claim.since) < maxTimeoutFactor*d.cfg.Timeout {
		return ids
	}
	d.claim.confirmed = true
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
	if !p.sure || p.told.Revision < d.claim.revision || slices.Contains(p.told.Apart, d.cfg.Self) {
		return false
	}
	// If this member really has a broken link, p is right to list it as degraded.
	hasBrokenLink := len(d.current().own.Apart) > len(d.current().gone)
	return hasBrokenLink || !slices.Contains(p.told.Degraded, d.cfg.Self)
}
