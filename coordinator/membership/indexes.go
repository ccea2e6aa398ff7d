package membership

import (
	"maps"
	"slices"

	"chainmail/internal/upgrade"
)

// The placement records which indexes are enforced, so that this does not depend on which programs
// happen to run. A member whose program lacks an enforced index owns no keys of its type, because
// its writes would take them out of the index. Only members on the ring count below.
//   - An index is enforced once a majority of its type's members has it, and no running one lacks it.
//     The members then add the existing keys to it.
//   - A unique index also waits for the members that are stopping or down. Their programs claim no
//     values, and a write that one of them has begun may still commit.
//   - It is dropped when the rollout of a program without it becomes final, or by an operator.

// Index is a secondary index as a member's program defines it.
type Index struct {
	Name     string `json:"name"`
	IsUnique bool   `json:"unique,omitempty"`
}

// ClaimSuffix makes the name of the type that holds the claims on unique values: those of "user" are
// keys of "user.unique". Every member that has a type can run its claims, even if its program has no
// unique index. So a new unique index can claim values as soon as one member has it.
const ClaimSuffix = ".unique"

// Constraint is an index that is enforced. A unique index has one with and one without IsUnique, so
// that its queries continue while its uniqueness is added or dropped.
type Constraint struct {
	Type     string `json:"type,omitempty"`
	Index    string `json:"index,omitempty"`
	IsUnique bool   `json:"unique,omitempty"`
}

// constraints returns the constraints that t obeys.
func (t Type) constraints() (all []Constraint) {
	for _, x := range t.Indexes {
		all = append(all, Constraint{Type: t.Name, Index: x.Name})
		if x.IsUnique {
			all = append(all, Constraint{Type: t.Name, Index: x.Name, IsUnique: true})
		}
	}
	return all
}

func (t Type) obeys(c Constraint) bool {
	return slices.ContainsFunc(t.Indexes, func(x Index) bool { return x.Name == c.Index && (x.IsUnique || !c.IsUnique) })
}

// Constraints lists the indexes that a cluster enforces.
type Constraints []Constraint

// Has reports whether c is enforced.
func (all Constraints) Has(c Constraint) bool { return slices.Contains(all, c) }

// missingIn returns the constraints of the type that a program with the definition t does not obey.
func (all Constraints) missingIn(t Type) (missing []Constraint) {
	for _, c := range all {
		if c.Type == t.Name && !t.obeys(c) {
			missing = append(missing, c)
		}
	}
	return missing
}

func (all Constraints) without(dropped []Constraint) (left Constraints) {
	for _, c := range all {
		if !slices.Contains(dropped, c) {
			left = append(left, c)
		}
	}
	return left
}

// MembersWithout returns the sorted IDs of the members on the ring that have the type of c, but not its index.
func MembersWithout(p *Placement, c Constraint) []string {
	definitions := definitionsOnRing(p, c.Type)
	maps.DeleteFunc(definitions, func(_ string, t Type) bool { return t.obeys(c) })
	return slices.Sorted(maps.Keys(definitions))
}

// enforceIndexes adds the constraints of the indexes that are rolled out.
func (p *draft) enforceIndexes() {
	for _, set := range p.TypeSets {
		for _, t := range set.Types {
			for _, c := range t.constraints() {
				// Queries of a new unique index must not answer before it is unique.
				strictest := Constraint{Type: c.Type, Index: c.Index, IsUnique: true}
				strictest.IsUnique = t.obeys(strictest)
				if p.Constraints.Has(c) || !p.isRolledOut(strictest) {
					continue
				}
				p.Constraints = append(slices.Clip(p.Constraints), c)
				if c.IsUnique {
					p.Building = append(slices.Clip(p.Building), c)
				} else if p.findBuild(c.Type, c.Index) >= 0 {
					// Idle keys may still have the entries of the dropped index with this name.
					p.setBuild(BuildState{Build: p.BuildOf(c.Type, c.Index).Build.next()})
				}
			}
		}
	}
}

// isRolledOut reports whether enough members have an index to enforce it.
func (p *Placement) isRolledOut(c Constraint) bool {
	without := MembersWithout(p, c)
	isAwaited := func(id string) bool {
		m, _ := p.Member(id)
		return c.IsUnique || isRunning(m)
	}
	return !slices.ContainsFunc(without, isAwaited) && 2*len(without) < len(definitionsOnRing(p, c.Type))
}

// drop stops enforcing constraints. It modifies no slice that p shares with its copies.
func (p *Placement) drop(constraints []Constraint) {
	p.Constraints = p.Constraints.without(constraints)
	p.Building = p.Building.without(constraints)
	for _, c := range constraints {
		if !c.IsUnique && p.Cluster() >= upgrade.Trials {
			p.setBuild(BuildState{Build: p.BuildOf(c.Type, c.Index).Build})
		}
	}
}

// markBuilt records that all keys are in a unique index.
func (p *draft) markBuilt(typ, index string) Result {
	c := Constraint{Type: typ, Index: index, IsUnique: true}
	if !p.Building.Has(c) {
		return Result{Code: CodeUnchanged}
	}
	p.Building = p.Building.without([]Constraint{c})
	return Result{}
}

// dropIndex stops enforcing an index at an operator's request, while some members still have it.
func (p *draft) dropIndex(typ, index string) Result {
	plain := Constraint{Type: typ, Index: index}
	unique := Constraint{Type: typ, Index: index, IsUnique: true}
	isDefined := len(MembersWithout(&p.Placement, plain)) < len(definitionsOnRing(&p.Placement, typ))
	switch {
	case !p.Constraints.Has(plain) && !isDefined:
		return invalid("no member has a type %.64q with an index %.64q; see: cluster index status", typ, index)
	case !p.Constraints.Has(plain):
		return Result{Code: CodeUnchanged}
	case !p.isRolledOut(plain):
		p.drop([]Constraint{plain, unique})
	case p.Constraints.Has(unique) && !p.isRolledOut(unique): // some programs have it without uniqueness
		p.drop([]Constraint{unique})
	default: // it would be enforced again at once
		return invalid("all running members have the index %s of type %s; "+
			"first start one with the program that lacks it", index, typ)
	}
	return Result{}
}
