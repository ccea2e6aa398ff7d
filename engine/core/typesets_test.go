package core

import (
	"strings"
	"testing"

	"chainmail/engine/protocol"
)

// Before the first ring, no key has an owner. The caller is told that, also for a pinned key.
func TestCallBeforeTheFirstRing(t *testing.T) {
	for _, k := range []protocol.Key{{Type: "t", Name: "k"}, {Type: "pinned", Name: "k@a"}} {
		s := newScene(1, func(string) *contents { return nil })
		var got protocol.Result
		s.on = func(_ string, x Effect) {
			if x, ok := x.(*Reply); ok {
				got = x.Result
			}
		}
		p := s.placement(1, 1, 1, protocol.Stable, "", "", "", map[string]int{"": 1, "pinned": Pinned})
		s.run(100*ms, map[protocol.Time]*protocol.Placement{0: p})
		s.step("a", s.now, &Call{ID: 1, Request: protocol.Request{Key: k}, Deadline: s.now + 100*ms})
		s.pass(200 * ms)
		for _, want := range []string{"the cluster has not formed yet", "cluster status"} {
			if !strings.Contains(got.Text, want) {
				t.Errorf("the answer for %s does not say %q: %s", k, want, got.Text)
			}
		}
	}
}
