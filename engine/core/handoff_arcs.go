package core

import (
	"iter"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

// arc caches the replica sets of the tokens from first to last, inclusive. These tokens share
// their replica sets in every recent placement (cluster.hist).
type arc struct {
	first, last ring.Token
	replicas    replicaCounts
	location    *location
}

func (a *arc) has(t ring.Token, w replicaCounts) bool {
	return a.first <= t && t <= a.last && a.replicas == w
}

// narrow shrinks the arc so that it lies within the range of ring r that contains token t.
func (a *arc) narrow(r *ring.Ring, t ring.Token) {
	x := r.Arc(t)
	// A range may wrap around, but an arc does not. So a bound on the wrong side of t is ignored.
	if x.Lo < t {
		a.first = max(a.first, x.Lo+1)
	}
	if x.Hi >= t {
		a.last = min(a.last, x.Hi)
	}
}

// arcs caches replica sets by token range. It has one entry for each range of the largest ring.
// The other rings rarely split such a range, so most entries are computed only once.
type arcs struct {
	ring    *ring.Ring
	entries []arc // an unused entry has zero replica counts, which match no key
	last    arc   // most recently used; a scan looks up many consecutive tokens of one arc
}

// maxArcs is the maximum number of token ranges whose replica sets are cached. It is enough for 16
// members with 256 virtual nodes each. In a larger ring, several arcs share an entry and evict
// each other.
const maxArcs = 4096

// divideBy sizes the cache of replica sets to have one entry for each range of ring r. The cache
// must be empty.
func (c *arcs) divideBy(r *ring.Ring) {
	c.ring = r
	if n := min(max(r.Len(), 1), maxArcs); n != len(c.entries) {
		c.entries = make([]arc, n)
	}
}

func (c *arcs) clear() {
	clear(c.entries)
	c.last = arc{}
}

// entry returns the cache entry for t. The entry may currently hold a different arc.
func (c *arcs) entry(t ring.Token) *arc { return &c.entries[c.ring.Index(t)%maxArcs] }

// placeArc returns the location of token t for the replica counts w, and the arc around t that has
// the same one. For pinned keys, it is the location of those that are pinned to this member.
func (c *cluster) placeArc(t ring.Token, w replicaCounts) (*location, protocol.TokenRange) {
	if w.base == Pinned {
		return c.placePinned(protocol.Key{Name: c.env.cfg.Self}), protocol.TokenRange{Last: lastToken}
	}
	p := c.placeToken(t, w)
	return p, protocol.TokenRange{First: c.arcs.last.first, Last: c.arcs.last.last}
}

// arcsIn returns the arcs that overlap r, in order, with their locations.
func (c *cluster) arcsIn(r protocol.TokenRange, w replicaCounts) iter.Seq2[protocol.TokenRange, *location] {
	return func(yield func(protocol.TokenRange, *location) bool) {
		for t := r.First; ; {
			p, tokens := c.placeArc(t, w)
			if !yield(tokens, p) || tokens.Last >= r.Last {
				return
			}
			t = tokens.Last + 1
		}
	}
}

// prefixWhere returns the longest prefix of r in which all locations meet a condition. The first
// arc is not checked.
func (c *cluster) prefixWhere(r protocol.TokenRange, w replicaCounts, condition func(*location) bool) protocol.TokenRange {
	for tokens, p := range c.arcsIn(r, w) {
		if tokens.First > r.First && !condition(p) {
			return protocol.TokenRange{First: r.First, Last: tokens.First - 1}
		}
	}
	return r
}
