package membership_test

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"chainmail/coordinator/membership"
	"chainmail/ring"
)

// failer is a test of the standard library or of rapid.
type failer interface {
	Helper()
	Fatalf(format string, args ...any)
}

// clone returns a deep copy of a placement.
func clone(t failer, p membership.Placement) (out membership.Placement) {
	t.Helper()
	b, err := json.Marshal(p)
	if err != nil {
		t.Fatalf("clone: %v", err)
	}
	if err := json.Unmarshal(b, &out); err != nil {
		t.Fatalf("clone: %v", err)
	}
	return out
}

// step applies a command and checks the rules that every command must keep. The input does not
// change, the numbers grow as they should, and the sets fit together.
func step(t failer, p membership.Placement, c membership.Command) (membership.Placement, membership.Result) {
	t.Helper()
	before, digest := clone(t, p), membership.Digest(&p)
	next, r := membership.Apply(p, c)
	if membership.Digest(&p) != digest {
		t.Fatalf("Apply changed its input:\n%+v\n%+v", before, clone(t, p))
	}
	changed := membership.Digest(&next) != digest
	switch {
	case r.Code.ChangesPlacement() && next.Revision != p.Revision+1:
		t.Fatalf("revision went from %d to %d", p.Revision, next.Revision)
	case !r.Code.ChangesPlacement() && changed:
		t.Fatalf("a command that is %s changed the placement:\n%+v\n%+v", r.Code, before, clone(t, next))
	case next.Version < p.Version || next.Version > p.Version+uint64(max(1, len(c.Report))): // each refilled member is a version
		t.Fatalf("version went from %d to %d", p.Version, next.Version)
	case r.Version != next.Version:
		t.Fatalf("the result tells version %d, the placement has %d", r.Version, next.Version)
	}
	if n := membership.Needs(next); n > next.Cluster() {
		t.Fatalf("a field that needs cluster version %d is set at version %d: %+v", n, next.Cluster(), next)
	}
	if quorums(p) != quorums(next) && next.Version == p.Version {
		t.Fatalf("quorums changed within version %d:\n%s\n%s", p.Version, quorums(p), quorums(next))
	}
	for _, id := range p.Founders {
		isLeftOut := c.Change != nil &&
			(slices.Contains(c.Change.Remove, id) || c.Change.Members != nil && !slices.Contains(c.Change.Members, id))
		if len(next.Base) > 0 && !membership.In(next.Base, id) && !isLeftOut {
			t.Fatalf("founder %s is left off the ring: %s", id, &next)
		}
	}
	fork(t, p, next)
	consistent(t, next)
	ended(t, p, next)
	return next, r
}

// fork applies other commands to the same input and checks that the first result does not change.
// So the two results share no memory that is written to.
func fork(t failer, p, next membership.Placement) {
	t.Helper()
	digest := membership.Digest(&next)
	others := []membership.Command{{Abort: &membership.ChangeRef{}}}
	for _, m := range p.Members {
		what := membership.Copied
		if p.Stage == membership.StageSwitch {
			what = membership.Filled
		}
		others = append(others, membership.Command{Report: []membership.Report{{Member: m.ID,
			Incarnation: m.Incarnation, StageBegan: p.StageBegan, What: what}}})
		others = append(others, membership.Command{Pins: []membership.Pin{{Member: m.ID, Type: "fork", Keys: 1}}})
		seen := m.Incarnation
		m.Incarnation += 1000
		others = append(others, membership.Command{Register: &membership.Register{Member: m, Seen: seen}})
	}
	for _, c := range others {
		membership.Apply(p, c)
		if membership.Digest(&next) != digest {
			t.Fatalf("another command to the same input changed the result of the first: %+v", c)
		}
	}
}

// quorums has everything that quorums depend on. Whenever it changes, a new version is needed.
func quorums(p membership.Placement) string {
	type who struct {
		ID          string
		Incarnation uint64
		Refilling   bool
	}
	var ms []who
	for _, m := range p.Members {
		if membership.In(p.Base, m.ID) || membership.In(p.Next, m.ID) {
			ms = append(ms, who{m.ID, m.Incarnation, m.Refilling})
		}
	}
	counts := maps.Clone(p.Replicas)
	maps.DeleteFunc(counts, func(typ string, n int) bool { return typ != "" && (n == 0 || n == p.Replicas[""]) }) // as if it were not named
	b, _ := json.Marshal([]any{p.Base, p.Next, p.Stage, ms, len(p.Lost), counts, p.Kept, p.Shift})
	return string(b)
}

