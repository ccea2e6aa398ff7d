package membership

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"chainmail/internal/rings"
	"chainmail/ring"
)

// Shift is a step that changes replica sets but leaves the ring unchanged. It either raises or
// lowers a replica count by one, or releases a member that missed ring changes while it was down
// (see Kept), by moving its single-replica keys to where the ring places them. Exactly one field
// is set.
type Shift struct {
	Count   *Count `json:"count,omitempty"`
	Release string `json:"release,omitempty"` // ID of the member to release, the last in Kept
}

// String describes the step for operators, in the form "release ID" or "TYPE=N".
func (s Shift) String() string {
	if s.Count == nil {
		return "release " + s.Release
	}
	return s.Count.String()
}

// Texts formats replica counts or weights for display, each in the form cart=3.
func Texts[T fmt.Stringer](list []T) (out []string) {
	for _, x := range list {
		out = append(out, x.String())
	}
	return out
}

// NextReplicas returns the replica counts after the active step. They differ from Replicas if the
// step changes one.
func (p *Placement) NextReplicas() map[string]int {
	if p.Shift == nil || p.Shift.Count == nil {
		return p.Replicas
	}
	out := maps.Clone(p.Replicas)
	out[p.Shift.Count.Type] = p.Shift.Count.Replicas
	return out
}

// NextKept returns the members that still keep their single-replica keys after the active step,
// whatever the ring says. See Kept.
func (p *Placement) NextKept() []Kept {
	if p.Shift == nil || p.Shift.Release == "" {
		return p.Kept
	}
	return without(p.Kept, p.Shift.Release)
}

func without(kept []Kept, id string) []Kept {
	rest := slices.DeleteFunc(slices.Clone(kept), func(k Kept) bool { return k.Member == id })
	if len(rest) == 0 {
		return nil // as after a snapshot, so that all members have equal views
	}
	return rest
}

// Keeps reports whether a member keeps its single-replica keys, whatever the ring says, because it
// was down when a step began. They stay assigned to it until a change moves them.
func (p *Placement) Keeps(id string) bool {
	return slices.ContainsFunc(p.Kept, func(k Kept) bool { return k.Member == id })
}

// Layout returns the assignment of keys to members before the active step.
func (p *Placement) Layout() (ring.Layout, error) { return layout(p.Ring, p.Base, p.Kept) }

// Layouts returns the assignment of keys to members before and after the active step.
func (p *Placement) Layouts() (base, next ring.Layout, err error) {
	base, err = p.Layout()
	if err == nil {
		next, err = layout(p.Ring, p.Next, p.NextKept())
	}
	return base, next, err
}

func layout(params ring.Params, set []ring.Member, kept []Kept) (l ring.Layout, err error) {
	l.Ring, err = rings.Get(params, set)
	if err != nil {
		return l, err
	}
	for _, k := range kept {
		r, err := rings.Get(params, k.Ring)
		if err != nil {
			return l, err
		}
		l.Kept = append(l.Kept, ring.Kept{Member: k.Member, Ring: r})
	}
	return l, nil
}

// countPair is a replica count before and after the active step.
type countPair struct{ base, next int }

// countPairs returns the distinct replica counts in use, in ascending order. It omits pinned types,
// and omits a count of 1 unless single-replica keys may exist.
func (p *Placement) countPairs() []countPair {
	next := p.NextReplicas()
	var out []countPair
	for typ := range next {
		w := countPair{p.Count(typ), CountOf(next, typ)}
		if w.base != Pinned && (w.base > 1 || p.Single) && !slices.Contains(out, w) {
			out = append(out, w)
		}
	}
	slices.SortFunc(out, func(a, b countPair) int { return cmp.Or(a.base-b.base, a.next-b.next) })
	return out
}

// keepDownMembers records in Kept the members of the base ring that are down when a step begins,
// so that their single-replica keys, which nobody else has, stay assigned to them. It skips
// members whose copies were declared lost, because there is nothing to wait for.
func (p *draft) keepDownMembers() {
	if p.Running == nil {
		return
	}
	for _, id := range p.membersToKeep() {
		p.Kept = append(slices.Clip(p.Kept), Kept{Member: id, Ring: p.Base})
	}
}

