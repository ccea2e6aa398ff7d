package status

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/ring"
)

// Before a change ends, new members get their votes. That needs a log that is not far behind. All
// other reasons why a change stands still are in a test of package server, with real clusters.
func TestWaitsForALogThatIsBehind(t *testing.T) {
	p := &membership.Placement{Running: &membership.Change{ID: "c-1"}, Stage: membership.StageSwitch, StageBegan: 7,
		Ring: ring.Params{Hash: ring.HashV1, VNodes: 8},
		Base: []ring.Member{{ID: "a", Weight: 1}}, Next: []ring.Member{{ID: "a", Weight: 1}, {ID: "b", Weight: 1}},
		Replicas: map[string]int{"": 1},
		Members:  []membership.Member{{ID: "a"}, {ID: "b"}}}
	v := view{p: p, log: coordinator.Status{LeaderID: "a", Servers: []coordinator.Server{{ID: "a", Voter: true}, {ID: "b"}}},
		members: map[string]admin.MemberStatus{"b": {Reachable: true, LogLag: 300}},
		ages:    map[string]time.Duration{"stage7": 3 * time.Second}}
	const want = "[waiting for b: it may get a Raft vote first; its log is 300 entries behind, for 3s; " +
		"the change ends in a few seconds in any case]"
	if got := fmt.Sprint(v.waits()); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

// A loss cannot be undone, so it is advised only for members without which keys have no quorum.
func TestLossIsAdvisedOnlyIfNeeded(t *testing.T) {
	for down, want := range map[string]string{"a e": "", "a b e": "a b"} {
		p := &membership.Placement{Ring: ring.Params{Hash: ring.HashV1, VNodes: 8}, Replicas: map[string]int{"": 3}}
		for _, id := range strings.Fields("a b c d e") {
			p.Members = append(p.Members, membership.Member{ID: id, Down: slices.Contains(strings.Fields(down), id)})
		}
		p.Base = []ring.Member{{ID: "a", Weight: 1}, {ID: "b", Weight: 1}, {ID: "c", Weight: 1}, {ID: "d", Weight: 1}}
		p.Next, p.Target = p.Base, p.Base
		fill := admin.Filling{Sources: []admin.FillSource{{Member: "a", Why: "down"}}}
		v := view{p: p, members: map[string]admin.MemberStatus{"d": {Reachable: true, Filling: []admin.Filling{fill}}}}
		help := v.causes(membership.Waiter{Member: "d"})[0].Help
		if _, got, _ := strings.Cut(help, "declare-lost "); got != want {
			t.Errorf("%s are down: got %q, want a declared loss of %q", down, help, want)
		}
	}
}
