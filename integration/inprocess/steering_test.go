package inprocess

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/kv"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// metricSum returns the sum of a member's metric over its labels.
func metricSum(n *chainmail.Node, metric string) (sum float64) {
	for _, m := range n.Admin().Metrics() {
		if m.Name == metric {
			sum += m.Value
		}
	}
	return sum
}

func putValues(t *testing.T, via actor.Asker, keys int, value string) {
	t.Helper()
	for i := range keys {
		if _, err := kv.New(via).Put(t.Context(), fmt.Sprint(i), []byte(value)); err != nil {
			t.Fatal(err)
		}
	}
}

// lastReplica returns the index of the last replica of a key.
func lastReplica(t *testing.T, c *chainmailtest.Cluster, typ, key string) (i int) {
	t.Helper()
	at, err := c.Any().Admin().Locate(typ, key)
	if err != nil {
		t.Fatal(err)
	}
	fmt.Sscanf(at.Replicas[len(at.Replicas)-1], "m%d", &i)
	return i
}

func setOwner(t *testing.T, c *chainmailtest.Cluster, typ, key string, member int) {
	t.Helper()
	if err := c.Any().Coordinator().SetOwner(t.Context(), typ, key, fmt.Sprint("m", member)); err != nil {
		t.Fatal(err)
	}
}

// A cordoned member runs nothing, and gets no calls from clients, also after a restart. It still counts in
// quorums, and owns keys when no other member can.
func TestCordonedMemberOnlyStores(t *testing.T) {
	testenv.SkipIfShort(t)
	inBubble(t, chainmailtest.Options{Durable: true}, func(t *testing.T, c *chainmailtest.Cluster) {
		client := c.Client()
		putValues(t, client, 30, "before")
		if err := c.Node(0).Coordinator().Cordon(t.Context(), "m1"); err != nil {
			t.Fatal(err)
		}
		c.Restart(0, 1, 2)
		c.Stop(2)
		c.Settle()
		time.Sleep(5 * time.Second) // the client finds the members again
		putValues(t, client, 30, "cordoned")
		if runs, calls := metricSum(c.Node(1), "chainmail_handler_runs_total"), metricSum(c.Node(1), "chainmail_requests_total"); runs+calls > 0 {
			t.Errorf("the cordoned member has run %.0f messages and got %.0f calls, want none", runs, calls)
		}
		c.Restart(2)
		c.Settle()
		if err := c.Node(0).Coordinator().Cordon(t.Context(), "m2"); err != nil {
			t.Fatal(err)
		}
		c.Kill(0)
		putValues(t, client, 30, "only cordoned members are left")
	})
}

