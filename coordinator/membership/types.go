package membership

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"chainmail/internal/plural"
	"chainmail/internal/upgrade"
	"chainmail/internal/view"
	"chainmail/ring"
)

// Pinned is the replica count of types with pinned keys. The name of such a key selects the member
// that stores its only copy.
const Pinned = -1

// Type is an actor type as a member's binary defines it.
type Type struct {
	Name string `json:"name"`
	// Replicas is the replica count that the binary asks for, or Pinned. 0 accepts the cluster's
	// count.
	Replicas int      `json:"replicas,omitempty"`
	Methods  []string `json:"methods,omitempty"` // including the queries of indexes; see calls.FindPrefix
	Private  []string `json:"private,omitempty"` // the methods that only the program and operators may call
	Schema   int      `json:"schema,omitempty"`  // the version in which it writes states; it reads earlier ones too
	Indexes  []Index  `json:"indexes,omitempty"`
	Fields   Fields   `json:"fields,omitempty"`
	Converts []string `json:"converts,omitempty"` // the fields of earlier states that its Migrate reads
}

// TypeSet is a list of actor types that the placement stores once for all members whose binaries
// have exactly these types.
type TypeSet struct {
	ID    uint64 `json:"id"` // the revision that added the set; 0 means no set
	Types []Type `json:"types"`
}

// The maximum number of types that one member may register, and of methods per type. These limits
// keep the placement small.
const (
	maxTypes   = 1024
	maxMethods = 1024
)

// equal reports whether two types are the same in every respect.
func (t Type) equal(o Type) bool {
	return t.Name == o.Name && t.Replicas == o.Replicas && t.Schema == o.Schema &&
		slices.Equal(t.Methods, o.Methods) && slices.Equal(t.Private, o.Private) &&
		slices.Equal(t.Indexes, o.Indexes) && slices.Equal(t.Fields, o.Fields) && slices.Equal(t.Converts, o.Converts)
}

// Count returns the replica count of an actor type, or Pinned.
func (p *Placement) Count(typ string) int { return CountOf(p.Replicas, typ) }

// CountOf looks up the replica count of an actor type in a map like Placement.Replicas. It falls
// back to the default count.
func CountOf(replicas map[string]int, typ string) int {
	if n := replicas[view.PlacedAs(typ)]; n != 0 {
		return n
	}
	return replicas[""]
}

// TypesOf returns the types that a member has registered. It returns false for a member that has
// not reported its types.
func (p *Placement) TypesOf(m Member) ([]Type, bool) {
	i := slices.IndexFunc(p.TypeSets, func(s TypeSet) bool { return m.Types != 0 && s.ID == m.Types })
	if i < 0 {
		return nil, false
	}
	return p.TypeSets[i].Types, true
}

// definition returns a member's definition of an actor type, and reports whether it has one. A member
// that has a type also has those that are derived from it; see derivedSuffixes.
func (p *Placement) definition(m Member, typ string) (Type, bool) {
	types, _ := p.TypesOf(m)
	t, ok := findType(types, typ)
	for _, suffix := range p.derivedSuffixes() {
		if base, isDerived := strings.CutSuffix(typ, suffix); !ok && isDerived && p.wasRegistered(typ) {
			_, ok = findType(types, base)
			t.Name = typ
		}
	}
	return t, ok
}

// derivedSuffixes make the names of the types for the claims and for the segments of a type. They need no code of the
// application, so a member runs them even if its program lacks the unique index or the log. Then these work as soon
// as one member has them, and their keys can be deleted after no member has them any more.
func (p *Placement) derivedSuffixes() []string {
	if p.Cluster() < upgrade.Logs {
		return []string{ClaimSuffix}
	}
	return []string{ClaimSuffix, view.SegmentSuffix}
}

// takesCountOf returns the type from which typ is derived, if typ follows its replica count.
func (p *Placement) takesCountOf(typ string) (base string, follows bool) {
	for _, suffix := range p.derivedSuffixes() {
		if base, isDerived := strings.CutSuffix(typ, suffix); isDerived {
			return base, p.Cluster() >= upgrade.DerivedCounts
		}
	}
	return "", false
}

