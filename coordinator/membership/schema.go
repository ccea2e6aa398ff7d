package membership

import (
	"maps"
	"slices"
	"strings"
)

// A program stores the states of each actor type in one schema version, and can read that version and
// the earlier ones. The log decides which version may be written:
//
//   - Until the rollout of a version is finished, members that would write it own no keys of the type.
//     So these members can be stopped or rolled back at any time.
//   - A rollout is finished when a majority of the ring has the version and no running member on the
//     ring lacks it, or when a person finalizes it. It cannot be undone.

// SchemaPrefix begins the entries of Type.Methods that stand for schema versions: one for each
// version above 0.
const SchemaPrefix = "@form"

// Schema returns the schema version in which the program stores states of the type.
func (t Type) Schema() (version int) {
	for _, m := range t.Methods {
		if strings.HasPrefix(m, SchemaPrefix) {
			version++
		}
	}
	return version
}

// Rollout is the state of an actor type of which members have another schema version than the
// cluster.
type Rollout struct {
	Type    string   `json:"type"`
	Version int      `json:"version"`          // the schema version that may be written
	Newest  int      `json:"newest"`           // the highest version that a member on the ring has
	Ahead   []string `json:"ahead,omitempty"`  // members with a higher version; they own no keys of the type
	Behind  []string `json:"behind,omitempty"` // members with a lower version
}

// schemasOnRing returns the schema version of each member on the ring that has a type.
func (p *Placement) schemasOnRing(typ string) map[string]int {
	versions := map[string]int{}
	for _, m := range p.Members {
		types, _ := p.TypesOf(m)
		if t, ok := findType(types, typ); ok && p.Places(m.ID) {
			versions[m.ID] = t.Schema()
		}
	}
	return versions
}

// versionedTypes returns the types of which some member has a schema version above 0, or had one.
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

// Rollouts returns the types whose members on the ring do not all have the cluster's schema version,
// sorted by type.
func (p *Placement) Rollouts() (out []Rollout) {
	for _, typ := range p.versionedTypes() {
		r, versions := Rollout{Type: typ, Version: p.Schemas[typ]}, p.schemasOnRing(typ)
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

// finishRollouts raises the schema versions whose rollouts are finished. A member that is stopping
// does not count as running, so that the last member can hand its keys over.
func (p *Placement) finishRollouts() {
	for _, r := range p.Rollouts() {
		versions, lowest := p.schemasOnRing(r.Type), r.Newest
		for id, v := range versions {
			if m, _ := p.Member(id); !m.Down && (m.Phase == Serving || m.Phase == Starting) {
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

// finalizeSchema finishes the rollout of a type because a person has asked for it.
func (p *Placement) finalizeSchema(typ string) Result {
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

func (p *Placement) setSchema(typ string, version int) {
	schemas := map[string]int{}
	maps.Copy(schemas, p.Schemas)
	schemas[typ] = version
	p.Schemas = schemas
}

// MayOwn reports whether members whose program has the type t may own its keys.
//
// A member with a lower schema version than the cluster cannot read the keys that were converted. It
// leaves all keys to the others if each key has a replica among those.
func (p *Placement) MayOwn(t Type) bool {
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
