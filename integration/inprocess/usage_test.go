package inprocess

import (
	"math"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/kv"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
)

func usageOf(t *testing.T, c *chainmailtest.Cluster) []admin.MemberUsage {
	t.Helper()
	u, err := c.Any().Coordinator().Usage(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return u.Members
}

// Handler time counts at the owner. Shares follow the weights, and leave out a member that is down.
func TestUsageComparesWithFairShares(t *testing.T) {
	testenv.SkipIfShort(t)
	typ, sleep := sleeperType(0)
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 4, Types: []actor.Registered{typ},
			Config: func(i int, c *chainmail.Config) { c.Weight = []int{1, 2, 1, 1}[i] }})
		c.Stop(3)
		owner := c.Owner("sleeper", "k")
		for range 100 {
			if _, err := sleep.Ask(t.Context(), c.Node((owner+1)%3), "k", 250*time.Millisecond); err != nil {
				t.Fatal(err)
			}
		}
		members := usageOf(t, c)
		if got := members[owner]; math.Abs(got.HandlerTime-1) > .05 || got.LoadShare.Actual != 1 || got.Hot[0].Key != "k" {
			t.Errorf("got %+v, want one running handler, all load, and the hot key k", got)
		}
		if got := members[1]; got.LoadShare.Fair != .5 || math.Abs(got.Owns.Fair-.4) > 1e-9 || math.Abs(got.Holds.Fair-1) > 1e-9 {
			t.Errorf("got %+v, want the fair shares 0.5 of the load, 0.4 of the keys, and a copy of each", got)
		}
		if got := members[3]; got.Error == "" || got.LoadShare.Fair != 0 || got.Owns.Actual == 0 {
			t.Errorf("got %+v for the member that is down, want an error and its part of the ring", got)
		}
	})
}

// The largest keys are known after a restart and on a new member, and a deleted one is forgotten.
func TestLargestKeysFollowTheCopies(t *testing.T) {
	testenv.SkipIfShort(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Durable: true})
		for key, size := range map[string]int{"large": 200 << 10, "medium": 100 << 10, "small": 100} {
			if _, err := kv.New(c).Put(t.Context(), key, make([]byte, size)); err != nil {
				t.Fatal(err)
			}
		}
		expect := func(when, first string, count int) {
			t.Helper()
			c.Settle()
			usageOf(t, c) // the first report begins the search
			time.Sleep(5 * time.Second)
			for _, m := range usageOf(t, c) {
				if len(m.Large) != count || m.Large[0].Key != first {
					t.Errorf("%s: %s has the large keys %v, want %d, beginning with %s", when, m.ID, m.Large, count, first)
				}
			}
		}
		c.Restart(0, 1, 2)
		// A rolling restart asks for the status of each member, whose caches are cold then.
		if _, err := c.Node(0).Admin().Overview(t.Context()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Second)
		if n := metricSum(c.Node(0), "chainmail_scrubbed_copies_total"); n > 0 {
			t.Errorf("an overview has made the member read %.0f copies, want none", n)
		}
		expect("after a restart", "large", 2)
		c.Change(1, 0)
		expect("after a replacement", "large", 2)
		if _, err := kv.New(c).Delete(t.Context(), "large"); err != nil {
			t.Fatal(err)
		}
		expect("after a delete", "medium", 1)
	})
}
