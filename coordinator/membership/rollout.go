package membership

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"chainmail/internal/plural"
	"chainmail/internal/view"
)

// The placement records how the keys of each actor type are stored: their schema version, and the
// indexes that every write maintains. A rollout brings a program with a higher version, without one of
// the indexes, or with other values for one. The former program could not use what that one writes. So:
//
//  1. At first, members with the new program own no keys of the type. They can be rolled back.
//  2. The rollout becomes final when some keys could not be served otherwise: a majority of their
//     replicas is running, and none of these may own them. With three replicas, that takes two
//     members with the new program, so a single canary does not cause it there.
//  3. From then on, a key is converted once at least half of its replicas have the new schema version.
//     Any quorum then has a member that can run it. See view.OwnerLag.

// Rollout describes an actor type whose definition on some members of the ring is not the cluster's.
type Rollout struct {
	Type    string   `json:"type"`
	Version int      `json:"version"`          // the schema version that may be written
	Newest  int      `json:"newest"`           // the highest version that a member on the ring has
	Drops   []string `json:"drops,omitempty"`  // the enforced indexes that members in Ahead lack
	Ahead   []string `json:"ahead,omitempty"`  // members that own no keys of the type until the rollout is final
	Behind  []string `json:"behind,omitempty"` // members with a lower schema version
	// Rebuilds has the indexes for which members in Ahead find other values.
	Rebuilds []string `json:"rebuilds,omitempty"`
	// FinalOnStop has the members of which any one makes the rollout final if it stops now.
	FinalOnStop []string `json:"final_on_stop,omitempty"`
}

// String describes the rollout for an operator: whether it is final, or when it will become so.
func (r Rollout) String() string {
	if len(r.Ahead) == 0 {
		return fmt.Sprintf("the rollout of schema version %d of type %s is final, and has not reached %s yet",
			r.Version, r.Type, plural.List(r.Behind, ", "))
	}
	var changes []string
	if r.Newest > r.Version {
		changes = append(changes, fmt.Sprint("schema version ", r.Newest))
	}
	for _, index := range r.Drops {
		changes = append(changes, "no index "+index)
	}
	for _, index := range r.Rebuilds {
		changes = append(changes, "other values in index "+index+" (unavailable during its rebuild)")
	}
	when := "some key has no running replica with the old program"
	if len(r.FinalOnStop) > 0 {
		when = "any of these members stops: " + plural.List(r.FinalOnStop, ", ")
	}
	return fmt.Sprintf("type %s has %s on %s, which can still be rolled back; the rollout becomes final when %s",
		r.Type, strings.Join(changes, " and "), plural.List(r.Ahead, ", "), when)
}

// Rollouts returns the rollouts in progress, sorted by type.
func (p *Placement) Rollouts() []Rollout {
	all := p.listRollouts()
	for i, r := range all {
		for _, m := range p.Members {
			if len(r.Ahead) == 0 || !isRunning(m) || slices.Contains(r.Ahead, m.ID) {
				continue
			}
			if _, isNeeded := p.neededProgram(r.Type, m.ID); isNeeded {
				all[i].FinalOnStop = append(all[i].FinalOnStop, m.ID)
			}
		}
	}
	return all
}

// listRollouts is like Rollouts, but omits FinalOnStop.
func (p *Placement) listRollouts() (out []Rollout) {
	for _, typ := range p.typesThatDiffer() {
		r := Rollout{Type: typ, Version: p.Schemas[typ]}
		definitions := definitionsOnRing(p, typ)
		for _, id := range slices.Sorted(maps.Keys(definitions)) {
			t := definitions[id]
			r.Newest = max(r.Newest, t.Schema)
			if t.Schema < r.Version {
				r.Behind = append(r.Behind, id)
			} else if !p.memberView(id, t).MayOwn {
				r.Ahead = append(r.Ahead, id)
				for _, c := range p.Constraints.missingIn(t) {
					r.Drops = append(r.Drops, c.Index)
				}
				for _, b := range p.disputedBy(id, typ) {
					r.Rebuilds = append(r.Rebuilds, b.Index)
				}
			}
		}
		r.Drops = slices.Compact(slices.Sorted(slices.Values(r.Drops)))
		r.Rebuilds = slices.Compact(slices.Sorted(slices.Values(r.Rebuilds)))
		if len(r.Ahead)+len(r.Behind) > 0 {
			out = append(out, r)
		}
	}
	return out
}

