package member

import (
	"slices"
	"sync"

	"chainmail/coordinator/membership"
	"chainmail/internal/rings"
	"chainmail/ring"
)

// RingDigester computes a digest of rings. Members compare it to detect one that builds them wrongly.
type RingDigester interface {
	// RingDigest returns the digest of all rings of a placement, or 0 if it has none.
	RingDigest(p *membership.Placement) uint64
}

// RingDigests computes the digest of a placement's rings, which members compare to detect one that
// builds them wrongly. It caches the last result, because building a ring takes several
// milliseconds.
type RingDigests struct {
	mu   sync.Mutex
	last *membership.Placement
	sum  uint64
}

// RingDigest returns the digest of p's rings, which members compare to detect one that builds them
// wrongly.
func (e *env) RingDigest(p *membership.Placement) uint64 { return e.Rings.RingDigest(p) }

// RingDigest returns the digest of all rings of p, or 0 if it has none. It recomputes the digest
// only if the rings have changed since the last call.
func (d *RingDigests) RingDigest(p *membership.Placement) uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	o := d.last
	if o == nil || o.Ring != p.Ring || !slices.Equal(o.Base, p.Base) || !slices.Equal(o.Next, p.Next) || !slices.Equal(o.Target, p.Target) {
		d.last, d.sum = p, ringDigest(p)
	}
	return d.sum
}

// ringDigest returns a digest of all rings of a placement, or 0 if it has none.
func ringDigest(p *membership.Placement) (sum uint64) {
	var last []ring.Member
	var one uint64
	for _, set := range [][]ring.Member{p.Base, p.Next, p.Target} {
		if one == 0 || !slices.Equal(last, set) {
			r, err := rings.Get(p.Ring, set)
			if err != nil {
				return 0
			}
			last = set
			one = r.Digest()
		}
		sum = sum*31 + one
	}
	return sum
}
