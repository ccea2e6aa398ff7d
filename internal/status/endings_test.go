package status

import (
	"fmt"
	"slices"
	"testing"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/ring"
)

func TestEndingsNameEachMemberOnce(t *testing.T) {
	type changes = []membership.Change
	done := func(id string, add, remove []string) membership.Change {
		return membership.Change{ID: id, Add: add, Remove: remove, Outcome: membership.Done}
	}
	a, x := []string{"a"}, []string{"x"}
	for name, c := range map[string]struct {
		history changes // oldest first
		edit    func(*membership.Placement)
		want    []string
	}{
		"the first ring": {history: changes{{ID: "1", Add: a, Outcome: membership.Done, Key: membership.FirstRingKey}}},
		"a later change": {history: changes{done("1", nil, x), done("2", a, nil), done("3", nil, nil)},
			want: []string{"3 done {[] []}", "1 done {[] [x]}"}},
		"it was added again": {history: changes{done("1", nil, a), done("2", a, nil)}, want: []string{"2 done {[] []}"}},
		"it is being added again": {history: changes{done("1", nil, x)},
			edit: func(p *membership.Placement) { p.Running = &membership.Change{ID: "2", Add: x} }},
		"it is away": {history: changes{done("1", nil, x)}, want: []string{"1 done {[] []}"},
			edit: func(p *membership.Placement) {
				p.Departed = []membership.Departure{{Member: "x", Cause: membership.CauseDown}}
			}},
		"it is down with the only copies": {history: changes{done("1", nil, x)}, want: []string{"1 done {[x] []}"},
			edit: func(p *membership.Placement) {
				p.Members = append(p.Members, admin.Member{ID: "x", State: membership.Draining, Down: true})
				p.Kept = []membership.Kept{{Member: "x"}}
			}},
		"the leader has rolled it back": {want: []string{"1 running {[a] []}"},
			history: changes{{ID: "1", Add: x, Remove: a, Outcome: membership.Retargeted}, done("2", a, x)},
			edit: func(p *membership.Placement) {
				p.Members[0].Cause = membership.CauseRequested
				p.Members = append(p.Members, admin.Member{ID: "x", State: membership.Standby, Cause: membership.CauseDown, Down: true})
			}},
	} {
		onRing := []ring.Member{{ID: "a"}}
		p := &membership.Placement{History: c.history, Base: onRing, Next: onRing, Target: onRing,
			Members: []admin.Member{{ID: "a", State: membership.Active}}}
		if c.edit != nil {
			c.edit(p)
		}
		var got []string
		for e := range Endings(p) {
			got = append(got, fmt.Sprint(e.ID, " ", e.Goal.Outcome, " ", e.Leavers))
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