// HasOtherSchema reports whether some member has a type in another schema version than the given one.
func HasOtherSchema(p *Placement, typ string, schema int) bool {
	return slices.ContainsFunc(p.TypeSets, func(s TypeSet) bool {
		t, ok := findType(s.Types, typ)
		return ok && t.Schema != schema
	})
}

// HasEarlierSchema reports whether some member on the ring has a type in a lower schema version than the
// given one.
func HasEarlierSchema(p *Placement, typ string, schema int) bool {
	for _, t := range definitionsOnRing(p, typ) {
		if t.Schema < schema {
			return true
		}
	}
	return false
}

// Maintains reports whether a member has an actor type with all its enforced indexes, in a schema
// version that may be written. Such members share the work of building indexes and converting keys.
func Maintains(p *Placement, m Member, typ string) bool {
	t, ok := p.definition(m, typ)
	return ok && p.memberView(m.ID, t).MayOwn
}

// MembersBehind returns the sorted IDs of the members on the ring that are not down, and have a lower schema
// version of a type than the cluster.
func MembersBehind(p *Placement, typ string) []string {
	definitions := definitionsOnRing(p, typ)
	maps.DeleteFunc(definitions, func(id string, t Type) bool { return t.Schema >= p.Schemas[typ] || p.isDown(id) })
	return slices.Sorted(maps.Keys(definitions))
}

