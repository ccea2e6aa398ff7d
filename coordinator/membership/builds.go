package membership

import (
	"cmp"
	"fmt"
	"hash/fnv"
	"math"
	"slices"
	"strconv"

	"chainmail/internal/plural"
	"chainmail/internal/upgrade"
)

// Members cannot compare the code of index functions or of Migrate. So each member runs both on the states
// that it stores. It disputes an index if it would have written other entries than the stored ones.
//
//	           a replica set has no owner
//	           that does not dispute it              a member has started or stopped,
//	┌───────┐ ───────────────────────────► ┌────────────┐ ─┐ and some member disputes
//	│ ready │                              │ rebuilding │  │ the new entries
//	└───────┘ ◄─────────────────────────── └────────────┘ ◄┘
//	           all keys have new entries,
//	           and no member disputes them
//
// While the index is ready, a member that disputes it owns no keys of its type. So a canary does no harm,
// and can be rolled back. If only its own write shows its change, the Incumbent program reports the dispute
// for it, or else the Senior replica. During a rebuild all members own keys, and queries and new unique values
// are unavailable. A member with the former program may write wrong entries meanwhile. The rebuild then begins again.

// Build is one attempt to give all keys of a type their entries in an index.
type Build struct {
	Type  string `json:"type,omitempty" since:"2"`
	Index string `json:"index,omitempty" since:"2"`
	// Number is the count of earlier builds under this name, whose entries are obsolete. It omits the
	// builds of cluster version 1, so their entries stay valid until a member disputes them.
	Number int `json:"number,omitempty" since:"2"`
}

// MarkSeparator separates the name of an index from the number of its build in a mark.
const MarkSeparator = "@"

// Mark returns the label with which a key records that the build has processed it.
func (b Build) Mark() string {
	if b.Number == 0 {
		return b.Index
	}
	return b.Index + MarkSeparator + strconv.Itoa(b.Number)
}

// BuildState is the latest build of an index. It outlives a dropped index, so that no Number is reused.
type BuildState struct {
	Build        Build    `json:"build,omitzero" since:"2"`
	DisputedBy   []string `json:"disputed_by,omitempty" since:"2"` // IDs of members, sorted
	IsRebuilding bool     `json:"rebuilding,omitempty" since:"2"`
	// Schema is the type's schema version when the last rebuild began. Programs with a lower version
	// would query for the former values.
	Schema int `json:"schema,omitempty" since:"2"`
	// Processes is the result of hashProcesses when the rebuild began.
	Processes uint64 `json:"processes,omitempty,string" since:"2"`
	// Samples come from the first member that has reported some and did not dispute the build.
	Samples []Sample `json:"samples,omitempty" since:"2"`
}

// Enforces reports whether all owners of a type's keys must maintain an index, unique or not.
func (p *Placement) Enforces(typ, index string) bool {
	return p.Constraints.Has(Constraint{Type: typ, Index: index})
}

// BuildOf returns the latest build of an index.
func (p *Placement) BuildOf(typ, index string) BuildState {
	if i := p.findBuild(typ, index); i >= 0 {
		return p.Builds[i]
	}
	return BuildState{Build: Build{Type: typ, Index: index}}
}

func (p *Placement) findBuild(typ, index string) int {
	return slices.IndexFunc(p.Builds, func(s BuildState) bool { return s.Build.Type == typ && s.Build.Index == index })
}

// setBuild replaces the latest build of an index. It modifies no slice that p shares with its copies.
func (p *Placement) setBuild(s BuildState) {
	p.Builds = slices.Clone(p.Builds)
	if i := p.findBuild(s.Build.Type, s.Build.Index); i >= 0 {
		p.Builds[i] = s
	} else {
		p.Builds = append(p.Builds, s)
	}
}

// next returns the build that follows b.
func (b Build) next() Build {
	b.Number++
	return b
}

// rebuild begins the build after b, which makes all entries of b obsolete.
func (p *Placement) rebuild(b Build) {
	p.setBuild(BuildState{Build: b.next(), IsRebuilding: true, Schema: p.Schemas[b.Type], Processes: p.hashProcesses()})
}

// hasBegunRebuild reports whether the current command has begun to rebuild an index.
func (p *draft) hasBegunRebuild() bool {
	return slices.ContainsFunc(p.Builds, func(s BuildState) bool {
		return s.IsRebuilding && s.Build != p.old.BuildOf(s.Build.Type, s.Build.Index).Build
	})
}

// hashProcesses returns a hash of the processes that may own keys. It changes whenever one of
// them starts another program.
func (p *Placement) hashProcesses() uint64 {
	hash := fnv.New64a()
	for _, m := range p.Members {
		if p.Places(m.ID) && !m.Down {
			fmt.Fprintln(hash, m.ID, m.Incarnation, m.Start)
		}
	}
	return hash.Sum64()
}

// DisputesOf returns the builds that a member disputes.
func (p *Placement) DisputesOf(member string) (builds []Build) {
	for _, s := range p.Builds {
		if slices.Contains(s.DisputedBy, member) {
			builds = append(builds, s.Build)
		}
	}
	return builds
}

// disputedBy returns the builds of a type's indexes that keep a member from owning its keys.
func (p *Placement) disputedBy(member, typ string) []Build {
	return slices.DeleteFunc(p.DisputesOf(member), func(b Build) bool { return b.Type != typ || p.BuildOf(typ, b.Index).IsRebuilding })
}

// objectors returns the members whose disputes hold up a rebuild. One that can own no keys writes no entries.
func (p *Placement) objectors(s BuildState) []string {
	return slices.DeleteFunc(slices.Clone(s.DisputedBy), func(id string) bool {
		return p.Cluster() >= upgrade.AbsentObjectors && (!p.Places(id) || p.isDown(id))
	})
}

