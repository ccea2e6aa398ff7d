package report

import (
	"fmt"
	"strings"
	"testing"
)

func TestCheckOwnership(t *testing.T) {
	for _, tt := range []struct {
		name string
		edit func(b *MemberStatus)
		want string
	}{
		{"settled", func(*MemberStatus) {}, "<nil>"},
		{"behind", func(b *MemberStatus) { b.Revision-- }, "member b has revision 6 of the placement, want 7"},
		{"unconfirmed", func(b *MemberStatus) { b.UnconfirmedBy = []string{"a"} }, "member b waits for a"},
		{"cut off from the leader", func(b *MemberStatus) { b.Revision, b.BrokenLinks = 1, [][2]string{{"a", "b"}} }, "<nil>"},
		{"refilling", func(b *MemberStatus) { b.Refilling, b.UnconfirmedBy = true, []string{"a"} }, "<nil>"},
		{"down", func(b *MemberStatus) { b.Down, b.Revision = true, 1 }, "<nil>"},
		{"no answer", func(b *MemberStatus) { b.Reachable, b.Revision = false, 0 }, "<nil>"},
	} {
		members := []MemberStatus{{Reachable: true, Revision: 7, Leader: true}, {Reachable: true, Revision: 7}}
		members[0].ID, members[1].ID = "a", "b"
		tt.edit(&members[1])
		if got := fmt.Sprint(CheckOwnership(members)); !strings.HasPrefix(got, tt.want) {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}
