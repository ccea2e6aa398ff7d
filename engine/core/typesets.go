package core

import (
	"fmt"
	"slices"
	"strings"

	"chainmail/engine/protocol"
	"chainmail/internal/view"
)

// sameTypes reports whether two placements list the same sets of actor types that members can run.
func sameTypes(a, b *protocol.Placement) bool {
	return slices.EqualFunc(a.Types, b.Types, func(x, y protocol.TypeSet) bool { return x.ID == y.ID && slices.Equal(x.Types, y.Types) })
}

// definitions has the definition of one actor type in each TypeSet that includes it, by ID.
type definitions map[uint64]view.Type

// partialTypes records the actor types that not every member may own, because programs lack them or
// differ in them. In the usual case it is nil, and costs nothing.
type partialTypes map[string]definitions

// partialTypesOf returns the actor types that some member with keys lacks, or has in another
// definition than the cluster.
func partialTypesOf(p *placement) partialTypes {
	v := p.Placement
	known := map[string]definitions{}
	for typ := range v.Replicas { // includes types that no member has any more
		if typ != "" { // "" stands for the default replica count
			known[typ] = definitions{}
		}
	}
	for _, s := range v.Types {
		for _, t := range s.Types {
			if known[t.Name] == nil {
				known[t.Name] = definitions{}
			}
			known[t.Name][s.ID] = t
		}
	}
	sets := map[uint64]bool{} // the TypeSets of the members that may own keys
	for _, m := range v.Members {
		kept := func(k protocol.Kept) bool { return k.Member == m.ID }
		holdsKeys := p.base.Has(m.ID) || p.next.Has(m.ID) || slices.ContainsFunc(v.Kept, kept)
		if holdsKeys && m.Types != 0 { // a member that has not reported its types can run all
			sets[m.Types] = true
		}
	}
	var out partialTypes
	for typ, all := range known {
		for set := range sets {
			if t := all[set]; !t.MayOwn || t.SchemaLag > 0 {
				if out == nil {
					out = partialTypes{}
				}
				out[typ] = all
				break
			}
		}
	}
	return out
}

// isAbandoned reports whether no member has an actor type any more. Any member may own its keys, so
// that an operator can delete them, but none can run their handlers.
func (p *placement) isAbandoned(typ string) bool {
	all, partly := p.partialTypes[typ]
	return partly && len(all) == 0
}

// canRun reports whether a member may own the keys of a type that have the given replica set. A member
// that has not reported its types may own all.
func (p *placement) canRun(m protocol.MemberInfo, typ string, set []string) bool {
	all := p.partialTypes[typ]
	if len(all) == 0 || m.Types == 0 {
		return true
	}
	var lags []int
	for _, id := range set {
		replica, _ := p.Member(id)
		if t, ok := all[replica.Types]; ok {
			lags = append(lags, t.SchemaLag)
		}
	}
	return all[m.Types].MayOwn && all[m.Types].SchemaLag == view.OwnerLag(lags)
}

// missingTypeReason returns the error text for a key that has no owner because none of its live
// replicas can run its type. It returns "" if that is not the cause.
func (c *cluster) missingTypeReason(k protocol.Key, p *location) string {
	if len(p.up) == 0 || len(c.placement.partialTypes[k.Type]) == 0 {
		return ""
	}
	var others []string
	for _, m := range c.placement.Members {
		if c.placement.canRun(m, k.Type, p.base) {
			others = append(others, m.ID)
		}
	}
	return fmt.Sprintf("%s cannot run type %s, which only %s can run: start them with a program that has the type; "+
		"if `cluster upgrade status` shows a rollout of the type, finish it or undo it",
		strings.Join(p.up, ", "), k.Type, strings.Join(others, ", "))
}

// noOwnerReason returns an error text that explains why a key has no owner.
func (c *cluster) noOwnerReason(k protocol.Key, p *location) string {
	if len(c.placement.Base) == 0 {
		return "the cluster has not formed yet, so no member holds keys; to see what it waits for, run: cluster status"
	}
	if c.placement.pinned(k.Type) && len(p.base) == 0 {
		return fmt.Sprintf("%s is pinned to %q, which is not a member on the ring; a key of this type is written key@member",
			k, protocol.PinnedTo(k))
	}
	if why := c.missingTypeReason(k, p); why != "" {
		return why
	}
	return fmt.Sprintf("no member of %v is up and complete: %s%s", p.base, c.placement.where(), c.remedy(p.base))
}
