package core

import "chainmail/ring"

// arc is the place of the tokens from first to last. In every placement that is kept, all these
// tokens have the same replica sets.
type arc struct {
	first, last ring.Token
	width       width
	placed      *placed
}

func (a *arc) has(t ring.Token, w width) bool { return a.first <= t && t <= a.last && a.width == w }

// narrow shrinks the arc to the tokens that are in t's arc of a ring.
func (a *arc) narrow(r *ring.Ring, t ring.Token) {
	x := r.Arc(t)
	if x.Lo < t {
		a.first = max(a.first, x.Lo+1)
	}
	if x.Hi >= t {
		a.last = min(a.last, x.Hi)
	}
}

// arcs caches the places of arcs. It has an entry for each arc of the largest ring. The other rings
// rarely divide such an arc, so most places are computed once.
type arcs struct {
	ring    *ring.Ring
	entries []arc // an empty one has the width 0, which no key has
	last    arc   // the one that was used last; a walk asks for many tokens of an arc in a row
}

// maxArcs is the most entries. That is enough for 16 members with 256 virtual nodes. In a larger
// ring, several arcs use an entry in turn.
const maxArcs = 4096

// divideBy sets the ring. The cache must be empty.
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

// entry returns the entry for a token. It may hold another arc.
func (c *arcs) entry(t ring.Token) *arc { return &c.entries[c.ring.Index(t)%maxArcs] }
