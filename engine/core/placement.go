package core

import (
	"cmp"
	"maps"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/internal/view"
	"chainmail/ring"
)

// placement is a Placement together with what this member derives from it: its rings, the member's
// token ranges, and how it differs from the previous one.
type placement struct {
	*protocol.Placement
	*Assignment
	self      protocol.MemberInfo
	gen       uint64 // value of cluster.gen when this placement was adopted
	adoptedAt protocol.Time
	// layoutChanged is true if the replica counts or the Kept lists differ from the previous
	// placement.
	layoutChanged bool
	// fencesAll is true if Delivery or Types differs from the previous placement.
	fencesAll bool
	// skippedVersions is true if this member skipped versions between the previous placement and
	// this one. The replica sets of every key are then assumed to have changed.
	skippedVersions bool
	// trimmed is true if old placements were dropped from cluster.hist when this one was adopted.
	// That may have raised the fences of keys (see location.fence).
	trimmed bool
	// sameIncarnations is true if the members and their incarnations are the same as in the
	// previous placement.
	sameIncarnations bool
	partialTypes     partialTypes
	named            string // cached result of where, "" until the first call
	// lastType and lastCounts cache the last result of countsOf, because consecutive lookups are
	// mostly for the same type.
	lastType   string
	lastCounts replicaCounts
	lastListed *protocol.MemberInfo // cache for lists; consecutive messages mostly have the same sender
}

// replicaCounts holds the number of replicas that the keys of a type have on the base ring and on the next
// ring.
type replicaCounts struct{ base, next int }

func (w replicaCounts) compare(o replicaCounts) int {
	return cmp.Or(cmp.Compare(w.base, o.base), cmp.Compare(w.next, o.next))
}

// newPlacement derives this member's rings and token ranges from v, and notes how v differs from
// the previous placement, old, which may be nil.
func newPlacement(v *protocol.Placement, old *placement, self string) (p *placement, err error) {
	p = &placement{Placement: v}
	var previous *Assignment
	if old != nil {
		previous = old.Assignment
		p.layoutChanged = !sameLayout(old.Placement, v)
		p.skippedVersions = v.Version > old.Version+1
		p.sameIncarnations = sameIncarnations(old.Placement, v)
	}
	if prebuilt, _ := v.Prebuilt.(*Assignment); prebuilt != nil && prebuilt.holder == self {
		previous = prebuilt
	}
	p.Assignment, err = Assign(v, self, previous, ring.New)
	if err != nil {
		return nil, err
	}
	p.self, _ = v.Member(self)
	p.partialTypes = partialTypesOf(p)
	return p, nil
}

// lists reports whether the placement contains member id with the given incarnation.
func (p *placement) lists(id string, incarnation uint64) bool {
	if p.lastListed == nil || p.lastListed.ID != id {
		p.lastListed = p.Find(id)
	}
	return p.lastListed != nil && p.lastListed.Incarnation == incarnation
}

// holdsNext reports whether a member may hold keys after the active step: it is on the next ring,
// or it keeps single-replica keys (see Kept).
func (p *placement) holdsNext(id string) bool {
	return p.next.Has(id) || slices.ContainsFunc(p.NextKept, func(k protocol.Kept) bool { return k.Member == id })
}

// where describes the version, the active step and its stage, for error messages. The text is
// cached, because many calls may fail with it at the same time.
func (p *placement) where() string {
	if p.named == "" {
		p.named = p.Progress()
	}
	return p.named
}

// sameLayout reports whether two placements derive replica sets from a ring in the same way: they
// have the same replica counts, and the same members retain their single-replica keys (see Kept).
func sameLayout(a, b *protocol.Placement) bool {
	return slices.EqualFunc(a.Kept, b.Kept, protocol.Kept.Equal) &&
		slices.EqualFunc(a.NextKept, b.NextKept, protocol.Kept.Equal) && sameCounts(a, b)
}

// sameCounts reports whether two placements have the same replica counts. Adding a type with the default
// replica count is not a difference.
func sameCounts(a, b *protocol.Placement) bool {
	for _, counts := range [4]map[string]int{a.Replicas, a.NextReplicas, b.Replicas, b.NextReplicas} {
		for typ := range counts {
			if replicaCountsOf(a, typ) != replicaCountsOf(b, typ) {
				return false
			}
		}
	}
	return true
}

