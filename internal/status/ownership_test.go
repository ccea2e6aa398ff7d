package status

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"chainmail/admin"
	"chainmail/coordinator/membership"
)

func TestCheckOwnership(t *testing.T) {
	for _, tt := range []struct {
		name string
		edit func(a, b *admin.MemberStatus)
		want string
	}{
		{"settled", func(_, _ *admin.MemberStatus) {}, "<nil>"},
		{"behind", func(_, b *admin.MemberStatus) { b.Revision-- }, "member b has revision 6 of the placement, want 7"},
		{"unconfirmed", func(_, b *admin.MemberStatus) { b.UnconfirmedBy = []string{"a"} }, "a may still send the keys of member b"},
		{"restarted", func(_, b *admin.MemberStatus) { b.Registered = false }, "member b has just started"},
		{"refilling", func(_, b *admin.MemberStatus) { b.Refilling, b.UnconfirmedBy = true, []string{"a"} }, "<nil>"},
		{"down", func(_, b *admin.MemberStatus) { b.Down, b.Revision = true, 1 }, "<nil>"},
		{"no answer", func(_, b *admin.MemberStatus) { b.Reachable, b.Revision = false, 0 }, "member b has not answered"},
		{"no link", func(a, b *admin.MemberStatus) { b.Reachable, a.BrokenLinks = false, [][2]string{{"a", "b"}} }, "<nil>"},
		{"starting", func(_, b *admin.MemberStatus) { b.Phase = membership.Starting }, "member b is starting"},
		{"returned", func(a, _ *admin.MemberStatus) { a.Yielding = []string{"b"} }, "member b has just returned"},
		{"wrong clock", func(a, b *admin.MemberStatus) { a.Yielding, b.ClockOffset = []string{"b"}, -time.Hour }, "<nil>"},
	} {
		members := []admin.MemberStatus{{Reachable: true, Revision: 7, Leader: true}, {Reachable: true, Revision: 7}}
		for i, id := range []string{"a", "b"} {
			members[i].Registered = true
			members[i].Member = membership.Member{ID: id, Incarnation: 1, Phase: membership.Serving}
		}
		tt.edit(&members[0], &members[1])
		if got := fmt.Sprint(CheckOwnership(members)); !strings.HasPrefix(got, tt.want) {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}
