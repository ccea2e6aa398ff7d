package membership

import (
	"maps"
	"slices"
	"strings"
)

// The placement records which unique indexes are enforced, so that this does not depend on which
// programs happen to run. A member whose program lacks an enforced index owns no keys of its type.
// Only members on the ring count below.
//   - An index is enforced once a majority of its type's members has it, and no running one lacks it.
//   - It is dropped when no member has it any more, not even one that is down, or by an operator.
//     Members with a lower schema version than the cluster's do not keep it, because there is no
//     way back to their program.
//   - The unique indexes of the programs that lack it are enforced in the same command. So a
//     renamed index is always enforced under one of its names.

// UniquePrefix begins the fake method names through which a member reports the unique indexes of an
// actor type. The name of the index follows it.
const UniquePrefix = "@unique="

// Constraint is a unique index that is enforced.
type Constraint struct {
	Type    string `json:"type,omitempty" since:"2"`
	Index   string `json:"index,omitempty" since:"2"`
	Version uint64 `json:"version,omitempty" since:"2"` // the placement version from which it is enforced
}

func (t Type) hasUnique(index string) bool { return slices.Contains(t.Methods, UniquePrefix+index) }

func (t Type) uniqueIndexes() (names []string) {
	for _, m := range t.Methods {
		if name, ok := strings.CutPrefix(m, UniquePrefix); ok {
			names = append(names, name)
		}
	}
	return names
}

// Constraints lists the unique indexes that a cluster enforces.
type Constraints []Constraint

// Get returns the constraint of a unique index, and whether the index is enforced.
func (all Constraints) Get(typ, index string) (Constraint, bool) {
	for _, c := range all {
		if c.Type == typ && c.Index == index {
			return c, true
		}
	}
	return Constraint{}, false
}

// WithoutUnique returns the sorted IDs of the members on the ring that have an actor type, but not
// the given unique index.
func WithoutUnique(p *Placement, typ, index string) []string {
	programs := definitionsOnRing(p, typ)
	maps.DeleteFunc(programs, func(_ string, t Type) bool { return t.hasUnique(index) })
	return slices.Sorted(maps.Keys(programs))
}

// canEnforce reports whether a member's definition of a type has all enforced indexes of that type.
func canEnforce(p *Placement, t Type) bool {
	isMissing := func(c Constraint) bool { return c.Type == t.Name && !t.hasUnique(c.Index) }
	return !slices.ContainsFunc(p.Constraints, isMissing)
}

// currentDefinitions returns the definitions of a type on the ring, in the order of the members,
// without those that have a lower schema version than the cluster.
func currentDefinitions(p *Placement, typ string) (out []Type) {
	programs := definitionsOnRing(p, typ)
	for _, m := range p.Members {
		if t, ok := programs[m.ID]; ok && t.Schema() >= p.Schemas[typ] {
			out = append(out, t)
		}
	}
	return out
}

// updateConstraints drops and enforces unique indexes as the members' programs change.
func updateConstraints(p *draft) {
	for _, c := range p.Constraints {
		if isAbandoned(p, c) {
			replaceConstraint(p, c)
		}
	}
	for _, set := range p.TypeSets {
		for _, t := range set.Types {
			for _, index := range t.uniqueIndexes() {
				if _, isEnforced := p.Constraints.Get(t.Name, index); !isEnforced && isRolledOut(p, t.Name, index) {
					enforce(p, t.Name, index)
				}
			}
		}
	}
}

// isAbandoned reports whether the whole ring has moved to programs without the index of c.
func isAbandoned(p *draft, c Constraint) bool {
	if slices.ContainsFunc(p.Members, func(m Member) bool { return m.Types == 0 && p.Places(m.ID) }) {
		return false // a recovery has lost the types of this member, which may have the index
	}
	programs := currentDefinitions(&p.Placement, c.Type)
	return len(programs) > 0 && !slices.ContainsFunc(programs, func(t Type) bool { return t.hasUnique(c.Index) })
}

// isRolledOut reports whether enough members have a new unique index to enforce it.
func isRolledOut(p *draft, typ, index string) bool {
	for _, id := range WithoutUnique(&p.Placement, typ, index) {
		if m, _ := p.Member(id); isRunning(m) {
			return false
		}
	}
	have := 0
	for _, t := range currentDefinitions(&p.Placement, typ) {
		// A renamed index waits until the former one is dropped. With both, nobody could own keys.
		if t.hasUnique(index) && canEnforce(&p.Placement, t) {
			have++
		}
	}
	return 2*have > len(definitionsOnRing(&p.Placement, typ))
}

// dropUnique stops enforcing a unique index at an operator's request, while some members still
// have it.
func dropUnique(p *draft, typ, index string) Result {
	c, isEnforced := p.Constraints.Get(typ, index)
	switch {
	case !isEnforced && len(p.Knowing(typ, UniquePrefix+index)) == 0:
		return invalid("no member has a type %.64q with a unique index %.64q; see: cluster index status", typ, index)
	case !isEnforced:
		return Result{Code: CodeUnchanged}
	}
	replaceConstraint(p, c)
	if isRolledOut(p, typ, index) { // it would be enforced again at once
		return invalid("all running members have the unique index %s of type %s; "+
			"first start one with the program that lacks it", index, typ)
	}
	return Result{}
}

// replaceConstraint drops c, and enforces the unique indexes of the programs that lack its index.
func replaceConstraint(p *draft, c Constraint) {
	p.Constraints = slices.DeleteFunc(slices.Clone(p.Constraints), func(o Constraint) bool { return o == c })
	p.Version = max(p.Version, p.old.Version+1)
	for _, t := range currentDefinitions(&p.Placement, c.Type) {
		if t.hasUnique(c.Index) {
			continue
		}
		for _, index := range t.uniqueIndexes() {
			enforce(p, c.Type, index)
		}
	}
}

// enforce adds a constraint, unless it exists. The placement gets a new version, from which an
// owner can tell that it does not know all constraints yet.
func enforce(p *draft, typ, index string) {
	if _, isEnforced := p.Constraints.Get(typ, index); !isEnforced {
		p.Version = max(p.Version, p.old.Version+1)
		p.Constraints = append(slices.Clip(p.Constraints), Constraint{typ, index, p.Version})
	}
}
