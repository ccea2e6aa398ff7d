package membership_test

import (
	"slices"
	"testing"

	"pgregory.net/rapid"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/ring"
)

// TestRecoverRandom forms random logs again, from their placement and from an earlier one and what an
// engine has seen. Both keep the base ring, where every write is, and no change runs.
func TestRecoverRandom(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		l := &log{t: t}
		l.add(membership.Command{Init: &membership.Init{ClusterID: "c1", Ring: ring.Params{Hash: ring.HashV1, VNodes: 2}, Replicas: 3}})
		n, old := rapid.IntRange(1, 60).Draw(t, "entries"), l.p
		cut := rapid.IntRange(0, n).Draw(t, "known to the log")
		for i := range n {
			if l.add(l.draw()); i < cut {
				old = l.p
			}
		}
		lost := membership.Recovery{Lost: []string{"a"}, Why: "fire"}
		for what, p := range map[string]membership.Placement{"the log": l.p, "an engine": membership.FromView(old, l.p.View())} {
			next := membership.Recover(p, lost)
			consistent(t, next)
			if next.Stage != membership.StageStable || !slices.Equal(next.Base, l.p.Base) || next.Version <= l.p.Version+1000 ||
				next.Revision <= l.p.Revision+1000 || next.Recovered.Began() != next.Version {
				t.Fatalf("from %s, %s becomes %s", what, &l.p, &next)
			}
			if v := l.p.Version; next.Recovered.IsInLostLog(v) ||
				!next.Recovered.IsInLostLog(v+1) || next.Recovered.IsInLostLog(next.Version) {
				t.Fatalf("from %s, it is wrong which versions are known: %+v", what, next.Recovered)
			}
			for _, m := range l.p.Members {
				if x, _ := next.Member(m.ID); x.Incarnation != m.Incarnation || x.Refilling != m.Refilling || x.Down != m.Down {
					t.Fatalf("from %s, %+v becomes %+v", what, m, x)
				}
			}
		}
	})
}

// Only an engine has seen that an upgrade was finalized. Older programs must stay out of the new log.
func TestRecoverKeepsClusterVersion(t *testing.T) {
	old := membership.Placement{ClusterID: "c", Revision: 7, Version: 3, ClusterVersion: 1}
	seen := old
	seen.Revision, seen.ClusterVersion, seen.Limits.Rate = 9, 2, 1000
	next := membership.Recover(membership.FromView(old, seen.View()), membership.Recovery{})
	if next.Cluster() != 2 || next.Limits != seen.Limits {
		t.Errorf("the new log has cluster version %d and the limits %+v", next.Cluster(), next.Limits)
	}
}

// Only an engine has seen a member register, so the new log does not know which cluster versions
// its binary supports. The member stays, and no upgrade is finalized until it has registered again.
func TestRecoverAssumesCurrentVersionOfUnknownMember(t *testing.T) {
	for version := 1; version <= 2; version++ {
		a := membership.Member{ID: "a", Supports: admin.Versions{Oldest: 1, Newest: version + 1}}
		old := membership.Placement{ClusterID: "c", Revision: 7, ClusterVersion: version, Members: []membership.Member{a}}
		seen := old
		seen.Revision = 9
		seen.Members = []membership.Member{a, {ID: "b", Supports: a.Supports}}
		next := membership.Recover(membership.FromView(old, seen.View()), membership.Recovery{})

		b, _ := next.Member("b")
		if r := next.Unsupported(b); r.Code != membership.CodeOK {
			t.Errorf("at version %d, got the refusal %q, want none", version, r.Text)
		}
		status := next.Upgrade()
		want := admin.Versions{Oldest: version, Newest: version}
		if got := status.Members[1].Supports; got != want || len(status.Prevents) != 1 {
			t.Errorf("got %s and the obstacles %q, want %s and one obstacle", got, status.Prevents, want)
		}
	}
}