// typesThatDiffer returns the sorted names of the types for which some program has another
// definition than the cluster.
func (p *Placement) typesThatDiffer() (names []string) {
	for _, set := range p.TypeSets {
		for _, t := range set.Types {
			if v := p.typeView(t); !v.MayOwn || v.SchemaLag > 0 {
				names = append(names, t.Name)
			}
		}
	}
	for _, s := range p.Builds {
		if len(s.DisputedBy) > 0 {
			names = append(names, s.Build.Type)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// typeView compares a program's definition of a type with the cluster's.
func (p *Placement) typeView(t Type) view.Type {
	version := p.Schemas[t.Name]
	return view.Type{Name: t.Name, SchemaLag: max(version-t.Schema, 0),
		MayOwn: t.Schema <= version && len(p.Constraints.missingIn(t)) == 0}
}

// memberView is like typeView for the definition of one member, whose disputes count too.
func (p *Placement) memberView(id string, t Type) view.Type {
	v := p.typeView(t)
	v.MayOwn = v.MayOwn && len(p.disputedBy(id, t.Name)) == 0
	return v
}

// definitionsOnRing returns the definition of a type by member ID, for the members on the ring that
// have the type.
func definitionsOnRing(p *Placement, typ string) map[string]Type {
	definitions := map[string]Type{}
	for _, m := range p.Members {
		if t, ok := p.definition(m, typ); ok && p.Places(m.ID) {
			definitions[m.ID] = t
		}
	}
	return definitions
}

// isRunning reports whether a member is up, and has not begun to stop.
func isRunning(m Member) bool { return !m.Down && !hasBegunToStop(m) }

func hasBegunToStop(m Member) bool { return m.Phase != Serving && m.Phase != Starting }

// ownerLag returns the view.OwnerLag of a replica set for the keys of a type.
func (p *Placement) ownerLag(typ string, set []string) int {
	if p.Schemas[typ] == 0 { // nobody can be behind
		return 0
	}
	var lags []int
	for _, id := range set {
		m, _ := p.Member(id)
		if t, ok := p.definition(m, typ); ok {
			lags = append(lags, p.typeView(t).SchemaLag)
		}
	}
	return view.OwnerLag(lags)
}

// mayOwn reports whether a member's program may own keys of a type in a replica set with the given
// ownerLag. A type that no member has is built in, or only its data is left. Any member may own it.
func (p *Placement) mayOwn(m Member, typ string, lag int) bool {
	if t, ok := p.definition(m, typ); ok {
		v := p.memberView(m.ID, t)
		return v.MayOwn && v.SchemaLag == lag
	}
	_, hasReported := p.TypesOf(m)
	return !hasReported || len(p.Knowing(typ, "")) == 0
}

// finishRollouts makes the rollouts final without which some keys would have no owner. It runs in the
// command that stops or marks the last possible owner, so those keys never wait.
func (p *draft) finishRollouts() {
	for _, typ := range p.typesThatDiffer() {
		// Each round raises the schema version, drops an index or begins to rebuild one, so this ends.
		for {
			id, isNeeded := p.neededProgram(typ, "")
			if !isNeeded {
				break
			}
			p.Placement = p.adopting(id, typ)
		}
	}
	p.repeatRebuilds()
	p.pruneConversions()
}

// neededProgram returns a member whose definition of a type the cluster must adopt, so that some replica
// set has a running owner again. stopping is a member that counts as not running, or "".
func (p *Placement) neededProgram(typ, stopping string) (string, bool) {
	definitions := definitionsOnRing(p, typ)
	isAway := memoize(func(id string) bool {
		m, _ := p.Member(id)
		return id == stopping || !isRunning(m) || m.Refilling
	})
	isChecked := map[string]bool{}
	for set := range p.ReplicaSets(max(p.Count(typ), 1)) { // a pinned key has one replica
		name := strings.Join(set, "/") // many arcs have the same set, and each command of a rollout comes here
		isIrrelevant := isChecked[name] || stopping != "" && !slices.Contains(set, stopping)
		isChecked[name] = true
		// Without a majority, the keys of a set are unavailable under any definition.
		if isIrrelevant || !HasMajority(set, isAway) || p.hasOwner(typ, set, isAway) {
			continue
		}
		running := slices.DeleteFunc(slices.Clone(set), func(id string) bool {
			_, hasType := definitions[id]
			return !hasType || isAway(id)
		})
		slices.SortStableFunc(running, func(a, b string) int { return cmp.Compare(definitions[a].Schema, definitions[b].Schema) })
		for _, id := range running {
			// A crash must not end a unique index, so the keys then wait for the crashed owner.
			if next := p.adopting(id, typ); next.hasOwner(typ, set, isAway) && !p.awaitsCrashedOwner(definitions[id], set) {
				return id, true
			}
		}
	}
	return "", false
}

// hasOwner reports whether a member of a replica set, other than the ignored ones, may own its keys
// of a type.
func (p *Placement) hasOwner(typ string, set []string, isIgnored func(id string) bool) bool {
	lag := p.ownerLag(typ, set)
	return slices.ContainsFunc(set, func(id string) bool {
		m, _ := p.Member(id)
		return !isIgnored(id) && p.mayOwn(m, typ, lag)
	})
}

// awaitsCrashedOwner reports whether adopting t would drop a unique index although its last owner in
// a replica set has only crashed. A failure must not end a constraint, so the keys wait instead.
func (p *Placement) awaitsCrashedOwner(t Type, set []string) bool {
	dropsUnique := slices.ContainsFunc(p.Constraints.missingIn(t), func(c Constraint) bool { return c.IsUnique })
	isNotCrashed := func(id string) bool {
		m, _ := p.Member(id)
		return hasBegunToStop(m) || !m.Down && !m.Refilling
	}
	return dropsUnique && p.hasOwner(t.Name, set, isNotCrashed)
}

// adopting returns a placement in which the program of a member may own keys of a type.
func (p *Placement) adopting(id, typ string) Placement {
	m, _ := p.Member(id)
	t, _ := p.definition(m, typ)
	next := *p
	next.drop(p.Constraints.missingIn(t))
	if t.Schema > p.Schemas[t.Name] {
		next.setSchema(t.Name, t.Schema)
	}
	for _, b := range next.disputedBy(id, typ) {
		next.rebuild(b)
	}
	return next
}

// finalizeSchema lets the cluster write the newest schema version of an actor type at an
// operator's request, before any key needs that.
func (p *draft) finalizeSchema(typ string) Result {
	if len(p.Knowing(typ, "")) == 0 {
		return invalid("no member has the actor type %q", typ)
	}
	for _, r := range p.listRollouts() {
		if r.Type == typ && r.Newest > r.Version {
			p.setSchema(typ, r.Newest)
			return Result{}
		}
	}
	return Result{Code: CodeUnchanged}
}

// setSchema raises the schema version of a type. It modifies no map that p shares with its copies.
func (p *Placement) setSchema(typ string, version int) {
	schemas := map[string]int{}
	maps.Copy(schemas, p.Schemas)
	schemas[typ] = version
	p.Schemas = schemas
	// A standby may have another draft of this version, which has stored nothing.
	definitions := definitionsOnRing(p, typ)
	ids := slices.Sorted(maps.Keys(definitions))
	for _, id := range ids {
		if t := definitions[id]; t.Schema == version {
			// A field that Migrate has not read stays in the states, and still binds later programs.
			p.setStoredFields(typ, onlyIn(t.unconverted(p.storedFields(typ), version-1), t.Fields))
		}
	}
	for _, id := range ids {
		p.recordFields(definitions[id])
	}
}
