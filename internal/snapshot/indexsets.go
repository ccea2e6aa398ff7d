package snapshot

import (
	"maps"
	"slices"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
)

// IndexSetOf returns the marks of a key that is wholly in the current builds of some indexes of its type.
func IndexSetOf(p *membership.Placement, typ string, indexes []membership.Index) protocol.IndexSet {
	marks := map[string]string{}
	for _, x := range indexes {
		marks[x.Name] = p.BuildOf(typ, x.Name).Build.Mark()
		if x.IsUnique {
			marks[x.Name] += protocol.ClaimedSuffix
		}
	}
	set := protocol.IndexSetPrefix
	for _, name := range slices.Sorted(maps.Keys(marks)) {
		set += marks[name] + "/"
	}
	return protocol.IndexSet(set)
}

// indexSets returns the value of Head.Indexes.
func indexSets(p *membership.Placement, types []string) map[string]protocol.IndexSet {
	sets := map[string]protocol.IndexSet{}
	for _, typ := range types {
		var indexes []membership.Index
		isSettled := true
		for _, c := range p.Constraints {
			if c.Type != typ || c.IsUnique {
				continue
			}
			isUnique := p.Constraints.Has(membership.Constraint{Type: typ, Index: c.Index, IsUnique: true})
			indexes = append(indexes, membership.Index{Name: c.Index, IsUnique: isUnique})
			build := p.BuildOf(typ, c.Index)
			isSettled = isSettled && !build.IsRebuilding && len(build.DisputedBy) == 0
		}
		if len(indexes) > 0 && isSettled {
			sets[typ] = IndexSetOf(p, typ, indexes)
		}
	}
	if len(sets) == 0 {
		return nil
	}
	return sets
}
