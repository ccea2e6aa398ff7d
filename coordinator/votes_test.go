package coordinator

import (
	"slices"
	"testing"

	"chainmail/admin"
	"chainmail/coordinator/membership"
)

// TestVotesComeFirst checks that when a change is reported as done, all future voters already have
// their votes. So the first member may fail immediately afterwards.
func TestVotesComeFirst(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := founded(t, "a")
		c.join("b", "c")
		a := c.members["a"]
		w := a.Watch()
		defer w.Close()
		ch := c.submit(a, admin.ChangeRequest{Add: []string{"b", "c"}})
		done := func(h membership.Change) bool { return h.ID == ch.ID && h.Outcome == membership.Done }
		for p := range w.C() {
			if slices.ContainsFunc(p.History, done) {
				break
			}
		}
		if v := c.votes(); !slices.Equal(v, []string{"a", "b", "c"}) {
			t.Fatalf("the change is done and the votes are those of %v", v)
		}
		for _, m := range c.members {
			if m.AwaitsVote() {
				t.Errorf("%s lacks its vote", m.id)
			}
		}
		a.kill()
		delete(c.members, "a")
		c.eventually("another member leads", func() bool {
			return slices.ContainsFunc([]string{"b", "c"}, func(id string) bool { return c.members[id].IsLeader() })
		})
	})
}