// membersToKeep returns the members that the next step would add to Kept.
func (p *Placement) membersToKeep() (ids []string) {
	if !slices.ContainsFunc(p.countPairs(), func(w countPair) bool { return w.base == 1 }) {
		return nil
	}
	for _, m := range p.Base {
		if x, _ := p.Member(m.ID); x.Down && x.Incarnation != 0 && !p.Keeps(m.ID) {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

// dropKept stops assigning single-replica keys to a member that kept them while it was down,
// because its copies are lost. The keys start empty on the members that the ring assigns them to.
func (p *draft) dropKept(id string) { p.Kept = without(p.Kept, id) }

// trimKept drops the newest records of members that keep single-replica keys (see Kept) if they
// have no effect: their ring equals Base, so the keys are already where the ring places them.
func (p *draft) trimKept() {
	for n := len(p.Kept); n > 0 && slices.Equal(p.Kept[n-1].Ring, p.Base); n-- {
		p.Kept = slices.Clip(p.Kept[:n-1])
	}
	if len(p.Kept) == 0 {
		p.Kept = nil
	}
}

// Shifts returns the steps of the running change that come after all ring changes: one for each
// member that is back and still keeps single-replica keys (see Kept), and one for each increment
// or decrement of a replica count. Kept members are released newest first, because the keys of
// older entries do not depend on newer ones.
func (p *Placement) Shifts() (out []Shift) {
	if p.Running == nil {
		return nil
	}
	for i := len(p.Kept) - 1; i >= 0 && p.isBack(p.Kept[i].Member); i-- {
		out = append(out, Shift{Release: p.Kept[i].Member})
	}
	return append(out, CountSteps(p, p.Counts)...)
}

// CountSteps returns the steps that lead to the given replica counts. Each step raises or lowers
// the count of one type by one.
func CountSteps(p *Placement, counts []Count) (out []Shift) {
	for _, c := range counts {
		for n := p.Count(c.Type); n != c.Replicas; {
			if n < c.Replicas {
				n++
			} else {
				n--
			}
			out = append(out, Shift{Count: &Count{Type: c.Type, Replicas: n}})
		}
	}
	return out
}

// CountsAfter returns the replica counts that a change leads to. The claims and the log segments of a type get
// its count, unless the change names them too. A change that replaces the running one inherits its counts for
// the other types.
func (p *Placement) CountsAfter(c ChangeCommand) []Count {
	var derived []Count
	for _, x := range c.Replicas {
		for _, suffix := range p.derivedSuffixes() {
			if _, follows := p.takesCountOf(x.Type + suffix); follows && p.wasRegistered(x.Type+suffix) {
				derived = append(derived, Count{Type: x.Type + suffix, Replicas: x.Replicas})
			}
		}
	}
	return countsWith(countsWith(c.Replicas, derived), p.Counts)
}

// countsWith merges two lists of replica counts and sorts the result by type. For a type that is
// in both, counts overrides older.
func countsWith(counts, older []Count) []Count {
	return mergeByName(counts, older, func(c Count) string { return c.Type })
}

// mergeByName returns newer, and the entries of older with other names, sorted by name.
func mergeByName[T any](newer, older []T, name func(T) string) []T {
	out := slices.Clone(newer)
	for _, x := range older {
		if !slices.ContainsFunc(out, func(o T) bool { return name(o) == name(x) }) {
			out = append(out, x)
		}
	}
	slices.SortFunc(out, func(a, b T) int { return cmp.Compare(name(a), name(b)) })
	return out
}

// whyCannotRaise returns why the replica count of a type cannot be raised above 1 now, or "" if it
// can. The obstacle is an unavailable member, which may have the only copies of its keys.
//
// The text becomes part of the placement (see endChange), so it must never change.
func (p *Placement) whyCannotRaise(typ string) string {
	if p.Count(typ) != 1 || !p.Single {
		return ""
	}
	for _, m := range p.Members {
		isDownWithCopies := m.Down && m.Incarnation != 0 && In(p.Base, m.ID)
		isKeptAndAway := p.Keeps(m.ID) && !p.isBack(m.ID)
		if isDownWithCopies || isKeptAndAway {
			return fmt.Sprintf("%s cannot be raised now: "+
				"member %s may have the only copies of keys, and is not back; "+
				"start it again, or declare its copies lost", countName(typ), m.ID)
		}
	}
	return ""
}

func (p *Placement) isBack(id string) bool {
	m, ok := p.Member(id)
	return ok && !m.Down && !m.Refilling && m.Incarnation != 0
}

// Releasable reports whether a member that kept its single-replica keys while it was down is back,
// so that a change can now move them to where the ring places them.
func (p *Placement) Releasable() bool {
	return p.Running == nil && len(p.Kept) > 0 && p.isBack(p.Kept[len(p.Kept)-1].Member)
}

// ShouldRelease is like Releasable, but reports false while the change would end without a step. It would first
// keep another member that is down, and members are released newest first. Such a command is still valid, because
// the leaders of earlier releases send it.
func (p *Placement) ShouldRelease() bool { return p.Releasable() && len(p.membersToKeep()) == 0 }

// copiesFromDownMember reports whether the active step would copy single-replica keys from a member
// that is down.
func (p *draft) copiesFromDownMember() bool {
	hasDownSource := func(move ring.Move) bool {
		m, _ := p.Member(move.From[0])
		return m.Down && m.Incarnation != 0 // nobody waits for copies that were declared lost
	}
	base, next, err := p.Layouts()
	if err != nil {
		return false
	}
	for _, w := range p.countPairs() {
		if w.base == 1 && slices.ContainsFunc(ring.Moves(base, 1, next, w.next), hasDownSource) {
			return true
		}
	}
	return false
}

// recordFormerCounts remembers the replica counts that a change is about to replace, so that
// members whose binaries still ask for those counts can register until they are redeployed.
func (p *draft) recordFormerCounts(counts []Count) {
	for _, c := range counts {
		if old := (Count{Type: c.Type, Replicas: p.Count(c.Type)}); !slices.Contains(p.Former, old) {
			p.Former = append(slices.Clip(p.Former), old)
		}
	}
}

// isFormerOrPlanned reports whether n is a former replica count of a type, or the count that the
// running change leads to.
func (p *Placement) isFormerOrPlanned(typ string, n int) bool {
	if p.Replicas[typ] == 0 && typ != "" && p.isFormerOrPlanned("", n) {
		return true
	}
	count := Count{Type: typ, Replicas: n}
	return slices.Contains(p.Former, count) || slices.Contains(p.Counts, count)
}

// checkCounts validates the replica counts that a change asks for.
func checkCounts(p *Placement, c ChangeCommand) Result {
	for i, x := range c.Replicas {
		_, registered := p.Replicas[x.Type]
		switch have := p.Count(x.Type); {
		case i > 0 && c.Replicas[i-1].Type >= x.Type:
			return invalid("type %q is out of order; the change must name each type once, sorted", x.Type)
		case !registered:
			return invalid("no member has registered type %q; start a member that has it first", x.Type)
		case x.Replicas < 1 || x.Replicas > ring.MaxReplicas:
			return invalid("%s cannot be %d; 1 to %d are allowed", countName(x.Type), x.Replicas, ring.MaxReplicas)
		case have == Pinned:
			return invalid("%s cannot be set: its keys are pinned", countName(x.Type))
		case have == x.Replicas && !c.Retarget: // a retarget may name it to cancel a planned count
			return invalid("%s is already %d", countName(x.Type), have)
		case have < x.Replicas && p.whyCannotRaise(x.Type) != "":
			return invalid("%s", p.whyCannotRaise(x.Type))
		}
	}
	return Result{}
}

func countName(typ string) string {
	if typ == "" {
		return "the default replica count"
	}
	return "the replica count of type " + typ
}
