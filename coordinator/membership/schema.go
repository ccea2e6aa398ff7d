package membership

import (
	"maps"
	"slices"
	"strings"
)

// A binary writes the state of each actor type in one schema version, and can read that version
// and all earlier ones. The placement decides which version may be written:
//   - Until the rollout of a version is finished, members that would write it own no keys of the
//     type. They can therefore be stopped or rolled back at any time.
//   - A rollout finishes when a majority of the ring has the version and no running member of the
//     ring lacks it, or when an operator finalizes it. This cannot be undone.

// SchemaPrefix begins the fake method names through which a member reports the schema version of
// an actor type. Type.Methods has one such name for each version above 0.
const SchemaPrefix = "@schema"

// Schema returns the schema version in which the member's binary writes the state of the type.
func (t Type) Schema() (version int) {
	for _, m := range t.Methods {
		if strings.HasPrefix(m, SchemaPrefix) {
			version++
		}
	}
	return version
}

// Rollout describes a schema upgrade of an actor type that is in progress: some members have a
// different schema version from the one that the cluster may write.
type Rollout struct {
	Type    string   `json:"type"`
	Version int      `json:"version"`          // the schema version that may be written
	Newest  int      `json:"newest"`           // the highest version that a member on the ring has
	Ahead   []string `json:"ahead,omitempty"`  // members with a higher version; they own no keys of the type
	Behind  []string `json:"behind,omitempty"` // members with a lower version
}

// schemasOnRing returns the schema version of a type by member ID, for the members on the ring
// that have the type.
func (p *Placement) schemasOnRing(typ string) map[string]int {
	versions := map[string]int{}
	for id, t := range definitionsOnRing(p, typ) {
		versions[id] = t.Schema()
	}
	return versions
}

// definitionsOnRing returns the definition of a type by member ID, for the members on the ring that
// have the type.
func definitionsOnRing(p *Placement, typ string) map[string]Type {
	definitions := map[string]Type{}
	for _, m := range p.Members {
		types, _ := p.TypesOf(m)
		if t, ok := findType(types, typ); ok && p.Places(m.ID) {
			definitions[m.ID] = t
		}
	}
	return definitions
}

// isRunning reports whether a member is up, and has not begun to stop.
func isRunning(m Member) bool { return !m.Down && (m.Phase == Serving || m.Phase == Starting) }

// versionedTypes returns the sorted names of the types whose schema version is above 0, either in
// the cluster or on some member.
func (p *Placement) versionedTypes() []string {
	names := slices.Collect(maps.Keys(p.Schemas))
	for _, set := range p.TypeSets {
		for _, t := range set.Types {
			if t.Schema() > 0 {
				names = append(names, t.Name)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// Rollouts returns the schema upgrades in progress, sorted by type: one for each type for which a
// member on the ring has a different schema version from the cluster.
func (p *Placement) Rollouts() (out []Rollout) {
	for _, typ := range p.versionedTypes() {
		r := Rollout{Type: typ, Version: p.Schemas[typ]}
		versions := p.schemasOnRing(typ)
		for _, id := range slices.Sorted(maps.Keys(versions)) {
			r.Newest = max(r.Newest, versions[id])
			if versions[id] > r.Version {
				r.Ahead = append(r.Ahead, id)
			} else if versions[id] < r.Version {
				r.Behind = append(r.Behind, id)
			}
		}
		if len(r.Ahead)+len(r.Behind) > 0 {
			out = append(out, r)
		}
	}
	return out
}

// finishRollouts lets the cluster write a newer schema version of an actor type, once a majority
// of the ring has that version and no running member lacks it. A stopping member does not count as
// running. Otherwise the last member with the old version could not pass its keys to anybody.
func (p *draft) finishRollouts() {
	for _, r := range p.Rollouts() {
		versions := p.schemasOnRing(r.Type)
		lowest := r.Newest
		for id, v := range versions {
			if m, _ := p.Member(id); isRunning(m) {
				lowest = min(lowest, v)
			}
		}
		have := 0
		for _, v := range versions {
			if v >= lowest {
				have++
			}
		}
		if lowest > r.Version && 2*have > len(versions) {
			p.setSchema(r.Type, lowest)
		}
	}
}

// finalizeSchema lets the cluster write the newest schema version of an actor type at an
// operator's request, without waiting for all members to have it.
func (p *draft) finalizeSchema(typ string) Result {
	if len(p.Knowing(typ, "")) == 0 {
		return invalid("no member has the actor type %q", typ)
	}
	for _, r := range p.Rollouts() {
		if r.Type == typ && r.Newest > r.Version {
			p.setSchema(typ, r.Newest)
			return Result{}
		}
	}
	return Result{Code: CodeUnchanged}
}

func (p *draft) setSchema(typ string, version int) {
	schemas := map[string]int{}
	maps.Copy(schemas, p.Schemas)
	schemas[typ] = version
	p.Schemas = schemas
	// Claims do not protect the values of the former schema version any more. An owner that has not
	// heard of that sees the new placement version in the answer to its claim, and refuses the write.
	if slices.ContainsFunc(p.Constraints, func(c Constraint) bool { return c.Type == typ }) {
		p.Version = max(p.Version, p.old.Version+1)
	}
}

// MayOwn reports whether a member's definition of an actor type, given in t, allows it to own keys
// of that type. It must have all enforced unique indexes. It then may if its schema version equals
// the cluster's, and may not if its version is higher.
//
// A member with a lower version cannot read keys that were already converted. It may own keys only
// if so many members are behind that a replica set could consist of them alone.
func (p *Placement) MayOwn(t Type) bool {
	if !canEnforce(p, t) {
		return false
	}
	version := p.Schemas[t.Name]
	if t.Schema() >= version {
		return t.Schema() == version
	}
	behind := 0
	for _, v := range p.schemasOnRing(t.Name) {
		if v < version {
			behind++
		}
	}
	return behind >= min(p.Count(t.Name), len(p.Base))
}
