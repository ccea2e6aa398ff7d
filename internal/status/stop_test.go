package status

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/ring"
)

func TestCheckStop(t *testing.T) {
	type statuses = []admin.MemberStatus
	for name, x := range map[string]struct {
		zones     string // of the members; those in zone a stop
		edit      func(*membership.Placement, statuses)
		want      string
		permanent bool
	}{
		"healthy":          {zones: "aabbc"},
		"own zone is down": {zones: "aabbc", edit: func(_ *membership.Placement, s statuses) { s[0].Down = true }},
		"two replicas":     {zones: "aabbc", edit: func(p *membership.Placement, _ statuses) { p.Replicas["t"] = 2 }},
		"unknown member": {zones: "abc", want: "no member m0", permanent: true,
			edit: func(p *membership.Placement, _ statuses) { p.Members = p.Members[1:] }},
		"down already": {zones: "abc",
			edit: func(_ *membership.Placement, s statuses) { s[0].Down, s[0].Reachable, s[1].Down = true, false, true }},
		"down until it is repaired": {zones: "abc",
			edit: func(_ *membership.Placement, s statuses) { s[0].Down, s[0].StoreMissing, s[1].Down = true, true, true }},
		"listed as down, but about to serve": {zones: "abc", want: "not ready: m1",
			edit: func(_ *membership.Placement, s statuses) { s[0].Down, s[1].Down = true, true }},
		"another is down": {zones: "abc", want: "not ready: m1",
			edit: func(_ *membership.Placement, s statuses) { s[1].Down = true }},
		"unregistered": {zones: "abc", want: "not ready: m1",
			edit: func(_ *membership.Placement, s statuses) { s[1].Registered = false }},
		"full disk": {zones: "abc", want: "not ready: m1",
			edit: func(_ *membership.Placement, s statuses) { s[1].Store.Full = true }},
		"no vote yet": {zones: "abc", want: "only 1 of 2 voters",
			edit: func(_ *membership.Placement, s statuses) { s[1].Role = "non-voter" }},
		"draining": {zones: "abc", want: "m0 hands over",
			edit: func(_ *membership.Placement, s statuses) { s[0].State = admin.Draining }},
		"keys elsewhere": {zones: "abc", want: "still own its keys",
			edit: func(_ *membership.Placement, s statuses) { s[1].Yielding = []string{"m2"} }},
		"two zones": {zones: "aabbb", want: "would lose their quorum", permanent: true},
		"five replicas": {zones: "aaabc", want: "would lose their quorum", permanent: true,
			edit: func(p *membership.Placement, _ statuses) { p.Replicas["t"] = 5 }},
		"voters": {zones: "aaabc", want: "only 2 of 5 voters"},
		"restarted": {zones: "aabbc", want: "m4",
			edit: func(_ *membership.Placement, s statuses) { s[4].Complete = false }},
		"refilling": {zones: "aabbc", want: "m4",
			edit: func(_ *membership.Placement, s statuses) { s[4].Refilling = true }},
		"broken link": {zones: "aabbc", want: "m2 and m4",
			edit: func(_ *membership.Placement, s statuses) { s[2].BrokenLinks = [][2]string{{"m0", "m2"}, {"m2", "m4"}} }},
		"change": {zones: "aabbc", want: "c-1 is running",
			edit: func(p *membership.Placement, _ statuses) { p.Running = &membership.Change{ID: "c-1"} }},
		"paused change": {zones: "aabbc", want: "c-1 is paused",
			edit: func(p *membership.Placement, _ statuses) { p.Running = &membership.Change{ID: "c-1", Paused: true} }},
	} {
		p := &membership.Placement{Ring: ring.Params{Hash: ring.HashV1, VNodes: 16}, Replicas: map[string]int{"": 3}}
		var members statuses
		for i, zone := range x.zones {
			m := membership.Member{ID: fmt.Sprint("m", i), Zone: string(zone), State: admin.Active, Incarnation: 1}
			p.Members, p.Base = append(p.Members, m), append(p.Base, ring.Member{ID: m.ID, Zone: m.Zone, Weight: 1})
			members = append(members, admin.MemberStatus{Member: m, Reachable: true, Registered: true, Complete: true, Role: "voter"})
		}
		p.Next = p.Base
		if x.edit != nil {
			x.edit(p, members)
		}
		err := checkStop(p, members, idsOf(members, func(m admin.MemberStatus) bool { return m.Zone == "a" }))
		isPermanent := errors.Is(err, coordinator.ErrRefused)
		if (err == nil) != (x.want == "") || !strings.Contains(fmt.Sprint(err), x.want) || isPermanent != x.permanent {
			t.Errorf("%s: got %v, want %q, permanent %t", name, err, x.want, x.permanent)
		}
	}
}