// replicaCountsOf returns the replica counts of an actor type.
func replicaCountsOf(p *protocol.Placement, typ string) replicaCounts {
	w := replicaCounts{countOf(p.Replicas, typ), countOf(p.Replicas, typ)}
	if p.NextReplicas != nil {
		w.next = countOf(p.NextReplicas, typ)
	}
	return w
}

func countOf(counts map[string]int, typ string) int {
	if n := counts[view.PlacedAs(typ)]; n > 0 || n == Pinned {
		return n
	}
	return max(1, counts[""])
}

// countsOf returns the replica counts of an actor type.
func (p *placement) countsOf(typ string) replicaCounts {
	if p.lastCounts.base == 0 || p.lastType != typ {
		p.lastType = typ
		p.lastCounts = replicaCountsOf(p.Placement, typ)
	}
	return p.lastCounts
}

// pinned reports whether the keys of a type are pinned keys (see Pinned).
func (p *placement) pinned(typ string) bool { return p.countsOf(typ).base == Pinned }

// distinctReplicaCounts returns the distinct replica counts in use, in ascending order. Pinned types are ignored.
func distinctReplicaCounts(p *protocol.Placement) []replicaCounts {
	out := []replicaCounts{replicaCountsOf(p, "")}
	for _, counts := range [2]map[string]int{p.Replicas, p.NextReplicas} {
		for typ := range counts {
			if w := replicaCountsOf(p, typ); w.base > 0 && !slices.Contains(out, w) {
				out = append(out, w)
			}
		}
	}
	slices.SortFunc(out, replicaCounts.compare)
	return out
}

// hasPinnedTypes reports whether some type is pinned.
func hasPinnedTypes(p *protocol.Placement) bool {
	for _, n := range p.Replicas {
		if n == Pinned {
			return true
		}
	}
	return false
}

// sets returns the replica sets whose quorums count for a token. In the switch stage these are the
// sets on Base and on Next; otherwise both results are the set on Base.
func (p *placement) sets(t ring.Token, w replicaCounts) (s, sn []string) {
	s = p.now.Replicas(t, w.base)
	if p.Stage == protocol.Switch {
		return s, p.then.Replicas(t, w.next)
	}
	return s, s
}

// ownerTerms is what the owner of a key depends on, besides its replica set. The zero value stands for
// most keys.
type ownerTerms struct {
	typ       string // "" if all members can run it
	preferred string // see view.Steering
}

// termsOf returns the ownerTerms of a key with the token t.
func (p *placement) termsOf(t ring.Token, typ string) ownerTerms {
	terms := ownerTerms{preferred: p.Steering.Preferred(t)}
	if _, partly := p.partialTypes[typ]; partly {
		terms.typ = typ
	}
	return terms
}

// owner selects the owner from the replica set s. Candidates are the members that are neither down
// nor refilling and can run the type, in the order of the steering. It returns the first candidate
// that is not starting or stopping, or else the first candidate, or "" if there is none.
func (p *placement) owner(s []string, terms ownerTerms) string {
	owner := ""
	for _, id := range p.Steering.Order(s, terms.preferred) {
		m, ok := p.Member(id)
		if !ok || m.Down || m.Refilling || !p.canRun(m, terms.typ, s) {
			continue
		}
		if !m.Yields {
			return id
		}
		owner = cmp.Or(owner, id)
	}
	return owner
}

// up returns the members of s that are neither down nor refilling.
func (p *placement) up(s []string) []string {
	out := make([]string, 0, len(s))
	for _, id := range s {
		if m, ok := p.Member(id); ok && !m.Down && !m.Refilling {
			out = append(out, id)
		}
	}
	return out
}

// sameSets reports whether token t has the same replica sets, with the same incarnations, in a and
// b. b must be the placement directly before a.
func sameSets(a, b *placement, t ring.Token, w replicaCounts) bool {
	as, asn := a.sets(t, w)
	bs, bsn := b.sets(t, w)
	if !equalSets(as, bs) || !equalSets(asn, bsn) {
		return false
	}
	if a.sameIncarnations {
		return true
	}
	// A new incarnation has lost what the old one acknowledged, so it is another replica.
	for _, set := range [2][]string{as, asn} {
		for _, id := range set {
			x, _ := a.Member(id)
			y, _ := b.Member(id)
			if x.Incarnation != y.Incarnation {
				return false
			}
		}
	}
	return true
}