// wasRegistered reports whether any member has ever registered an actor type.
func (p *Placement) wasRegistered(typ string) bool {
	_, ok := p.Replicas[typ]
	return ok && typ != ""
}

// Knowing returns the IDs of the members that have registered the given method of a type. If
// method is "", it returns all members that have the type.
func (p *Placement) Knowing(typ, method string) (ids []string) {
	for _, m := range p.Members {
		if t, ok := p.definition(m, typ); ok && (method == "" || slices.Contains(t.Methods, method)) {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

// IsAbandoned reports whether an actor type was registered once, and no member has it any more. Its
// keys stay until an operator deletes them.
func (p *Placement) IsAbandoned(typ string) bool {
	return p.wasRegistered(typ) && len(p.Knowing(typ, "")) == 0
}

// IsPrivate reports whether any member has registered a method as private.
func IsPrivate(p *Placement, typ, method string) bool {
	return slices.ContainsFunc(p.TypeSets, func(s TypeSet) bool {
		t, _ := findType(s.Types, typ)
		return slices.Contains(t.Private, method)
	})
}

func findType(types []Type, name string) (Type, bool) {
	i, ok := slices.BinarySearchFunc(types, name, func(t Type, name string) int { return cmp.Compare(t.Name, name) })
	if !ok {
		return Type{}, false
	}
	return types[i], true
}

// checkTypes validates the types that a member registers. It rejects malformed lists, replica
// counts that conflict with the cluster's, and programs that do not fit the stored data.
func (p *draft) checkTypes(id string, types []Type) Result {
	if len(types) > maxTypes {
		return invalid("member %s has %d actor types; at most %d are allowed", id, len(types), maxTypes)
	}
	fields := 0
	for i, t := range types {
		fields += len(t.Fields)
		switch {
		case fields > MaxFields:
			return reject(CodeTypes, "the states, messages and answers of member %s have more than %d fields in all, "+
				"of which %d are in type %s; give its largest structs MarshalBinary and UnmarshalBinary methods",
				id, MaxFields, len(t.Fields), t.Name)
		case t.Name == "" || i > 0 && types[i-1].Name >= t.Name:
			return invalid("member %s registers actor type %q; "+
				"types need a name, and each must be listed once, in order", id, t.Name)
		case len(t.Methods) > maxMethods:
			return invalid("type %s of member %s has %d methods; at most %d are allowed",
				t.Name, id, len(t.Methods), maxMethods)
		case t.Replicas != Pinned && (t.Replicas < 0 || t.Replicas > ring.MaxReplicas):
			return invalid("member %s asks for %d replicas of type %s; 1 to %d are allowed",
				id, t.Replicas, t.Name, ring.MaxReplicas)
		}
		if why := p.whyIncompatible(id, t); why != "" {
			return reject(CodeTypes, "the program of member %s is incompatible with type %s in this cluster: %s",
				id, t.Name, why)
		}
		have := p.Count(t.Name)
		_, follows := p.takesCountOf(t.Name) // then only the count of the other type is the program's choice
		conflicts := p.wasRegistered(t.Name) && t.Replicas != 0 && t.Replicas != have && !follows
		// Only a change may alter a count, because copies have to move. Binaries from before or
		// after such a change must still be able to start.
		if conflicts && !p.isFormerOrPlanned(t.Name, t.Replicas) {
			return reject(CodeTypes, "type %s %s in this cluster, but member %s wants it with %s: "+
				"set the type's Options to the cluster's value and start the member again%s",
				t.Name, hasText(have), id, countText(t.Replicas), orChange(t, have))
		}
	}
	return Result{}
}

func orChange(t Type, have int) string {
	if have == Pinned || t.Replicas == Pinned {
		return ""
	}
	return fmt.Sprintf(", or change the cluster's with: cluster change apply --replicas %s=%d", t.Name, t.Replicas)
}

func hasText(n int) string {
	if n == Pinned {
		return "is pinned"
	}
	return "has " + countText(n)
}

func countText(n int) string {
	if n == Pinned {
		return "pinned keys"
	}
	return plural.Of(n, "replica", "replicas")
}

// declareTypes records the replica counts of types that are new to the cluster. Such a type has no
// keys yet, because no member could run it. declareTypes reports whether the placement version must
// be incremented. That is the case if a count differs from the default, which members have assumed
// for the type so far.
func (p *draft) declareTypes(types []Type) (moves bool) {
	next := maps.Clone(p.Replicas)
	for _, t := range types {
		if _, used := next[t.Name]; !used {
			next[t.Name] = t.Replicas
			// The program may still name a former count. types is sorted, so next has base.
			if base, follows := p.takesCountOf(t.Name); follows && next[base] != Pinned {
				next[t.Name] = next[base]
			}
			moves = moves || CountOf(next, t.Name) != next[""]
		}
	}
	if len(next) > len(p.Replicas) {
		p.Replicas = next
	}
	return moves
}

// typeSet returns the ID under which the placement stores this list of actor types, and adds the
// list if it is new. It returns 0 if types is nil.
func (p *draft) typeSet(types []Type) uint64 {
	if types == nil {
		return 0
	}
	for _, s := range p.TypeSets {
		if slices.EqualFunc(s.Types, types, Type.equal) {
			return s.ID
		}
	}
	id := p.Revision + 1
	p.TypeSets = append(slices.Clip(p.TypeSets), TypeSet{id, types})
	return id
}

// pruneTypes removes from the placement the lists of actor types that no member has any more.
func (p *draft) pruneTypes() {
	unused := func(s TypeSet) bool {
		return !slices.ContainsFunc(p.Members, func(m Member) bool { return m.Types == s.ID })
	}
	if slices.ContainsFunc(p.TypeSets, unused) {
		p.TypeSets = slices.DeleteFunc(slices.Clone(p.TypeSets), unused)
	}
}

// Missing is an actor type or a method that a member lacks and that other members on the ring have.
type Missing struct {
	Member string
	Type   string
	Method string   // "": the member lacks the whole type
	Others []string // members that have it
}

// String returns a sentence that names the member, what it lacks, and who has it.
func (m Missing) String() string {
	what := "type " + m.Type
	if m.Method != "" {
		what = "method " + m.Method + " of " + what
	}
	return fmt.Sprintf("member %s does not have %s, but %s", m.Member, what, having(m.Others))
}

// MissingTypes returns the types and methods that the members added by a change lack, compared with
// the members that stay on the ring.
func (p *Placement) MissingTypes(c ChangeCommand) (out []Missing) {
	note := func(m Missing, other string) {
		i := slices.IndexFunc(out, func(o Missing) bool {
			return o.Member == m.Member && o.Type == m.Type && o.Method == m.Method
		})
		if i < 0 {
			i = len(out)
			out = append(out, m)
		}
		out[i].Others = append(out[i].Others, other)
	}
	for _, id := range c.Add {
		added, _ := p.Member(id)
		has, hasReported := p.TypesOf(added)
		if !hasReported { // it is assumed to have all types
			continue
		}
		for _, x := range p.Target {
			if slices.Contains(c.Remove, x.ID) {
				continue
			}
			m, _ := p.Member(x.ID)
			types, _ := p.TypesOf(m)
			for _, t := range types {
				mine, ok := findType(has, t.Name)
				if !ok {
					note(Missing{Member: id, Type: t.Name}, x.ID)
					continue
				}
				for _, name := range t.Methods {
					if !slices.Contains(mine.Methods, name) {
						note(Missing{Member: id, Type: t.Name, Method: name}, x.ID)
					}
				}
			}
		}
	}
	return out
}

func having(ids []string) string {
	if len(ids) == 1 {
		return "member " + ids[0] + " has it"
	}
	return "members " + strings.Join(ids, ", ") + " have it"
}
