package report

import (
	"fmt"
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
