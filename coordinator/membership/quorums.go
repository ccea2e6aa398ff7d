package membership

import (
	"iter"
	"slices"

	"chainmail/internal/rings"
)

// ReplicaCounts returns the distinct replica counts of the types that are not pinned, in ascending order.
func (p *Placement) ReplicaCounts() (counts []int) {
	for typ := range p.Replicas { // its values include 0 for the default
		if n := p.Count(typ); n != Pinned {
			counts = append(counts, n)
		}
	}
	slices.Sort(counts)
	return slices.Compact(counts)
}

// ReplicaSets returns the set of n replicas of each range of the base ring. The caller must not
// modify them.
func (p *Placement) ReplicaSets(n int) iter.Seq[[]string] {
	return func(yield func([]string) bool) {
		base, err := rings.Get(p.Ring, p.Base)
		if err != nil { // only before the cluster is formed
			return
		}
		for arc := range base.Arcs() {
			if !yield(base.Replicas(arc.Hi, n)) {
				return
			}
		}
	}
}

// HasMajority reports whether a replica set has a write quorum without the missing members.
func HasMajority(set []string, isMissing func(id string) bool) bool {
	return 2*countMissing(set, isMissing) < len(set)
}

// CountWithoutReadQuorum returns a replica count with which some keys have no read quorum on the base
// ring without the missing members. It returns 0 if there is none. It ignores keys with one replica,
// which stay with a member that is down; see Kept.
func (p *Placement) CountWithoutReadQuorum(isMissing func(id string) bool) int {
	isMissing = memoize(isMissing)
	for _, w := range p.countPairs() {
		if w.base == 1 {
			continue
		}
		for set := range p.ReplicaSets(w.base) {
			if countMissing(set, isMissing) > len(set)/2 {
				return w.base
			}
		}
	}
	return 0
}

func countMissing(set []string, isMissing func(id string) bool) (n int) {
	for _, id := range set {
		if isMissing(id) {
			n++
		}
	}
	return n
}
