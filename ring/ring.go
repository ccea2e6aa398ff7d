package ring

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"iter"
	"slices"
)

// Member holds the properties of a member that decide its tokens and replica sets on a ring.
type Member struct {
	ID     string `json:"id"`
	Zone   string `json:"zone,omitempty"`
	Weight int    `json:"weight"` // at least 1; the member has Params.VNodes times Weight virtual nodes
	// TokenSeed is the name from which the member's tokens are computed, or "" for its ID. A member
	// inherits the tokens of another one by taking its seed.
	TokenSeed string `json:"token_seed,omitempty" since:"5"`
}

// Seed returns the name from which the member's tokens are computed.
func (m Member) Seed() string { return cmp.Or(m.TokenSeed, m.ID) }

// Succeeds reports whether m would have exactly the place of old in every replica set.
func (m Member) Succeeds(old Member) bool {
	return m.Seed() == old.Seed() && m.Zone == old.Zone && m.Weight == old.Weight
}

// Params holds the parameters for building a ring. All members of a cluster use the same Params.
type Params struct {
	Hash   uint8 `json:"hash"`
	VNodes int   `json:"vnodes"` // virtual nodes of a member of weight 1
}

const (
	// MaxWeight is the largest weight of a member. Together with MaxVNodes it limits a member to
	// 2^18 tokens.
	MaxWeight = 64
	// MaxVNodes is the largest number of virtual nodes per unit of weight.
	MaxVNodes = 4096
	// MaxReplicas is the largest replica count.
	MaxReplicas = 7
	maxID       = 64
)

// Ring is an immutable table from tokens to members.
type Ring struct {
	params  Params
	members []Member // sorted by id
	zones   []uint32 // zone number of each member
	nzones  int
	tokens  []Token  // ascending
	owner   []uint32 // index in members, for each token
	sets    [tabled + 1]table
	first   []int32 // first[b] is the index of the first token with token>>shift >= b
	shift   uint
}

// New builds a ring. The order of members does not matter, and an empty list gives an empty ring.
// New returns an error if an id is empty, too long or listed twice, or if a weight or a parameter
// is out of bounds.
func New(p Params, members []Member) (*Ring, error) {
	if p.Hash != HashV1 {
		return nil, fmt.Errorf("ring: unknown hash algorithm %d; this version knows %d", p.Hash, HashV1)
	}
	if p.VNodes < 1 || p.VNodes > MaxVNodes {
		return nil, fmt.Errorf("ring: %d virtual nodes; 1 to %d are allowed", p.VNodes, MaxVNodes)
	}
	r := &Ring{params: p, members: slices.Clone(members)}
	slices.SortFunc(r.members, func(a, b Member) int { return cmp.Compare(a.ID, b.ID) })
	for i, m := range r.members {
		switch {
		case m.ID == "" || len(m.ID) > maxID:
			return nil, fmt.Errorf("ring: member id %q has %d bytes; 1 to %d are allowed", m.ID, len(m.ID), maxID)
		case m.Weight < 1 || m.Weight > MaxWeight:
			return nil, fmt.Errorf("ring: member %s has weight %d; 1 to %d are allowed", m.ID, m.Weight, MaxWeight)
		case i > 0 && r.members[i-1].ID == m.ID:
			return nil, fmt.Errorf("ring: member %s is listed twice; list each member once", m.ID)
		}
	}
	r.numberZones()
	r.arrange(r.vnodes())
	r.tabulate()
	return r, nil
}

func (r *Ring) numberZones() {
	r.zones = make([]uint32, len(r.members))
	num := map[string]uint32{}
	for i, m := range r.members {
		z, ok := num[m.Zone]
		if !ok {
			z = uint32(len(num))
			num[m.Zone] = z
		}
		r.zones[i] = z
	}
	r.nzones = len(num)
}

// vnodes returns the tokens of all members, in the order of their seeds, and the index of each
// token's member. With that order, an heir also inherits the outcome of a tie between tokens.
func (r *Ring) vnodes() (tokens []Token, owner []uint32) {
	n := 0
	for _, m := range r.members {
		n += r.params.VNodes * m.Weight
	}
	tokens = make([]Token, 0, n)
	owner = make([]uint32, 0, n)
	bySeed := func(a, b Member) int { return cmp.Compare(a.Seed(), b.Seed()) }
	for _, m := range slices.SortedStableFunc(slices.Values(r.members), bySeed) {
		i, _ := find(r.members, m.ID)
		for k := range r.params.VNodes * m.Weight {
			tokens = append(tokens, vnodeToken(m.Seed(), k))
			owner = append(owner, uint32(i))
		}
	}
	return tokens, owner
}

