package inprocess

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/internal/test/testenv"
)

const (
	failoverKeys = 24
	// maxReturn is how long a key may pause when its lost owner comes back and takes it again. A
	// message that is lost with an old connection is sent again after 100 ms, and after 200 ms
	// more.
	maxReturn = 500 * time.Millisecond
)

// answersAfter sends requests for every key to all members of from until each key answers there. It
// returns how long the slowest one took.
func answersAfter(t *testing.T, c *chainmailtest.Cluster, from ...int) time.Duration {
	t.Helper()
	began := time.Now()
	took := make([]time.Duration, failoverKeys*len(from))
	var wg sync.WaitGroup
	for i := range took {
		wg.Go(func() {
			key, node := fmt.Sprint("c", i%failoverKeys), c.Node(from[i/failoverKeys])
			for time.Since(began) < time.Minute {
				ctx, done := context.WithTimeout(t.Context(), 5*time.Second)
				_, err := node.Counter().Add(ctx, key, 1)
				done()
				took[i] = time.Since(began)
				if err == nil {
					return
				}
				time.Sleep(5 * time.Millisecond)
			}
			t.Errorf("%s does not answer at member %d", key, from[i/failoverKeys])
		})
	}
	wg.Wait()
	return slices.Max(took)
}

func others(c *chainmailtest.Cluster, not int) (out []int) {
	for i := range c.Len() {
		if i != not {
			out = append(out, i)
		}
	}
	return out
}

// TestFailover checks that the keys of a member that dies or falls silent answer again within the
// promised time, even if it was the Raft leader. The keys go back when the member returns.
func TestFailover(t *testing.T) {
	testenv.SkipIfShort(t)
	testenv.SkipIfRace(t)
	for _, x := range []struct {
		name      string
		end, back func(*chainmailtest.Cluster, int)
		maximum   time.Duration
	}{
		{"killed", func(c *chainmailtest.Cluster, i int) { c.Kill(i) },
			func(c *chainmailtest.Cluster, i int) { c.Restart(i) }, 300 * time.Millisecond},
		{"silent", func(c *chainmailtest.Cluster, i int) { c.Pause(i) },
			func(c *chainmailtest.Cluster, i int) { c.Resume(i) }, 1500 * time.Millisecond},
	} {
		for _, lead := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, leader %t", x.name, lead), func(t *testing.T) {
				inBubble(t, chainmailtest.Options{Durable: true}, func(t *testing.T, c *chainmailtest.Cluster) {
					answersAfter(t, c, 0, 1, 2)
					for range 3 {
						i := leaderOf(c)
						if !lead {
							i = (i + 1) % 3
						}
						rest := others(c, i)
						x.end(c, i)
						took := answersAfter(t, c, rest...)
						t.Logf("%s", took)
						if took > x.maximum {
							t.Errorf("keys answer after %s, not %s", took, x.maximum)
						}
						if lead {
							began := time.Now()
							for l := leaderOf(c); l == i || l < 0; l = leaderOf(c) {
								time.Sleep(10 * time.Millisecond)
							}
							t.Logf("next leader after %s more", time.Since(began))
						}
						time.Sleep(5 * time.Second)
						x.back(c, i)
						for range 40 {
							if took := answersAfter(t, c, rest...); took > maxReturn {
								t.Errorf("keys pause for %s while member %d comes back", took, i)
							}
							time.Sleep(50 * time.Millisecond)
						}
						c.Settle()
					}
				})
			})
		}
	}
}

