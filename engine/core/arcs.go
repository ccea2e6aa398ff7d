package core

import "chainmail/ring"

// arc caches the replica sets of the tokens from first to last, inclusive. These tokens share
// their replica sets in every recent placement (cluster.hist).
type arc struct {
	first, last ring.Token
	width       width
	placed      *placed
}

func (a *arc) has(t ring.Token, w width) bool { return a.first <= t && t <= a.last && a.width == w }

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
	entries []arc // an unused entry has width 0, which matches no key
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