func consistent(t failer, p membership.Placement) {
	t.Helper()
	for _, set := range [][]ring.Member{p.Previous, p.Target, p.Base, p.Next} {
		if !slices.IsSortedFunc(set, func(a, b ring.Member) int { return strings.Compare(a.ID, b.ID) }) {
			t.Fatalf("set %s is not sorted", membership.SetString(set))
		}
		for _, m := range set {
			if _, ok := p.Member(m.ID); !ok {
				t.Fatalf("%s is in a set and not a member", m.ID)
			}
			if slices.ContainsFunc(set, func(o ring.Member) bool { return o.ID != m.ID && o.Seed() == m.Seed() }) {
				t.Fatalf("%s shares its tokens with another member: %+v", m.ID, set)
			}
		}
	}
	differ := 0
	for _, m := range p.Base {
		if !slices.Contains(p.Next, m) {
			differ++
		}
	}
	for _, m := range p.Next {
		if !slices.Contains(p.Base, m) {
			differ++
		}
	}
	if differ > 1 && isOneStep(p) {
		differ = 1
	}
	stable := p.Stage == membership.StageStable
	switch {
	case stable && (differ != 0 || p.Running != nil || !slices.Equal(p.Base, p.Target) ||
		!slices.Equal(p.Base, p.Previous) || len(p.Reports) > 0):
		t.Fatalf("stable, but not at rest: %s, running %v, %d reports", &p, p.Running, len(p.Reports))
	case !stable && (differ != 1 && p.Shift == nil || differ != 0 && p.Shift != nil || p.Running == nil):
		t.Fatalf("base and next differ by %d members, running %v: %s", differ, p.Running, &p)
	case len(p.Base) > 0 && len(p.Next) == 0, p.StepBegan > p.StageBegan, p.StageBegan > p.Version:
		t.Fatalf("impossible: %s, its step began at version %d, its stage at %d", &p, p.StepBegan, p.StageBegan)
	case len(p.History) > membership.MaxHistory:
		t.Fatalf("%d changes are kept", len(p.History))
	}
	for _, x := range p.Target {
		if m, _ := p.Member(x.ID); m.Weight != x.Weight {
			t.Fatalf("%s has the weight %d, but %d in the target", m.ID, m.Weight, x.Weight)
		}
	}
	for _, r := range p.Reports {
		if m, ok := p.Member(r.Member); r.StageBegan != p.StageBegan || ok && m.Incarnation != r.Incarnation {
			t.Fatalf("report %+v is kept in the stage that began at version %d, %s has incarnation %x",
				r, p.StageBegan, m.ID, m.Incarnation)
		}
	}
	for _, m := range p.Members {
		inBase := m.State == membership.Active || m.State == membership.Leaving
		inTarget := m.State == membership.Active || m.State == membership.Joining
		if inBase != membership.In(p.Base, m.ID) || inTarget != membership.In(p.Target, m.ID) ||
			m.Refilling && !membership.In(p.Base, m.ID) {
			t.Fatalf("%s is %s, refilling %v, in %s", m.ID, m.State, m.Refilling, &p)
		}
		if slices.Contains(p.Banned, membership.Ban{Member: m.ID, Incarnation: m.Incarnation}) {
			t.Fatalf("%s lives with a banned incarnation", m.ID)
		}
	}
	reachable(t, p)
	serving(t, p)
}

// isOneStep reports whether an heir takes the place of one member, or one gets a new weight, or members only
// leave, which those that are down may do together.
func isOneStep(p membership.Placement) bool {
	absent := func(set, from []ring.Member) []ring.Member {
		return slices.DeleteFunc(slices.Clone(set), func(m ring.Member) bool { return slices.Contains(from, m) })
	}
	joiners, leavers := absent(p.Next, p.Base), absent(p.Base, p.Next)
	isPair := len(joiners) == 1 && len(leavers) == 1
	return len(joiners) == 0 || isPair && (joiners[0].Succeeds(leavers[0]) || joiners[0].ID == leavers[0].ID)
}

// serving checks the stage switch, in which each write also needs a majority of the next set. No
// majority may be known to be missing, and every member that gains ranges must be available to
// fill them.
func serving(t failer, p membership.Placement) {
	t.Helper()
	if p.Stage != membership.StageSwitch {
		return
	}
	base, next, _ := p.Layouts() // nobody gains the keys that stay with a member that is down
	for _, n := range p.Replicas {
		if n == membership.Pinned {
			continue
		}
		for _, arc := range next.Arcs() {
			was, is := base.Replicas(arc.Hi, n), next.Replicas(arc.Hi, n)
			if slices.Equal(was, is) {
				continue
			}
			there, away := 0, 0
			for _, id := range is {
				m, _ := p.Member(id)
				switch {
				case m.Incarnation == 0: // given up: nobody waits for it
				case m.Down || m.Refilling:
					away++
					if !slices.Contains(was, id) {
						t.Fatalf("%s gains %v and is away: %s", id, arc, &p)
					}
				default:
					there++
				}
			}
			if away > 0 && there < len(is)/2+1 {
				t.Fatalf("%d of %v are there for %v, of %v before: %s", there, is, arc, was, &p)
			}
		}
	}
}

// reachable checks that a chain leads from the active step to the target.
func reachable(t failer, p membership.Placement) {
	t.Helper()
	if p.Stage == membership.StageStable || p.Shift != nil {
		return
	}
	steps := membership.Steps(&p)
	if len(steps) == 0 {
		t.Fatalf("no chain: %s", &p)
	}
	at := p.Base
	for _, s := range steps {
		if !slices.Equal(s.Base, at) {
			t.Fatalf("chain is broken at %s: %s", s, &p)
		}
		at = s.Next
	}
	active := steps[max(1, len(p.Base)-len(p.Next))-1] // members that are down may leave together
	if !slices.Equal(active.Next, p.Next) || !slices.Equal(at, p.Target) {
		t.Fatalf("chain does not go over next to the target: %s", &p)
	}
}

// ended checks that a change that is no longer running is in the history, with its outcome.
func ended(t failer, p, next membership.Placement) {
	t.Helper()
	was := p.Running
	if was == nil || next.Running != nil && next.Running.ID == was.ID {
		return
	}
	for _, h := range next.History {
		if h.ID == was.ID {
			if h.Outcome == membership.Running || h.Ended == 0 {
				t.Fatalf("change %s ended as %s at version %d", h.ID, h.Outcome, h.Ended)
			}
			return
		}
	}
	t.Fatalf("change %s is gone without a trace", was.ID)
}
