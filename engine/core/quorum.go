package core

import (
	"slices"

	"chainmail/engine/protocol"
)

// quorum reports whether the members for which ok is true form a quorum of a key's replica set.
// need returns the quorum size for a set of a given size. In the switch stage, a quorum is needed
// in both the set on Base and the set on Next (joint consensus).
func (c *cluster) quorum(p *location, need func(int) int, ok func(id string) bool) bool {
	// S takes part in every quorum, because an abort returns to it. Members that are down still
	// count toward its size, or two quorums might not overlap.
	if countWhere(p.base, ok) < need(len(p.base)) {
		return false
	}
	// S' must have every write of the switch stage, because it decides alone after the step.
	return c.placement.Stage != protocol.Switch || countWhere(p.joint, ok) >= need(len(p.joint))
}

// countWhere returns the number of members of a set for which ok is true.
func countWhere(set []string, ok func(id string) bool) (n int) {
	for _, id := range set {
		if ok(id) {
			n++
		}
	}
	return n
}

// mayAnswer reports whether the placement lists a member as neither down nor refilling.
func (c *cluster) mayAnswer(id string) bool {
	m, ok := c.placement.Member(id)
	return ok && !m.Down && !m.Refilling
}

// isReady reports whether a member may answer, and this one reaches it.
func (c *cluster) isReady(id string) bool {
	return c.mayAnswer(id) && c.links.connected(c.env.cfg.Self, id)
}

func (c *cluster) isDown(id string) bool { return c.placement.IsDown(id) }

// W returns the write quorum size for a replica set of n members: a majority.
func W(n int) int { return n/2 + 1 }

// R returns the read quorum size for a replica set of n members: the smallest number of members
// that intersects every write quorum.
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