// A move ends the read lease and the background work of the former owner, and clients follow it. The
// sweep goes on undisturbed.
func TestMovedKeyRunsOnItsNewOwner(t *testing.T) {
	testenv.SkipIfShort(t)
	var ticks [4]atomic.Int64
	type state struct{ N int }
	typ := actor.NewType("moved", actor.Options[state]{})
	var tick *actor.Method[actor.None, int]
	tick = actor.Handle(typ, "tick", func(ctx context.Context, s *state, _ actor.None) (int, error) {
		ticks[actor.Dependency[int](ctx)].Add(1)
		s.N++
		return s.N, actor.Remind(ctx, "tick", time.Now().Add(time.Second), 0, tick, actor.None{})
	})
	options := chainmailtest.Options{Members: 4, Types: []actor.Registered{typ},
		Config: func(i int, c *chainmail.Config) { c.Dependencies = []any{i} }}
	inBubble(t, options, func(t *testing.T, c *chainmailtest.Cluster) {
		client := c.Client()
		putValues(t, client, 1, "old")
		if _, err := tick.Ask(t.Context(), client, "k", actor.None{}); err != nil {
			t.Fatal(err)
		}
		c.Settle()
		former, owner := c.Owner("kv", "0"), lastReplica(t, c, "kv", "0")
		if _, _, err := c.Node(former).KV().Get(t.Context(), "0", rpc.ReadLocal()); err != nil {
			t.Fatal(err)
		}
		setOwner(t, c, "kv", "0", owner)
		if slices.ContainsFunc(c.Any().Admin().Members(t.Context()), func(m admin.MemberStatus) bool { return m.Sweeping }) {
			t.Error("the move has restarted a sweep")
		}
		time.Sleep(10 * time.Millisecond)                    // the client's long poll returns
		metricSum(c.Node(owner), "chainmail_requests_total") // the first scrape begins the count
		putValues(t, client, 1, "new")
		if got := metricSum(c.Node(owner), "chainmail_requests_total"); got != 1 {
			t.Errorf("the new owner got %.0f calls from the client, want 1", got)
		}
		setOwner(t, c, "kv", "0", former)
		if got, _, err := c.Node(former).KV().Get(t.Context(), "0", rpc.ReadLocal()); string(got) != "new" || err != nil {
			t.Errorf("local read after a move there and back: got %q and %v, want new", got, err)
		}

		former, owner = c.Owner("moved", "k"), lastReplica(t, c, "moved", "k")
		setOwner(t, c, "moved", "k", owner)
		time.Sleep(100 * time.Millisecond)
		before := ticks[former].Load()
		time.Sleep(5 * time.Second)
		if late, moved := ticks[former].Load()-before, ticks[owner].Load(); late > 0 || moved < 4 {
			t.Errorf("got %d reminders on the former owner and %d on the new one, want 0 and at least 4", late, moved)
		}
	})
}

// A preference harms nothing when its member dies, is no longer a replica, or is removed.
func TestStalePreferencesHarmNothing(t *testing.T) {
	testenv.SkipIfShort(t)
	const keys = 12
	inBubble(t, chainmailtest.Options{Members: 4}, func(t *testing.T, c *chainmailtest.Cluster) {
		client := c.Client()
		for i := range keys {
			setOwner(t, c, "kv", fmt.Sprint(i), lastReplica(t, c, "kv", fmt.Sprint(i)))
		}
		putValues(t, client, keys, "preferred")
		c.Add(3) // each displaces last replicas
		putValues(t, client, keys, "displaced")
		c.Kill(1)
		putValues(t, client, keys, "dead")
		c.Remove(1, 2)
		putValues(t, client, keys, "removed")
		for i := range keys {
			at, _ := c.Any().Admin().Locate("kv", fmt.Sprint(i))
			if !slices.Contains(at.Replicas, at.Owner) {
				t.Errorf("key %d: got the owner %q, want one of %v", i, at.Owner, at.Replicas)
			}
		}
	})
}

// A new weight moves only the copies that its member gains or loses, as planned.
func TestWeightMovesTheMinimum(t *testing.T) {
	testenv.SkipIfShort(t)
	const keys = 300
	inBubble(t, chainmailtest.Options{Members: 5}, func(t *testing.T, c *chainmailtest.Cluster) {
		n := c.Node(0)
		putValues(t, n, keys, "value")
		for _, weight := range []int{2, 1} {
			before := awaitCopies(t, n, 3*keys)
			q := admin.ChangeRequest{Weights: []admin.Weight{{Member: "m1", Weight: weight}}}
			plan, err := n.Coordinator().Plan(t.Context(), q)
			if err != nil {
				t.Fatal(err)
			}
			change, err := n.Coordinator().Submit(t.Context(), q)
			if err == nil {
				_, err = n.Coordinator().Wait(t.Context(), change.ID)
			}
			if err != nil {
				t.Fatal(err)
			}
			c.Settle()
			after, taken := awaitCopies(t, n, 3*keys), 0
			for id, m := range after {
				taken += int(m.TakenKeys - before[id].TakenKeys)
			}
			least := max(after["m1"].Copies-before["m1"].Copies, before["m1"].Copies-after["m1"].Copies)
			if taken != least || least == 0 || plan.Estimate.Keys < least/2 || plan.Estimate.Keys > 2*least {
				t.Errorf("weight %d: got %d copies moved and %d planned, want %d", weight, taken, plan.Estimate.Keys, least)
			}
		}
	})
}
