package core

import (
	"fmt"
	"slices"
	"strings"
)

// TypeSet lists the actor types whose keys some members may own. It changes when the rollout of a
// schema version is finished.
type TypeSet struct {
	ID    uint64
	Names []string // sorted
}

// sameTypes reports whether two placements have the same TypeSets.
func sameTypes(a, b *Placement) bool {
	return slices.EqualFunc(a.Types, b.Types, func(x, y TypeSet) bool { return x.ID == y.ID && slices.Equal(x.Names, y.Names) })
}

// knowing covers the actor types that some possible owner of keys cannot run. It maps each of them
// to the ids of the TypeSets that include it. It is nil if all members can run the same types,
// which is the usual case and costs nothing.
type knowing map[string][]uint64

func knowingOf(p *placement) knowing {
	v := p.Placement
	known, sets := map[string][]uint64{}, map[uint64]bool{}
	for typ := range v.Replicas { // includes types that no member has any more
		if typ != "" {
			known[typ] = []uint64{}
		}
	}
	for _, s := range v.Types {
		for _, typ := range s.Names {
			known[typ] = append(known[typ], s.ID)
		}
	}
	for _, m := range v.Members {
		if kept := func(k Kept) bool { return k.Member == m.ID }; m.Types != 0 && (p.base.Has(m.ID) || p.next.Has(m.ID) || slices.ContainsFunc(v.Kept, kept)) {
			sets[m.Types] = true
		}
	}
	var out knowing
	for typ, ids := range known {
		for set := range sets {
			if !slices.Contains(ids, set) {
				if out == nil {
					out = knowing{}
				}
				out[typ] = ids
				break
			}
		}
	}
	return out
}

// runs reports whether a member can run actors of a type. A member that has not reported its types
// can run all.
func (p *placement) runs(m MemberInfo, typ string) bool {
	ids, partly := p.knowing[typ]
	return !partly || m.Types == 0 || slices.Contains(ids, m.Types)
}

// knownPlace identifies the place of a type's keys in an arc, or of a type's keys that are pinned
// to a member.
type knownPlace struct {
	arc    *placed
	typ    string
	member string
}

// placeKnown returns the place of a key whose type only some members can run. Any member may hold
// the copies, but only a replica that can run the type may own the key. The result is kept, so that
// the keys of an arc share it.
func (c *cluster) placeKnown(p *placed, typ string) *placed {
	if _, partly := c.placement.knowing[typ]; !partly {
		return p
	}
	if q := c.known[knownPlace{arc: p, typ: typ}]; q != nil {
		return q
	}
	q := new(placed)
	*q = *p
	q.owner, _ = c.ownerBy(&c.links, p, typ)
	c.known[knownPlace{arc: p, typ: typ}] = q
	return q
}

// unknown returns the reason why a key has no owner if none of its replicas can run its type, else
// "".
func (c *cluster) unknown(k Key, p *placed) string {
	if len(p.up) == 0 || c.placement.knowing[k.Type] == nil {
		return ""
	}
	var others []string
	for _, m := range c.placement.Members {
		if c.placement.runs(m, k.Type) {
			others = append(others, m.ID)
		}
	}
	return fmt.Sprintf("%s cannot run type %s, which only %s can run: start them with a program that has the type; "+
		"if `cluster upgrade status` shows a rollout of the type, finish it or undo it", strings.Join(p.up, ", "), k.Type, strings.Join(others, ", "))
}

// nobody returns the reason why a key has no owner.
func (c *cluster) nobody(k Key, p *placed) string {
	if len(c.placement.Base) == 0 {
		return "the cluster has not formed yet, so no member holds keys; to see what it waits for, run: cluster status"
	}
	if c.placement.pinned(k.Type) && len(p.s) == 0 {
		return fmt.Sprintf("%s is pinned to %q, which is not a member on the ring; a key of this type is written key@member", k, PinnedTo(k))
	}
	if why := c.unknown(k, p); why != "" {
		return why
	}
	return fmt.Sprintf("no member of %v is up and complete: %s", p.s, c.placement.where())
}
