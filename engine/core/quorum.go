package core

import "slices"

// quorum reports whether enough members of a key's replica set satisfy ok. need returns how many
// are enough for a set of a given size. In the switch stage the set on Next must have enough too.
func (c *cluster) quorum(p *placed, need func(int) int, ok func(id string) bool) bool {
	count := func(set []string) int {
		n := 0
		for _, id := range set {
			if ok(id) {
				n++
			}
		}
		return n
	}
	if count(p.s) < need(len(p.s)) {
		return false
	}
	return c.placement.Stage != Switch || count(p.sn) >= need(len(p.sn))
}

// mayAnswer reports whether a member is up and has its memory, according to the placement.
func (c *cluster) mayAnswer(id string) bool {
	m, ok := c.placement.Member(id)
	return ok && !m.Down && !m.Refilling
}

func (c *cluster) isDown(id string) bool {
	m, ok := c.placement.Member(id)
	return !ok || m.Down
}

// W returns the size of a majority of n members, which a write needs.
func W(n int) int { return n/2 + 1 }

// R returns the smallest number of members of a set of n that always includes a member of each
// majority.
func R(n int) int { return n - W(n) + 1 }

// union returns the members of a, followed by the members of b that are not in a.
func union(a, b []string) []string {
	if len(a) == len(b) && (len(a) == 0 || &a[0] == &b[0]) {
		return a
	}
	out := slices.Clone(a)
	for _, id := range b {
		if !slices.Contains(out, id) {
			out = append(out, id)
		}
	}
	return out
}
