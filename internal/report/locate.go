package report

import (
	"fmt"
	"slices"

	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/ring"
)

// Location is the place of a key on the ring: its range, its owner and its replicas.
type Location struct {
	Type        string   `json:"type"`
	Key         string   `json:"key"`
	Version     uint64   `json:"version"`
	Stage       string   `json:"stage"`
	Token       string   `json:"token"`
	Range       string   `json:"range"`
	Owner       string   `json:"owner"`
	Destination string   `json:"destination"`
	Replicas    []string `json:"replicas"`
	Next        []string `json:"next_replicas"`
	Target      []string `json:"target_replicas"` // the replicas after the running change
}

// Locate computes where a key is, from this member's placement.
func (r *Reporter) Locate(typ, key string) (Location, error) {
	p := r.Log.Placement()
	if p.ClusterID == "" {
		return Location{}, fmt.Errorf("locate %s/%s: %w", typ, key, coordinator.ErrNoLeader)
	}
	tok := ring.KeyToken(p.Ring.Hash, typ, key)
	count := p.Count(typ)
	loc := Location{Type: typ, Key: key, Version: p.Version, Stage: p.Stage.String(), Token: fmt.Sprintf("%016x", uint64(tok))}
	rs, err := r.ringsOf(p)
	if err != nil {
		return Location{}, err
	}
	next := membership.CountOf(p.NextReplicas(), typ)
	loc.Range = rs.base.Ring.Arc(tok).String()
	loc.Replicas, loc.Next, loc.Target = slices.Clone(rs.base.Replicas(tok, count)), slices.Clone(rs.next.Replicas(tok, next)), slices.Clone(rs.target.Replicas(tok, next))
	if id := core.PinnedTo(core.Key{Type: typ, Name: key}); count == membership.Pinned && p.Places(id) {
		loc.Replicas, loc.Next, loc.Target = []string{id}, []string{id}, []string{id}
	}
	loc.Owner, loc.Destination = p.Owner(typ, loc.Replicas), p.Owner(typ, loc.Next)
	return loc, nil
}

// rings holds the rings of one placement. They are cached, because building them takes a
// millisecond, and many keys are located with the same placement.
type rings struct {
	of                 *membership.Placement
	base, next, target ring.Layout
}

func (r *Reporter) ringsOf(p *membership.Placement) (*rings, error) {
	if have := r.rings.Load(); have != nil && have.of == p {
		return have, nil
	}
	out := &rings{of: p}
	var err error
	if out.base, out.next, err = p.Layouts(); err != nil {
		return nil, err
	}
	out.target.Kept = out.next.Kept
	if out.target.Ring, err = ring.New(p.Ring, p.Target); err != nil {
		return nil, err
	}
	r.rings.Store(out)
	return out, nil
}
