package status

import (
	"slices"
	"testing"
	"time"

	"chainmail/admin"
	"chainmail/coordinator/membership"
)

func TestSourceErrors(t *testing.T) {
	got := sourceErrors([]admin.MemberStatus{
		{Member: membership.Member{ID: "d"}, Filling: []admin.Filling{
			{Sources: []admin.FillSource{{Member: "a", LastError: "no answer", ErrorAge: 3 * time.Second}, {Member: "b"}}},
			{Sources: []admin.FillSource{{Member: "c", LastError: "down", ErrorAge: time.Second, Done: true}}}}},
		{Member: membership.Member{ID: "e"}},
	})
	want := []admin.ProgressError{{Member: "a", Seen: "d", What: "no answer", Age: 3 * time.Second},
		{Member: "c", Seen: "d", What: "down", Age: time.Second}}
	if !slices.Equal(got, want) {
		t.Errorf("%v, not %v", got, want)
	}
	if s := got[0].String(); s != "a: no answer, seen by d 3s ago" {
		t.Errorf("it reads %q", s)
	}
}