// TestBrokenLink breaks the link between every two members in turn, in one direction or in both.
// All members still reach all keys. With five replicas that includes the keys of a member that dies
// meanwhile.
func TestBrokenLink(t *testing.T) {
	testenv.SkipIfShort(t)
	const detected = 1500 * time.Millisecond // from then on no call waits for a member that does not answer
	type broken struct {
		way  string
		size int
	}
	for _, x := range casesOfTier(broken{"there", 3}, broken{"back", 3}, broken{"both", 5}, broken{"both", 3}, broken{"there", 5}) {
		way, size := x.way, x.size
		t.Run(fmt.Sprintf("%s, %d members", way, size), func(t *testing.T) {
			inBubble(t, chainmailtest.Options{Members: size, Replicas: size, Durable: true}, func(t *testing.T, c *chainmailtest.Cluster) {
				all := others(c, -1)
				answersAfter(t, c, all...)
				for a := range all {
					for b := range a {
						if way != "back" {
							c.Cut(a, b)
						}
						if way != "there" {
							c.Cut(b, a)
						}
						if took := answersAfter(t, c, all...); took > detected {
							t.Errorf("between %d and %d: keys answer after %s, not %s", a, b, took, detected)
						}
						for range 5 {
							time.Sleep(time.Second)
							if took := answersAfter(t, c, all...); took > 50*time.Millisecond {
								t.Errorf("between %d and %d: keys answer after %s later on", a, b, took)
							}
						}
						for _, i := range all {
							if m, _ := coordinator.Of(c.Node(a)).Placement().Member(c.Node(i).ID()); m.Down {
								t.Errorf("between %d and %d: member %d is marked down", a, b, i)
							}
						}
						if size == 3 { // without the third member, no two members would reach each other
							c.Heal()
							c.Settle()
							continue
						}
						dies := slices.IndexFunc(all, func(i int) bool { return i != a && i != b })
						c.Kill(dies)
						if took := answersAfter(t, c, others(c, dies)...); took > 300*time.Millisecond {
							t.Errorf("between %d and %d: keys of %d answer after %s", a, b, dies, took)
						}
						c.Restart(dies)
						c.Heal()
						c.Settle()
					}
				}
			})
		})
	}
}

// An owner loses its links to the other replicas during a call, but not that to the caller. The call
// must move to the next owner, instead of waiting for a round that cannot end.
func TestCallLeavesOwnerWithoutMajority(t *testing.T) {
	inBubble(t, chainmailtest.Options{Members: 3}, func(t *testing.T, c *chainmailtest.Cluster) {
		counter := c.Node(c.Standby(1)[0]).Counter()
		if _, err := counter.Add(t.Context(), "k", 1); err != nil {
			t.Fatal(err)
		}
		owner := c.Owner("counter", "k")
		c.Partition([]int{owner}, []int{(owner + 1) % 3, (owner + 2) % 3})
		if got, err := counter.Add(t.Context(), "k", 1); got != 2 || err != nil {
			t.Errorf("got %d, %v; want 2", got, err)
		}
	})
}

// A member that hangs does not keep Explain from returning what the others know about a key.
func TestExplainBesideAHungMember(t *testing.T) {
	inBubble(t, chainmailtest.Options{}, func(t *testing.T, c *chainmailtest.Cluster) {
		if _, err := c.Node(2).Counter().Add(t.Context(), "a", 1); err != nil {
			t.Fatal(err)
		}
		c.Pause(0)
		es, err := c.Node(2).Admin().Explain(t.Context(), "counter", "a")
		if err != nil || len(es) != 3 {
			t.Fatalf("%d of 3 members: %v", len(es), err)
		}
		for _, e := range es {
			if hung := e.Member == c.Node(0).ID(); hung != (e.Error != "") {
				t.Errorf("%s, hung: %t, error: %q", e.Member, hung, e.Error)
			}
		}
		c.Resume(0)
	})
}

// All members show a broken link between two members. A settled cluster shows none.
func TestBrokenLinkIsShown(t *testing.T) {
	inBubble(t, chainmailtest.Options{}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx, done := context.WithTimeout(t.Context(), time.Minute)
		defer done()
		shown := func() (members int) {
			for _, m := range c.Node(0).Admin().Members(ctx) {
				if slices.Equal(m.BrokenLinks, [][2]string{{"m1", "m2"}}) {
					members++
				} else if len(m.BrokenLinks) > 0 {
					t.Errorf("%s shows %v", m.ID, m.BrokenLinks)
				}
			}
			return members
		}
		c.Cut(1, 2)
		for shown() < 3 {
			select {
			case <-time.After(10 * time.Millisecond):
			case <-ctx.Done():
				t.Fatalf("%d members know of the broken link", shown())
			}
		}
		c.Heal()
		c.Settle()
		if n := shown(); n != 0 {
			t.Errorf("%d members still show it", n)
		}
	})
}

// All members lose their memory at the same time, and learn that from each other at different
// times. The first member to know must not keep the others from learning it.
func TestAllLoseTheirMemory(t *testing.T) {
	testenv.SkipIfShort(t)
	for first := range testenv.ByTier(0, 1, 3) {
		t.Run(fmt.Sprint("first", first), func(t *testing.T) {
			inBubble(t, chainmailtest.Options{}, func(t *testing.T, c *chainmailtest.Cluster) {
				a, b := (first+1)%3, (first+2)%3
				c.Kill(0, 1, 2)
				c.Delay(a, b, 400*time.Millisecond)
				c.Delay(b, a, 400*time.Millisecond)
				c.Restart(0, 1, 2)
				c.Settle()
			})
		})
	}
}
