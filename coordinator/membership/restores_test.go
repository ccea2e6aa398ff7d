package membership_test

import (
	"fmt"
	"strings"
	"testing"

	"chainmail/coordinator/membership"
	"chainmail/internal/upgrade"
)

func beginRestore(r membership.RunningRestore) membership.Command {
	return membership.Command{Delivery: &membership.DeliveryCommand{BeginRestore: &r}}
}

func TestRestorePauseIsRefused(t *testing.T) {
	p := running(t)
	want := func(c membership.Command, code membership.Code) {
		t.Helper()
		var r membership.Result
		if p, r = membership.Apply(p, c); r.Code != code {
			t.Fatalf("%+v: got %+v, want %s", *c.Delivery, r, code)
		}
	}
	first := beginRestore(membership.RunningRestore{ID: "first"})
	want(first, membership.CodeVersion)
	p.ClusterVersion = upgrade.RestorePauses
	for _, r := range []membership.RunningRestore{
		{}, {ID: strings.Repeat("x", 65)}, {ID: "r", Key: "k"}, {ID: "r", Types: []string{"a", "b"}, Key: "k"},
	} {
		want(beginRestore(r), membership.CodeInvalid)
	}

	// An attempt that was delayed until after the end would pause delivery for good.
	first.Seen = p.Revision
	want(first, membership.CodeOK)
	want(first, membership.CodeUnchanged)
	want(membership.Command{Delivery: &membership.DeliveryCommand{EndRestore: "first"}}, membership.CodeOK)
	want(first, membership.CodeStale)

	for i := range 256 {
		want(beginRestore(membership.RunningRestore{ID: fmt.Sprint(i), Types: []string{"a"}, Key: fmt.Sprint(i)}), membership.CodeOK)
	}
	want(beginRestore(membership.RunningRestore{ID: "one more"}), membership.CodeInvalid)
	want(beginRestore(membership.RunningRestore{ID: "again", Types: []string{"a"}, Key: "0"}), membership.CodeOK)
}

func TestEndOfRestoreIsToldFromEndOfPause(t *testing.T) {
	p := running(t)
	p.ClusterVersion = upgrade.RestoreEnds
	begin := membership.DeliveryCommand{BeginRestore: &membership.RunningRestore{ID: "r"}}
	for _, x := range []struct {
		begin, end membership.DeliveryCommand
		isRestore  bool
	}{
		{begin, membership.DeliveryCommand{EndRestore: "r"}, true},
		{membership.DeliveryCommand{Pause: true}, membership.DeliveryCommand{Resume: true}, false},
		{begin, membership.DeliveryCommand{Resume: true}, true},
	} {
		p, _ = membership.Apply(p, membership.Command{Delivery: &x.begin})
		p, _ = membership.Apply(p, membership.Command{Delivery: &x.end})
		if d := p.Delivery; d.Resumed != p.Version || (d.Restored == p.Version) != x.isRestore {
			t.Errorf("after %+v at version %d: got %+v, want the end of a restore: %v", x.end, p.Version, d, x.isRestore)
		}
	}
}