// arrange builds the sorted token table and its index, r.first. The index divides the tokens into
// buckets by their top bits, with about one token per bucket. So a lookup reads the index once and
// then scans a few tokens.
//
// The buckets also speed up sorting: a counting sort by bucket puts each token close to its final
// position, and an insertion sort finishes the job. Both passes are stable, and the input is
// ordered by seed, so of two equal tokens the one with the smaller seed comes first.
func (r *Ring) arrange(tokens []Token, owner []uint32) {
	bits := uint(1)
	// The limit keeps the index at 4 MiB. A larger ring has more tokens in each bucket.
	for 1<<bits < len(tokens) && bits < 20 {
		bits++
	}
	r.shift = 64 - bits
	r.first = make([]int32, 1<<bits+1)
	for _, t := range tokens {
		r.first[t>>r.shift+1]++
	}
	for b := range 1 << bits {
		r.first[b+1] += r.first[b]
	}
	free := slices.Clone(r.first)
	r.tokens, r.owner = make([]Token, len(tokens)), make([]uint32, len(tokens))
	for i, t := range tokens {
		at := &free[t>>r.shift]
		r.tokens[*at], r.owner[*at] = t, owner[i]
		*at++
	}
	// Tokens are out of order only within their buckets, so this insertion sort moves few of them.
	for i := range r.tokens {
		t, m := r.tokens[i], r.owner[i]
		k := i
		for ; k > 0 && r.tokens[k-1] > t; k-- {
			r.tokens[k] = r.tokens[k-1]
			r.owner[k] = r.owner[k-1]
		}
		r.tokens[k] = t
		r.owner[k] = m
	}
}

// Index returns the index of the arc that contains t: that of the first table entry at or after t,
// clockwise. It returns 0 for an empty ring.
func (r *Ring) Index(t Token) int {
	i := int(r.first[t>>r.shift])
	for i < len(r.tokens) && r.tokens[i] < t {
		i++
	}
	if i == len(r.tokens) {
		return 0
	}
	return i
}

// Replicas returns the replica set of a token: n distinct members, or all members if there are
// fewer. They are in the order in which a clockwise walk from the token first meets them. The
// slice is shared and must not be changed. An n above MaxReplicas counts as MaxReplicas.
//
// The walk selects the first member that it meets in each zone, for up to n zones. Call these
// members the representatives of their zones. If there are fewer than n zones, the remaining slots
// go to the first other members that it meets, the extras. Members without a zone are all in zone
// "".
//
// A member x that joins displaces at most one member of a set and never reorders the others. The
// order is that of first appearance in the walk, which the tokens of x do not change. To see that
// at most one member is displaced, let z be the zone of x:
//   - If z had no representative in the set, x displaces at most one member: the last
//     representative or the last extra.
//   - If the walk meets x before z's representative m, x replaces m as the representative. Then m
//     either displaces the last extra or drops out.
//   - If the walk meets x after m, x either displaces the last extra or does not enter the set.
//
// Removing a member is the same in reverse.
func (r *Ring) Replicas(t Token, n int) []string {
	n = min(n, len(r.members), MaxReplicas)
	if n <= 0 {
		return nil
	}
	i := r.Index(t)
	if n <= tabled {
		return r.sets[n].at(i)
	}
	return r.appendSet(make([]string, 0, n), i, n)
}

// Owner returns the first replica of a token, or "" if the ring is empty.
func (r *Ring) Owner(t Token) string {
	if len(r.tokens) == 0 {
		return ""
	}
	return r.members[r.owner[r.Index(t)]].ID
}

// Members returns the ring's members, sorted by id. The slice must not be changed.
func (r *Ring) Members() []Member { return r.members }

// Params returns the parameters that the ring was built with.
func (r *Ring) Params() Params { return r.params }

// Has reports whether a member is on the ring.
func (r *Ring) Has(id string) bool {
	_, ok := find(r.members, id)
	return ok
}

// Arc returns the range between two adjacent tokens of the ring that contains t. All tokens of an
// arc have the same replica set, for every n.
func (r *Ring) Arc(t Token) Range {
	if len(r.tokens) == 0 {
		return Range{}
	}
	i := r.Index(t)
	return Range{r.tokens[(i+len(r.tokens)-1)%len(r.tokens)], r.tokens[i]}
}

// Len returns the number of ranges into which the members' tokens divide the ring.
func (r *Ring) Len() int { return len(r.tokens) }

// Arcs returns every arc of the table once, by ascending Hi. The first arc may wrap around zero.
// Empty arcs, which lie between equal tokens, are left out.
func (r *Ring) Arcs() iter.Seq[Range] {
	return func(yield func(Range) bool) {
		for i, t := range r.tokens {
			lo := r.tokens[(i+len(r.tokens)-1)%len(r.tokens)]
			if i > 0 && lo == t {
				continue
			}
			if !yield(Range{lo, t}) {
				return
			}
		}
	}
}

// Digest returns a fingerprint of the parameters, the members and the token table.
func (r *Ring) Digest() uint64 {
	h := fnvLen(fnvLen(fnvOffset, int(r.params.Hash)), r.params.VNodes)
	for _, m := range r.members {
		h = fnv(fnvLen(h, len(m.ID)), m.ID)
		h = fnv(fnvLen(h, len(m.Zone)), m.Zone)
		h = fnvLen(h, m.Weight)
	}
	var b [12]byte
	for i, t := range r.tokens {
		binary.BigEndian.PutUint64(b[:], uint64(t))
		binary.BigEndian.PutUint32(b[8:], r.owner[i])
		h = fnv(h, string(b[:]))
	}
	return h
}

// Owned returns the fraction of the circle that each member owns. The fractions add up to 1.
func (r *Ring) Owned() map[string]float64 { return r.Held(1) }

// Held returns, for each member, the fraction of the circle for which it is one of the n replicas.
func (r *Ring) Held(n int) map[string]float64 {
	out := map[string]float64{}
	for _, m := range r.members {
		out[m.ID] = 0
	}
	for a := range r.Arcs() {
		for _, id := range r.Replicas(a.Hi, n) {
			out[id] += a.Size()
		}
	}
	return out
}
