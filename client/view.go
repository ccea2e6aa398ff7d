package client

import (
	"slices"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/ring"
)

// view is what a client needs to find the owner of a key: an immutable placement, and the rings
// computed from it.
type view struct {
	// It is not embedded: for atomic.Pointer[view], each package that imports this one would compile all its methods.
	placement *membership.Placement
	seen      calls.Seen
	keys      ring.Layout // the current mapping from keys to replicas
	members   map[string]*membership.Member
	uniform   bool // the first replica of each key without a preference is its owner
}

// newView builds the view for p. It reuses the rings of the previous view, old, if they are
// unchanged. old may be nil.
func newView(p *membership.Placement, seen calls.Seen, old *view) (*view, error) {
	v := &view{placement: p, seen: seen, members: map[string]*membership.Member{}}
	for i := range p.Members {
		v.members[p.Members[i].ID] = &p.Members[i]
	}
	unlisted := func(x ring.Member) bool { return v.members[x.ID] == nil }
	unusual := func(m membership.Member) bool {
		return m.Down || m.Refilling || m.Phase != membership.Serving || m.Types != p.Members[0].Types
	}
	v.uniform = len(p.Kept)+len(p.Steering.Cordoned)+len(p.Steering.Reserved) == 0 &&
		!slices.ContainsFunc(p.Base, unlisted) && !slices.ContainsFunc(p.Members, unusual)
	same := func(a, b membership.Kept) bool { return a.Member == b.Member && slices.Equal(a.Ring, b.Ring) }
	if old != nil && old.placement.Ring == p.Ring && slices.Equal(old.placement.Base, p.Base) && slices.EqualFunc(old.placement.Kept, p.Kept, same) {
		v.keys = old.keys
		return v, nil
	}
	var err error
	v.keys, err = p.Layout()
	return v, err
}

// target returns the member that can answer a request without forwarding it, or "" if any can.
func (v *view) target(q *protocol.Request) string {
	switch {
	case q.Method == protocol.ChangesMethod:
		member, _, _ := calls.ParseChangesQuery(q.Body)
		return member
	case calls.IsScan(q.Method):
		return ""
	}
	return v.owner(q.Key)
}

// Location tells where a key lives.
type Location struct {
	Owner    string   // ID of the member that runs the key; "" if no replica can
	Replicas []string // IDs of the members that store it
}

// Locate computes where a key lives, without a request. The client learns of a move within moments, and
// calls reach the owner either way. During a step of a change, Locate tells where the key was before it.
func (c *Client) Locate(typ, key string) Location {
	v, k := c.members.view.Load(), protocol.Key{Type: typ, Name: key}
	owner, n := v.owner(k), v.placement.Count(typ)
	if n == membership.Pinned {
		return Location{Owner: owner, Replicas: []string{owner}}
	}
	return Location{Owner: owner, Replicas: slices.Clone(v.keys.Replicas(ring.KeyToken(v.placement.Ring.Hash, typ, key), n))}
}

// owner returns the member that owns a key, or "" if there is none at the moment.
func (v *view) owner(k protocol.Key) string {
	n := v.placement.Count(k.Type)
	if n == membership.Pinned {
		return protocol.PinnedTo(k)
	}
	token := ring.KeyToken(v.placement.Ring.Hash, k.Type, k.Name)
	if v.uniform && v.placement.Steering.Preferred(token) == "" {
		return v.keys.Ring.Owner(token)
	}
	return v.placement.OwnerAt(token, k.Type, v.keys.Replicas(token, n))
}