// equalSets compares two sets, which are often the same slice of a ring's table.
func equalSets(a, b []string) bool {
	isSameSlice := len(a) == len(b) && (len(a) == 0 || &a[0] == &b[0])
	return isSameSlice || slices.Equal(a, b)
}

// needsNoAction reports whether the new placement p needs no action, because it equals the old one
// in every field that this member acts on. That is true for most new revisions, for example when
// one only records a progress report, or a submitted change that has not begun.
func needsNoAction(old, p *protocol.Placement) bool {
	return old.Version == p.Version && old.Rate == p.Rate && slices.Equal(old.Members, p.Members) &&
		maps.Equal(old.Replicas, p.Replicas) && slices.Equal(old.Target, p.Target) &&
		sameTypes(old, p) && sameSteering(old, p)
}

// sameSteering reports whether the cordons and preferred owners have not changed between two placements.
func sameSteering(a, b *protocol.Placement) bool { return a.Steering.Revision == b.Steering.Revision }

// sameIncarnations reports whether two placements have the same members with the same
// incarnations.
func sameIncarnations(a, b *protocol.Placement) bool {
	return slices.EqualFunc(a.Members, b.Members,
		func(x, y protocol.MemberInfo) bool { return x.ID == y.ID && x.Incarnation == y.Incarnation })
}

// sameOwners reports whether every key has the same owner as in old, the previous placement.
func (p *placement) sameOwners(old *placement) bool {
	// a pinned key's member may be on any of the three rings
	if hasPinnedTypes(p.Placement) && (p.next != old.next || p.target != old.target) {
		return false
	}
	return !p.skippedVersions && !p.layoutChanged && p.sameIncarnations && p.base == old.base &&
		maps.Equal(p.Replicas, old.Replicas) && slices.Equal(p.Members, old.Members) &&
		sameTypes(p.Placement, old.Placement) && sameSteering(p.Placement, old.Placement)
}

// sameQuorums reports whether activations can continue unchanged after old, the previous
// placement. Every key must have the same owner, the same quorums, and the same oldest placement
// version that its replicas accept (location.fence).
func (p *placement) sameQuorums(old *placement) bool {
	return !p.trimmed && !p.fencesAll && p.sameOwners(old) && p.Stage != protocol.Switch && old.Stage != protocol.Switch
}

// sameSweep reports whether a sweep would find the same work as under old, the previous placement:
// this member may drop the same copies, and the same members must acknowledge them. A join changes
// neither until it completes.
func (p *placement) sameSweep(old *placement) bool {
	sameRings := p.next == old.next && p.target == old.target
	hadOneRing := old.target == old.base
	sameSets := p.base == old.base && !p.skippedVersions && !p.layoutChanged
	sameHealth := func(a, b protocol.MemberInfo) bool {
		return a.ID == b.ID && a.Incarnation == b.Incarnation && a.Start == b.Start && a.Marked == b.Marked &&
			a.Down == b.Down && a.Refilling == b.Refilling
	}
	return sameSets && (sameRings || hadOneRing) && p.self.Leaving == old.self.Leaving &&
		slices.EqualFunc(p.holders(), old.holders(), sameHealth)
}

// sameHolders reports whether the holders are as eligible to own keys as under old.
func (p *placement) sameHolders(old *placement) bool {
	return slices.Equal(p.holders(), old.holders()) && sameTypes(p.Placement, old.Placement)
}

// holders returns this member and those that are in replica sets on Base. The others own no key, and
// acknowledge no orphan.
func (p *placement) holders() []protocol.MemberInfo {
	return slices.DeleteFunc(slices.Clone(p.Members), func(m protocol.MemberInfo) bool {
		keepsKeys := slices.ContainsFunc(p.Kept, func(k protocol.Kept) bool { return k.Member == m.ID })
		return m.ID != p.holder && !p.base.Has(m.ID) && !keepsKeys
	})
}