// setDisputes records that a member disputes these builds and no others. It reports whether p has changed.
func (p *Placement) setDisputes(member string, builds []Build) (hasChanged bool) {
	for _, c := range p.Constraints {
		s := p.BuildOf(c.Type, c.Index)
		i, wasDisputed := slices.BinarySearch(s.DisputedBy, member)
		switch isDisputed := slices.Contains(builds, s.Build); {
		case isDisputed == wasDisputed:
			continue
		case isDisputed:
			s.DisputedBy = slices.Insert(slices.Clone(s.DisputedBy), i, member)
		case len(s.DisputedBy) == 1:
			s.DisputedBy = nil // not empty, so that p equals its copy from a Raft snapshot
		default:
			s.DisputedBy = slices.Delete(slices.Clone(s.DisputedBy), i, i+1)
		}
		p.setBuild(s)
		hasChanged = true
	}
	return hasChanged
}

// repeatRebuilds restarts each disputed rebuild once a member has started or stopped, because the programs
// may agree now.
func (p *draft) repeatRebuilds() {
	for _, s := range p.Builds {
		isDisputed := s.IsRebuilding && len(p.objectors(s)) > 0
		if isDisputed && s.Processes != p.hashProcesses() && len(MembersBehind(&p.Placement, s.Build.Type)) == 0 {
			p.rebuild(s.Build)
		}
	}
}

// markRebuilt ends a rebuild. The leader has found that all keys are in it, and that the members have
// tried their programs on them.
func (p *draft) markRebuilt(b Build) Result {
	s := p.BuildOf(b.Type, b.Index)
	if s.Build != b || !s.IsRebuilding {
		return Result{Code: CodeUnchanged}
	}
	if why := p.WhyRebuildWaits(s); why != "" {
		return reject(CodeNotReady, "index %s of type %s: %s", b.Index, b.Type, why)
	}
	p.setBuild(BuildState{Build: b, Schema: s.Schema, Samples: s.Samples})
	return Result{}
}

// WhyRebuildWaits returns why a rebuild cannot end even if all keys are in it, or "".
func (p *Placement) WhyRebuildWaits(s BuildState) string {
	switch behind, objectors := MembersBehind(p, s.Build.Type), p.objectors(s); {
	case len(behind) > 0: // nobody may have tried Migrate on their keys
		return "it waits for the rollout to reach " + plural.List(behind, ", ")
	case len(objectors) > 0:
		return "the program on " + plural.List(objectors, ", ") + " computes different index values for some state; " +
			"finish or undo the rollout, and make the index function depend only on the stored fields"
	}
	return ""
}

// WhyUnfitFor returns why the entries of an index are wrong for a program with the given schema version,
// or "". During a rollout, a dispute of one member counts for all programs with its version.
func (p *Placement) WhyUnfitFor(typ, index string, schema int) string {
	s := p.BuildOf(typ, index)
	if schema < s.Schema {
		return fmt.Sprintf("the index contains the values of schema version %d, but this program has version %d",
			s.Schema, schema)
	}
	for _, id := range s.DisputedBy {
		m, _ := p.Member(id)
		if t, ok := p.definition(m, typ); ok && t.Schema == schema && HasEarlierSchema(p, typ, schema) {
			return fmt.Sprintf("schema version %d computes different values for the index, "+
				"which is rebuilt when its rollout is final", schema)
		}
	}
	return ""
}

// Incumbent returns the Member.Code of the earliest program in a replica set that has several, or else 0. Its
// members need not be up, so a crash changes nothing. It has lost that place if it disputes an index, or if a
// later program is on most members: it may have missed a rollout, and many writes.
func Incumbent(p *Placement, typ string, set []string) uint32 {
	onRing := definitionsOnRing(p, typ)
	isOutside := func(m Member) bool { return onRing[m.ID].Name == "" || !slices.Contains(set, m.ID) }
	replicas := slices.DeleteFunc(slices.Clone(p.Members), isOutside)
	slices.SortFunc(replicas, func(a, b Member) int { return cmp.Compare(a.Since, b.Since) })
	if len(replicas) == 0 || replicas[0].Code == replicas[len(replicas)-1].Code {
		return 0
	}
	first, counts := replicas[0], map[uint32]int{}
	for id := range onRing {
		m, _ := p.Member(id)
		counts[m.Code]++
		isOvertaken := m.Since > first.Since && 2*counts[m.Code] > len(onRing)
		if isOvertaken || m.Code == first.Code && !Maintains(p, m, typ) {
			return 0
		}
	}
	return first.Code
}

// Senior returns the possible owner in a replica set that has run longest. A member with a full disk comes
// last, because it does not get the newest states.
func Senior(p *Placement, typ string, set []string) string {
	since := func(id string) uint64 {
		if m, _ := p.Member(id); !m.DiskFull {
			return m.Marked
		}
		return math.MaxUint64
	}
	return p.Owner(typ, slices.SortedStableFunc(slices.Values(set), func(a, b string) int { return cmp.Compare(since(a), since(b)) }))
}

// HasUntriedOwner reports whether some keys of a type have an owner that is still starting, as after a
// restart of the whole cluster. That member has not finished its trial, and may yet dispute an index.
func HasUntriedOwner(p *Placement, typ string) bool {
	if !slices.ContainsFunc(p.Members, func(m Member) bool { return m.Phase == Starting && !m.Down }) {
		return false
	}
	for set := range p.ReplicaSets(max(p.Count(typ), 1)) { // a pinned key has one replica
		if m, _ := p.Member(p.Owner(typ, set)); m.Phase == Starting {
			return true
		}
	}
	return false
}
