package balance

import (
	"fmt"
	"math"
	"testing"

	"chainmail/admin"
)

// memberWith returns a member with 100 calls a second for each key, whose handlers take the given seconds.
func memberWith(id string, seconds ...float64) admin.MemberUsage {
	m := admin.MemberUsage{ID: id, Types: []admin.TypeUsage{{Type: "t"}}}
	for i, s := range seconds {
		m.Types[0].Rate += 100
		m.Types[0].HandlerTime += 100 * s
		m.Hot = append(m.Hot, admin.HotKey{Type: "t", Key: fmt.Sprint(id, i), Member: id, Rate: 100, HandlerTime: 100 * s})
	}
	return m
}

func TestLoadIgnoresWaitsButNotSlowKeys(t *testing.T) {
	const ms = 1e-3
	members := []admin.MemberUsage{
		memberWith("even", ms, ms, ms),
		memberWith("waiting", 9*ms, 9*ms, 9*ms),
		memberWith("slow", ms, ms, 9*ms),
		{ID: "silent", Error: "no answer"},
	}
	SetLoads(members)
	for i, want := range []float64{.315, .315, 1.115, 0} {
		if got := members[i].Load; math.Abs(got-want) > 1e-6 {
			t.Errorf("member %s: got the load %.3f, want %.3f", members[i].ID, got, want)
		}
	}
	if got := members[2].Hot[0].Key; got != "slow2" {
		t.Errorf("got the busiest key %s, want slow2", got)
	}
}
