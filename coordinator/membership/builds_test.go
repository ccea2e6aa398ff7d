package membership

import (
	"strings"
	"testing"

	"chainmail/internal/upgrade"
	"chainmail/ring"
)

func TestOnlyPossibleOwnersHoldUpARebuild(t *testing.T) {
	b := Build{Type: "user", Index: "mail", Number: 1}
	for _, x := range []struct {
		objector string
		version  int
		waits    bool
	}{
		{"owner", upgrade.AbsentObjectors, true},
		{"down", upgrade.AbsentObjectors, false},
		{"standby", upgrade.AbsentObjectors, false},
		{"unlisted", upgrade.AbsentObjectors, false},
		{"standby", upgrade.AbsentObjectors - 1, true}, // as on the members with an older binary
	} {
		p := Placement{ClusterID: "c", ClusterVersion: x.version, Base: []ring.Member{{ID: "down"}, {ID: "owner"}},
			Members: []Member{{ID: "down", Down: true}, {ID: "owner"}, {ID: "standby"}},
			Builds:  []BuildState{{Build: b, IsRebuilding: true, DisputedBy: []string{x.objector}}}}
		r := (&draft{Placement: p}).markRebuilt(b)
		if waits := r.Code != CodeOK; waits != x.waits || waits && !strings.Contains(r.Text, "on "+x.objector) {
			t.Errorf("%s at version %d: got %+v, want a wait that names it: %t", x.objector, x.version, r, x.waits)
		}
	}
}

func TestIncumbentIsTheEarliestProgramUnlessItHasLost(t *testing.T) {
	for name, x := range map[string]struct {
		codes    []uint32 // of the members a, b and so on, of which three are replicas; lower ones are earlier
		disputer string
		want     uint32
	}{
		"one canary":              {[]uint32{2, 1, 1}, "", 1},
		"excluded canary":         {[]uint32{2, 1, 1}, "a", 1},
		"three programs":          {[]uint32{2, 3, 1}, "", 1},
		"two canaries of five":    {[]uint32{2, 2, 1, 1, 1}, "", 1},
		"missed rollout":          {[]uint32{2, 1, 1, 2, 2}, "", 0},
		"dispute outside":         {[]uint32{2, 1, 1, 1}, "d", 0},
		"one program":             {[]uint32{2, 2, 2, 1, 1, 1}, "", 0},
		"codes are not all known": {[]uint32{2, 1, 0}, "", 0},
	} {
		p := Placement{TypeSets: []TypeSet{{ID: 1, Types: []Type{{Name: "user"}}}},
			Builds: []BuildState{{Build: Build{Type: "user", Index: "mail"}, DisputedBy: []string{x.disputer}}}}
		for i, code := range x.codes {
			id := string(rune('a' + i))
			p.Members = append(p.Members, Member{ID: id, Types: 1, Code: code, Since: uint64(code), Down: code == 1})
			p.Base = append(p.Base, ring.Member{ID: id})
		}
		if got := Incumbent(&p, "user", []string{"a", "b", "c"}); got != x.want {
			t.Errorf("%s: got %d, want %d", name, got, x.want)
		}
	}
}

// A write that is claiming a unique value starts again only if it meets a newer placement version.
func TestRebuildRaisesThePlacementVersion(t *testing.T) {
	b := Build{Type: "user", Index: "mail", Number: 1}
	p := Placement{ClusterID: "c", ClusterVersion: upgrade.AbsentObjectors, Version: 7, Base: []ring.Member{{ID: "a"}},
		Members: []Member{{ID: "a"}},
		Builds:  []BuildState{{Build: b, IsRebuilding: true, DisputedBy: []string{"a"}}}}
	// Any command restarts a disputed rebuild whose processes have changed. This one leaves the version alone.
	trial := Command{Trial: &Trial{Member: "a", Conversions: []Conversion{{Type: "user", To: 1}}}}
	next, r := Apply(p, trial)
	if got := next.BuildOf("user", "mail").Build; r.Code != CodeOK || got != b.next() {
		t.Fatalf("got %+v and build %+v, want build %+v", r, got, b.next())
	}
	if next.Version != p.Version+1 {
		t.Errorf("got version %d, want %d", next.Version, p.Version+1)
	}
}
