package inprocess

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/actor/lock"
	"chainmail/actor/queue"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/test/restoretest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// save returns a function that restores the keys which a type has now.
func save(t *testing.T, from *chainmailtest.Cluster, typ string) (restore func(to *chainmailtest.Cluster)) {
	items := must(member.Of(from.Any()).List(t.Context(), raw.ListQuery{Type: typ, Limit: 1000, Backup: true})).Items
	return func(to *chainmailtest.Cluster) {
		for _, x := range items {
			must(restoretest.Key(t.Context(), to.Any(), typ, x.Key, x.Pages, true))
		}
	}
}

func TestFencingTokensAndReceiptsNeverGoBack(t *testing.T) {
	o := chainmailtest.Options{Members: 1, Types: []actor.Registered{lock.Type, queue.Type}}
	inBubble(t, o, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx := t.Context()
		var leases, items, receipts []uint64
		use := func(c *chainmailtest.Cluster) { // takes no time, so the clock cannot help
			for range 3 {
				lease := must(lock.Acquire.Ask(ctx, c, "job", lock.Request{Holder: "a", TTL: 1000}))
				must(lock.Release.Ask(ctx, c, "job", lease))
				item := must(queue.Push.Ask(ctx, c, "q", queue.Item{}))
				taken := must(queue.Pull.Ask(ctx, c, "q", queue.PullRequest{Within: 1000}))[0]
				must(queue.NackDelivery.Ask(ctx, c, "q", taken.Receipt()))
				leases, items, receipts = append(leases, lease.Token), append(items, item), append(receipts, taken.Token)
			}
		}
		use(c)
		restoreLocks, restoreQueues := save(t, c, "lock"), save(t, c, "queue")
		use(c)
		for _, cluster := range []func() *chainmailtest.Cluster{
			func() *chainmailtest.Cluster { return c },
			func() *chainmailtest.Cluster { return chainmailtest.New(t, o) },
		} {
			to := cluster()
			restoreLocks(to)
			restoreQueues(to)
			use(to)
		}
		for _, all := range [][]uint64{leases, items, receipts} {
			if !slices.IsSorted(all) || len(slices.Compact(slices.Clone(all))) != len(all) {
				t.Errorf("got %v, want numbers that rise", all)
			}
		}
	})
}

// A restore brings back a lease that has not expired. Its holder must not get its old token again.
func TestRestoredLeaseGetsANewToken(t *testing.T) {
	o := chainmailtest.Options{Members: 1, Types: []actor.Registered{lock.Type, queue.Type}}
	inBubble(t, o, func(t *testing.T, c *chainmailtest.Cluster) {
		acquire := func(holder string) lock.Lease {
			return must(lock.Acquire.Ask(t.Context(), c, "job", lock.Request{Holder: holder, TTL: 60_000}))
		}
		first := acquire("a")
		if again := acquire("a"); again.Token != first.Token {
			t.Errorf("got token %d for the holder, want its token %d", again.Token, first.Token)
		}
		restore := save(t, c, "lock")
		must(lock.Release.Ask(t.Context(), c, "job", first))
		second := acquire("b")
		restore(c)
		if got := acquire("a"); got.Token <= second.Token {
			t.Errorf("got token %d after the restore, want one above %d", got.Token, second.Token)
		}
	})
}

// A new cluster with the same member IDs makes the same writes as the old one. It must not accept
// the old cluster's stamps.
func TestNewClusterRefusesOldStamps(t *testing.T) {
	o := chainmailtest.Options{Members: 1}
	inBubble(t, o, func(t *testing.T, old *chainmailtest.Cluster) {
		fresh, ctx := chainmailtest.New(t, o), withTimeout(t, time.Minute)
		var stamps []string
		for _, c := range []*chainmailtest.Cluster{old, fresh} {
			for range 3 {
				stamps = append(stamps, must(c.Any().KV().Put(ctx, "k", nil)))
			}
		}
		for _, stamp := range stamps[:3] {
			if _, err := fresh.Any().KV().CompareAndSwap(ctx, "k", stamp, nil); !errors.Is(err, rpc.ErrStampMismatch) {
				t.Errorf("swap with stamp %s: got %v, want ErrStampMismatch", stamp, err)
			}
		}
	})
}

// After a declared loss, a key goes back to an earlier state. Its watchers go back with it.
func TestWatcherGoesBackAfterALoss(t *testing.T) {
	testenv.SkipIfShort(t)
	inBubble(t, chainmailtest.Options{Members: 5, Durable: true}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx := withTimeout(t, 10*time.Minute)
		ids := must(c.Any().Admin().Locate("counter", "k")).Replicas
		var replicas []int
		for _, id := range ids {
			replicas = append(replicas, must(strconv.Atoi(id[1:])))
		}
		n := c.Node(slices.IndexFunc([]int{0, 1, 2, 3, 4}, func(i int) bool { return !slices.Contains(replicas, i) }))
		counters := n.Counter()
		must(counters.Add(ctx, "k", 1))

		var wg sync.WaitGroup
		wg.Go(func() {
			var seen []int64
			for e, err := range counters.Watch(ctx, "k") {
				seen = append(seen, must(e, err).State)
				if e.State == 2 {
					break
				}
			}
			if got := fmt.Sprint(seen); got != "[1 101 1 2]" && got != "[1 101 2]" {
				t.Errorf("got the sums %s, want 1, 101, possibly 1, and 2", got)
			}
		})
		wg.Go(func() {
			for e, err := range counters.WatchAll(ctx, "") {
				if must(e, err).State == 2 {
					break
				}
			}
		})
		time.Sleep(5 * time.Second)
		c.Kill(replicas[2])
		must(counters.Add(ctx, "k", 100))
		time.Sleep(10 * time.Second)
		c.Kill(replicas[0], replicas[1])
		c.Restart(replicas[2])
		time.Sleep(30 * time.Second)
		must(n.Admin().DeclareLost(ctx, admin.LossRequest{Members: ids[:2], Why: "fire"}))
		c.Remove(replicas[0], replicas[1])
		must(counters.Add(ctx, "k", 1))
		wg.Wait()
	})
}
