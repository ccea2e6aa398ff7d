package core

import (
	"maps"
	"slices"

	"chainmail/engine/protocol"
)

// Reach is a member's view of which members can reach each other. Like MemberInfo.Down, it is only
// a hint. It determines which member this one regards as a key's owner, and how messages are
// routed. It never affects quorums. Two members with different views may both try to own a key,
// but only one of them can commit.
type Reach struct {
	Unreachable [][2]string // pairs of members that cannot reach each other, in any order
	// Yielding lists members that should own keys only if no other member can, because they are
	// starting, have just come back, or are about to stop.
	Yielding []string
	Full     []string // members that are low on disk space; they are also in Yielding, see space.go
}

// links records which members cannot reach each other, and which prefer not to own keys. It is a
// Reach indexed for fast lookups. It is immutable. The zero value means that all members reach
// each other.
type links struct {
	unreachable map[[2]string]bool
	yielding    map[string]bool
}

func newLinks(r Reach) links {
	l := links{unreachable: map[[2]string]bool{}, yielding: map[string]bool{}}
	for _, p := range r.Unreachable {
		l.unreachable[pair(p[0], p[1])] = true
	}
	for _, id := range r.Yielding {
		l.yielding[id] = true
	}
	return l
}

func pair(a, b string) [2]string { return [2]string{min(a, b), max(a, b)} }

// isHealthy reports whether the cluster is fully connected, and no member has asked to avoid
// owning keys.
func (l *links) isHealthy() bool { return len(l.unreachable)+len(l.yielding) == 0 }

func (l *links) equal(o *links) bool {
	return maps.Equal(l.unreachable, o.unreachable) && maps.Equal(l.yielding, o.yielding)
}

// connected reports whether two members can reach each other, as far as is known.
func (l *links) connected(a, b string) bool {
	return len(l.unreachable) == 0 || a == b || !l.unreachable[pair(a, b)]
}

// reachesMajority reports whether a member can reach a majority of a set.
func (l *links) reachesMajority(id string, set []string) bool {
	n := 0
	for _, x := range set {
		if l.connected(id, x) {
			n++
		}
	}
	return n >= W(len(set))
}

// fitness ranks the candidates for owning a key; lower is better. Ties go to the member that comes
// first in the order of the steering.
type fitness int

const (
	fit            fitness = iota
	fitYielding            // it could commit, but prefers that others own its keys
	fitNoMajority          // it cannot reach a majority of the key's replicas
	fitUnreachable         // this member cannot reach it, not even through another member
)

// pastLinks is an earlier reachability view, which was replaced at time until.
type pastLinks struct {
	links
	until protocol.Time
	gen   uint64 // the first generation after the change
}

const (
	// formerFor is how long after a key has moved its new owner still sends a Release to the
	// former one. After that time, the former owners' activations have ended.
	formerFor = 5000 * ms
	// maxPastChanges is the maximum number of entries in cluster.past.
	maxPastChanges = 8
)

// setReach makes r the current reachability view. It reports whether keys may have other owners
// now.
func (c *cluster) setReach(r Reach) bool {
	c.full = r.Full
	now := newLinks(r)
	if now.equal(&c.links) {
		return false
	}
	c.past = append(c.past, pastLinks{c.links, c.env.now, c.gen + 1})
	c.links = now
	if n := len(c.past) - maxPastChanges; n > 0 {
		c.past = slices.Delete(c.past, 0, n)
	}
	if c.placement != nil {
		c.placeAgain()
	}
	return true
}

func (c *cluster) fitness(l *links, m *protocol.MemberInfo, p *location) fitness {
	id := m.ID
	switch {
	case c.nextHop(l, id, nil) == "":
		return fitUnreachable
	case !l.reachesMajority(id, p.base) || !l.reachesMajority(id, p.joint):
		return fitNoMajority
	case l.yielding[id] || m.Yields:
		return fitYielding
	}
	return fit
}

// currentOwner returns the owner of a key under the present placement and reachability.
func (c *cluster) currentOwner(p *location, terms ownerTerms) string {
	if c.links.isHealthy() {
		return c.placement.owner(p.base, terms)
	}
	owner, _ := c.bestFit(&c.links, p, c.placement.Steering.Order(p.up, terms.preferred), terms.typ)
	return owner
}

// bestFit returns the first of the candidates that is fittest to own a key of a type under the
// reachability view l, and its fitness.
func (c *cluster) bestFit(l *links, p *location, candidates []string, typ string) (owner string, how fitness) {
	how = fitUnreachable + 1
	for _, id := range candidates {
		m, _ := c.placement.Member(id)
		if f := c.fitness(l, &m, p); f < how && c.placement.canRun(m, typ, p.base) {
			owner = id
			how = f
		}
	}
	return owner, how
}

// nextHop returns the next hop for a message to the given member: that member if it is directly
// reachable, and otherwise one that can forward the message. The members listed in the last
// argument are preferred, because they know the key. It returns "" if there is no route.
func (c *cluster) nextHop(l *links, to string, first []string) string {
	self := c.env.cfg.Self
	if l.connected(self, to) {
		return to
	}
	passes := func(id string) bool {
		m, ok := c.placement.Member(id)
		isUp := ok && !m.Down && m.Incarnation != 0
		return isUp && id != to && id != self && l.connected(self, id) && l.connected(id, to)
	}
	if i := slices.IndexFunc(first, passes); i >= 0 {
		return first[i]
	}
	for i := range c.placement.Members {
		if id := c.placement.Members[i].ID; passes(id) {
			return id
		}
	}
	return ""
}

// canRelease reports whether the former owner id is up and reachable, so that a new owner can ask
// it to end its activation first. This is only a guess: a stopping member may be gone by then. A
// member that was declared lost cannot release a key, even before it is marked as down. Its
// incarnation is 0.
func (c *cluster) canRelease(id string) bool {
	m, ok := c.placement.Member(id)
	return ok && m.Incarnation != 0 && !m.Down && c.links.connected(c.env.cfg.Self, id)
}

// unreachable reports whether an incarnation of a member can no longer answer this member.
func (c *cluster) unreachable(id string, inc uint64) bool {
	m, ok := c.placement.Member(id)
	return !ok || m.Down || m.Incarnation != inc || !c.links.connected(c.env.cfg.Self, id)
}
