package inprocess

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
)

// ownerAt returns the member to which node sends the calls for a key.
func ownerAt(t *testing.T, node *chainmail.Node, key string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond) // only node has to answer
	defer cancel()
	explanations, err := node.Admin().Explain(ctx, "kv", key)
	if err != nil {
		t.Fatal(err)
	}
	i := slices.IndexFunc(explanations, func(e admin.Explanation) bool { return e.Member == node.ID() })
	return explanations[max(i, 0)].Owner
}

// requireOwner fails the test unless every member in askers sends the keys of member i to it.
func requireOwner(t *testing.T, c *chainmailtest.Cluster, i int, askers ...int) {
	t.Helper()
	want, owned := c.Node(i).ID(), 0
	for k := range 30 {
		key := fmt.Sprint("key-", k)
		if loc, err := c.Node(i).Admin().Locate("kv", key); err != nil || loc.Owner != want {
			continue
		}
		owned++
		for _, asker := range askers {
			if got := ownerAt(t, c.Node(asker), key); got != want {
				t.Fatalf("member %d: owner of %s is %q, want %q", asker, key, got, want)
			}
		}
	}
	if owned == 0 {
		t.Fatalf("member %d owns none of the keys", i)
	}
}

// waitReady waits for less than the 8 s after which a member stops waiting for confirmations.
func waitReady(t *testing.T, c *chainmailtest.Cluster, i int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 7*time.Second)
	defer cancel()
	if err := c.Node(i).WaitReady(ctx); err != nil {
		t.Fatal(err)
	}
}

// When a member reports ready, all members route its keys to it, and keep doing so. Slow links
// widen each window in which one member knows less than another.
func TestReadyMemberOwnsItsKeys(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	const restarted = 0
	for _, durable := range casesOfTier(false, true) {
		for _, downtime := range []time.Duration{0, 3 * time.Second} {
			for _, slow := range [][2]int{{0, 1}, {1, 0}, {1, 2}, {2, 1}} {
				name := fmt.Sprintf("durable=%t,downtime=%s,slow=%d-%d", durable, downtime, slow[0], slow[1])
				t.Run(name, func(t *testing.T) {
					inBubble(t, chainmailtest.Options{Durable: durable}, func(t *testing.T, c *chainmailtest.Cluster) {
						c.Delay(slow[0], slow[1], 300*time.Millisecond)
						c.Kill(restarted)
						time.Sleep(downtime)
						c.Restart(restarted)
						waitReady(t, c, restarted)
						for range 15 {
							requireOwner(t, c, restarted, 0, 1, 2)
							time.Sleep(100 * time.Millisecond)
						}
					})
				})
			}
		}
	}
}

// A dead member or a broken link does not keep a member from becoming ready.
func TestReadyDespiteUnreachableMember(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	for _, fault := range []string{"dead", "silent", "own link", "other link"} {
		t.Run(fault, func(t *testing.T) {
			inBubble(t, chainmailtest.Options{Members: 5, Durable: true}, func(t *testing.T, c *chainmailtest.Cluster) {
				followers := others(c, leaderOf(c))
				restarted, faulty := followers[0], followers[1]
				switch fault {
				case "dead":
					c.Kill(faulty)
				case "silent":
					c.Pause(faulty)
				case "own link":
					c.Cut(restarted, faulty)
				case "other link":
					c.Cut(followers[2], faulty)
				}
				c.Restart(restarted)
				waitReady(t, c, restarted)
				requireOwner(t, c, restarted, others(c, faulty)...)
			})
		})
	}
}

// Load balancers must not take a member out of service because of what happens to another one.
func TestReadinessIgnoresOtherMembers(t *testing.T) {
	inBubble(t, chainmailtest.Options{Durable: true}, func(t *testing.T, c *chainmailtest.Cluster) {
		watched := leaderOf(c)
		node, other := c.Node(watched), (watched+1)%3
		ctx, stop := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() {
			defer close(done)
			for ; ctx.Err() == nil; time.Sleep(5 * time.Millisecond) {
				for _, check := range node.Admin().Ready(t.Context()) {
					if !check.OK {
						t.Errorf("member %d is not ready: %s: %s", watched, check.Name, check.Why)
						return
					}
				}
			}
		}()
		c.Restart(other)
		c.Settle()
		c.Add(1)
		c.Settle()
		stop()
		<-done
	})
}
