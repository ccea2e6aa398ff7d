package membership_test

import (
	"testing"

	"chainmail/coordinator/membership"
	"chainmail/internal/upgrade"
)

func TestSnapshotsOutdateNoPlan(t *testing.T) {
	p := running(t)
	want := func(c membership.Command, code membership.Code) {
		t.Helper()
		var r membership.Result
		if p, r = membership.Apply(p, c); r.Code != code {
			t.Fatalf("got %+v, want %s", r, code)
		}
	}
	backUp := func() {
		want(membership.Command{Delivery: &membership.DeliveryCommand{BeginSnapshot: "s"}}, membership.CodeOK)
		want(membership.Command{Delivery: &membership.DeliveryCommand{EndSnapshot: "s"}}, membership.CodeOK)
	}
	wantPlan := func(version uint64, code membership.Code) {
		t.Helper()
		if _, _, r := membership.Preview(&p, membership.ChangeCommand{Add: []string{"c"}, ExpectVersion: version}); r.Code != code {
			t.Errorf("a plan for version %d gets %+v at version %d, want %s", version, r, p.Version, code)
		}
	}
	want(membership.Command{Register: &membership.Register{Member: membership.Member{ID: "c", Incarnation: 1, Address: "c:1", Weight: 1}}},
		membership.CodeOK)
	backUp()
	wantPlan(p.Version-1, membership.CodeStale) // as an older member decides

	p.ClusterVersion = upgrade.LastingPlans
	planned := p.Version
	backUp()
	backUp()
	wantPlan(planned, membership.CodeOK)
	wantPlan(planned+1, membership.CodeOK)
	wantPlan(planned-1, membership.CodeStale)
	wantPlan(p.Version+1, membership.CodeStale)

	want(membership.Command{Mark: &membership.Mark{Member: "a", Incarnation: 1, Down: true}}, membership.CodeOK)
	planned = p.Version
	backUp()
	loss := membership.Command{DeclareLost: &membership.DeclareLost{Bans: []membership.Ban{{Member: "a", Incarnation: 1}}, ExpectVersion: planned}}
	want(loss, membership.CodeOK)
	want(loss, membership.CodeUnchanged)
	wantPlan(planned, membership.CodeStale)
	backUp()
	wantPlan(planned, membership.CodeStale)
}
