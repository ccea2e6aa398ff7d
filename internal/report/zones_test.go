package report

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/ring"
)

func TestCheckZoneStop(t *testing.T) {
	type statuses = []admin.MemberStatus
	for name, x := range map[string]struct {
		zones     string // of the members
		edit      func(*membership.Placement, statuses)
		want      string
		permanent bool
	}{
		"healthy":          {zones: "aabbc"},
		"own zone is down": {zones: "aabbc", edit: func(_ *membership.Placement, s statuses) { s[0].Down = true }},
		"two replicas":     {zones: "aabbc", edit: func(p *membership.Placement, _ statuses) { p.Replicas["t"] = 2 }},
		"unknown zone":     {zones: "bbc", want: "no member is in zone", permanent: true},
		"two zones":        {zones: "aabbb", want: "would lose their quorum", permanent: true},
		"five replicas": {zones: "aaabc", want: "would lose their quorum", permanent: true,
			edit: func(p *membership.Placement, _ statuses) { p.Replicas["t"] = 5 }},
		"voters":    {zones: "aaabc", want: "only 2 of 5 voters"},
		"restarted": {zones: "aabbc", want: "m4", edit: func(_ *membership.Placement, s statuses) { s[4].Complete = false }},
		"refilling": {zones: "aabbc", want: "m4", edit: func(_ *membership.Placement, s statuses) { s[4].Refilling = true }},
		"broken link": {zones: "aabbc", want: "m2 and m4",
			edit: func(_ *membership.Placement, s statuses) { s[2].BrokenLinks = [][2]string{{"m0", "m2"}, {"m2", "m4"}} }},
		"change": {zones: "aabbc", want: "c-1 is running",
			edit: func(p *membership.Placement, _ statuses) { p.Running = &membership.Change{ID: "c-1"} }},
	} {
		p := &membership.Placement{Ring: ring.Params{Hash: ring.HashV1, VNodes: 16}, Replicas: map[string]int{"": 3}}
		var members statuses
		for i, zone := range x.zones {
			m := membership.Member{ID: fmt.Sprint("m", i), Zone: string(zone)}
			p.Members, p.Base = append(p.Members, m), append(p.Base, ring.Member{ID: m.ID, Zone: m.Zone, Weight: 1})
			members = append(members, admin.MemberStatus{Member: m, Reachable: true, Complete: true, Role: "voter"})
		}
		p.Next = p.Base
		if x.edit != nil {
			x.edit(p, members)
		}
		err := CheckZoneStop(p, members, "a")
		isPermanent := errors.Is(err, ErrZoneCannotStop)
		if (err == nil) != (x.want == "") || !strings.Contains(fmt.Sprint(err), x.want) || isPermanent != x.permanent {
			t.Errorf("%s: got %v, want %q, permanent %t", name, err, x.want, x.permanent)
		}
	}
}

func TestPlanWarnsOfSmallDisk(t *testing.T) {
	member := func(id string, free, reserve int64) admin.MemberStatus {
		return admin.MemberStatus{Member: admin.Member{ID: id}, Store: admin.StoreStatus{FreeBytes: free, ReserveBytes: reserve}}
	}
	var transfers []admin.PlannedTransfer
	for _, id := range []string{"large", "small", "memory", "silent"} {
		transfers = append(transfers, admin.PlannedTransfer{Member: id, ReceivesBytes: 5e9})
	}
	got := checkDisks(transfers, []admin.MemberStatus{member("large", 6e9, 1e9), member("small", 5.5e9, 1e9), member("memory", 0, 0)})
	if len(got) != 1 || !got[0].Warning || !strings.Contains(got[0].Why, "small would receive about 5000 MB, but has space for 4500 MB") {
		t.Errorf("got %+v, want a warning for the small disk", got)
	}
}
