package inprocess

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/internal/member"
	"chainmail/internal/test/testenv"
)

const stalledKeys = 40

// maxDiskHangPause is how long the log and all keys may be unavailable after a member's disk has begun to
// hang.
const maxDiskHangPause = 3 * time.Second

// writeAll writes to all keys through a member until each write has succeeded, and returns how long
// that took.
func writeAll(t *testing.T, n *chainmail.Node, within time.Duration) time.Duration {
	t.Helper()
	began := time.Now()
	for i := range stalledKeys {
		for {
			ctx, done := context.WithTimeout(t.Context(), time.Second)
			_, err := n.KV().Put(ctx, fmt.Sprint("k", i), []byte("x"))
			done()
			if err == nil {
				break
			}
			if time.Since(began) > within {
				t.Fatalf("k%d takes no write for %s: %v", i, within, err)
			}
		}
	}
	return time.Since(began)
}

// leaderOf returns the index of the leader.
func leaderOf(c *chainmailtest.Cluster) int {
	for i := range c.Len() {
		if coordinator.Of(c.Node(i)).IsLeader() {
			return i
		}
	}
	return -1
}

// TestMajorityLost kills most voters, with or without the leader. Within 2 seconds, the others must
// report that there is no leader, and name the dead.
func TestMajorityLost(t *testing.T) {
	for _, withLeader := range []bool{true, false} {
		t.Run(fmt.Sprintf("leader=%t", withLeader), func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				c := chainmailtest.New(ignoreErrors{t}, chainmailtest.Options{Members: 5})
				leader := leaderOf(c)
				dead := []int{(leader + 1) % 5, (leader + 2) % 5, (leader + 3) % 5}
				if withLeader {
					dead[0] = leader
				}
				c.Kill(dead...)
				time.Sleep(2 * time.Second)
				why := member.Of(c.Node((leader + 4) % 5)).NoLeader()
				for _, i := range dead {
					if !strings.Contains(why, fmt.Sprint("m", i)) {
						t.Errorf("m%d is missing in %q", i, why)
					}
				}
			})
		})
	}
}

// TestLostOfTwo loses two of five members permanently, with two replicas of each key. After they
// are declared lost, they can be removed, although some keys have only one replica left.
func TestLostOfTwo(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 5, Replicas: 2})
		writeAll(t, c.Node(0), time.Second)
		c.Kill(3, 4)
		for _, id := range []string{"m3", "m4"} {
			for m, _ := coordinator.Of(c.Node(0)).Placement().Member(id); !m.Down; m, _ = coordinator.Of(c.Node(0)).Placement().Member(id) {
				time.Sleep(100 * time.Millisecond)
			}
		}
		if _, err := c.Node(0).Admin().DeclareLost(t.Context(), admin.LossRequest{Members: []string{"m3", "m4"}, Why: "fire"}); err != nil {
			t.Fatal(err)
		}
		c.Remove(3, 4)
		c.Settle()
		writeAll(t, c.Node(0), time.Second)
	})
}

// TestRingHasTooFewMembers removes a member from a ring that is too small without it, and adds another
// one. An event and the metric show each change.
func TestRingHasTooFewMembers(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{})
		n, seen := c.Node(0), uint64(0)
		check := func(when string, want float64, event string) {
			t.Helper()
			c.Settle()
			synctest.Wait() // the member has recorded all its events
			list, _ := n.Admin().Events(seen)
			if !slices.ContainsFunc(list, func(e admin.Event) bool { return strings.Contains(e.Text, event) }) {
				t.Errorf("%s: no event says %q: %+v", when, event, list)
			}
			seen = list[len(list)-1].Seq
			if is := gauge(t, n, "chainmail_ring_missing_members"); is != want {
				t.Errorf("%s: the metric is %v; want %v", when, is, want)
			}
		}
		if is := gauge(t, n, "chainmail_ring_missing_members"); is != 0 {
			t.Errorf("at first: the metric is %v", is)
		}
		c.Remove(2)
		check("without a member", 1, "the ring has 2 members, 1 too few")
		c.Add(1)
		check("with another one", 0, "the ring has enough members")
	})
}

// gauge returns the value of one of a member's metrics.
func gauge(t *testing.T, n *chainmail.Node, name string) float64 {
	t.Helper()
	for _, m := range n.Admin().Metrics() {
		if m.Name == name {
			return m.Value
		}
	}
	t.Fatalf("there is no metric %s", name)
	return 0
}

// TestLeaveAfterRestart tells a member to leave before it has read its log again.
func TestLeaveAfterRestart(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		g := newGroup(t)
		set := func(c *chainmail.Config) { joinFounders(c); c.Store = chainmail.StorePebble }
		leader, id, _ := g.three(set)
		g.Kill(id)
		ctx, done := context.WithTimeout(t.Context(), time.Minute)
		defer done()
		if err := g.start(id, id, set).Leave(ctx, fewReplicas); err != nil {
			t.Fatal(err)
		}
		if p := coordinator.Of(g.Node(leader)).Placement(); p.Places(id) {
			t.Errorf("%s is still on the ring: %s", id, p)
		}
	})
}

// TestRemovedMemberIsNotGone removes a dead member. The metric chainmail_members_gone must then no
// longer count it.
func TestRemovedMemberIsNotGone(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 4})
		c.Kill(3)
		time.Sleep(10 * time.Second)
		if is := gauge(t, c.Node(0), "chainmail_members_gone"); is != 1 {
			t.Errorf("with a dead member, the metric is %v", is)
		}
		c.Remove(3)
		time.Sleep(10 * time.Second)
		for i := range 3 {
			if is := gauge(t, c.Node(i), "chainmail_members_gone"); is != 0 {
				t.Errorf("after its removal, the metric of m%d is %v", i, is)
			}
		}
	})
}

// TestLostMemberIsRemoved declares the copies of a dead member lost. The leader must remove it after
// RemoveDownAfter, like any other member that is down.
func TestLostMemberIsRemoved(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		g := newGroup(t)
		leader, dead, _ := g.three(func(c *chainmail.Config) {
			joinFounders(c)
			c.Replicas = 2
			c.Membership.RemoveDownAfter = time.Minute
		})
		n := g.Node(leader)
		g.Kill(dead)
		g.until(10*time.Second, "it is down", func() bool { m, _ := coordinator.Of(n).Placement().Member(dead); return m.Down })
		if _, err := n.Admin().DeclareLost(t.Context(), admin.LossRequest{Members: []string{dead}, Why: "fire"}); err != nil {
			t.Fatal(err)
		}
		g.until(2*time.Minute, "it is removed", func() bool { return !coordinator.Of(n).Placement().Places(dead) })
	})
}
