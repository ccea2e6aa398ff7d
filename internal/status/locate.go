package status

import (
	"fmt"
	"slices"
	"sync"

	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/balance"
	"chainmail/internal/rings"
	"chainmail/ring"
)

// Locate returns the token, the replicas and the owner of a key, according to this member's
// placement.
func (r *Reporter) Locate(typ, key string) (admin.Location, error) {
	p := r.Log.Placement()
	if p.ClusterID == "" {
		return admin.Location{}, fmt.Errorf("locate %s/%s: %w", typ, key, coordinator.ErrNoLeader)
	}
	tok := ring.KeyToken(p.Ring.Hash, typ, key)
	count := p.Count(typ)
	loc := admin.Location{Type: typ, Key: key, Version: p.Version, Stage: p.Stage.String(), Token: fmt.Sprintf("%016x", uint64(tok))}
	rs, err := r.ringsOf(p)
	if err != nil {
		return admin.Location{}, err
	}
	next := membership.CountOf(p.NextReplicas(), typ)
	loc.Range = rs.base.Ring.Arc(tok).String()
	loc.Replicas = slices.Clone(rs.base.Replicas(tok, count))
	loc.Next, loc.Target = slices.Clone(rs.next.Replicas(tok, next)), slices.Clone(rs.target.Replicas(tok, next))
	if id := protocol.PinnedTo(protocol.Key{Type: typ, Name: key}); count == membership.Pinned && p.Places(id) {
		loc.Replicas = []string{id}
		loc.Next = []string{id}
		loc.Target = []string{id}
	}
	loc.Owner = p.OwnerAt(tok, typ, loc.Replicas)
	loc.Destination = p.OwnerAt(tok, typ, loc.Next)
	return loc, nil
}

// layouts holds the rings of one placement. They are cached, because building them takes a
// millisecond, and many keys are located with the same placement.
type layouts struct {
	placement          *membership.Placement
	base, next, target ring.Layout
	shares             func() map[string]admin.MemberShares // on base; computed at the first call
}

func (r *Reporter) ringsOf(p *membership.Placement) (*layouts, error) {
	if have := r.rings.Load(); have != nil && have.placement == p {
		return have, nil
	}
	out := &layouts{placement: p}
	var err error
	out.base, out.next, err = p.Layouts()
	if err != nil {
		return nil, err
	}
	out.target.Kept = out.next.Kept
	out.target.Ring, err = rings.Get(p.Ring, p.Target)
	if err != nil {
		return nil, err
	}
	out.shares = sync.OnceValue(func() map[string]admin.MemberShares { return balance.Shares(out.base.Ring, p.Count("")) })
	r.rings.Store(out)
	return out, nil
}
