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
