package inprocess

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/internal/test/testenv"
)

// addresses returns the addresses of a member in Raft and in the placement, without duplicates.
func addresses(n *chainmail.Node, id string) []string {
	m, _ := coordinator.Of(n).Placement().Member(id)
	out := []string{m.Address}
	for _, s := range coordinator.Of(n).Status().Servers {
		if s.ID == id {
			out = append(out, s.Address)
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// TestStrayWhileCutOff breaks a member's link to the leader, or all its links. Meanwhile, a second
// process with the same id and no state tries to take the member's place. It must not get
// it, and must end with an error that says where the member runs.
func TestStrayWhileCutOff(t *testing.T) {
	testenv.SkipIfShort(t)
	for _, all := range []bool{false, true} {
		t.Run(fmt.Sprint("all links ", all), func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				g := newGroup(t)
				leader, victim, third := g.three(joinFounders)
				g.cut(victim, true, leader)
				if all {
					g.cut(victim, true, third)
				}
				time.Sleep(5 * time.Second)
				stray := g.start(victim, "stray", joinFounders)
				for range 60 {
					time.Sleep(time.Second)
					if at := addresses(g.Node(leader), victim); !slices.Equal(at, []string{chainmailtest.Address(victim)}) {
						t.Fatalf("%s is cut off and a stray process took its place: its addresses are %s", victim, at)
					}
				}
				if why := fmt.Sprint(stray.Admin().Ready(t.Context())); !strings.Contains(why, chainmailtest.Address(victim)) {
					t.Errorf("the stray process is not told where %s runs: %s", victim, why)
				}
				g.cut(victim, false, leader, third)
				g.ready(victim)
				g.until(20*time.Second, "the second process ends", func() bool { return errors.Is(stray.Err(), chainmail.ErrSuperseded) })
				if want := "already runs at " + chainmailtest.Address(victim); !strings.Contains(stray.Err().Error(), want) {
					t.Errorf("the stray process ended with %q, want %q", stray.Err(), want)
				}
			})
		})
	}
}

// TestJoinWhileFounderIsDown starts a member that knows only the address of the first member, which
// is dead. The new member joins when the first member is back, even if the cluster has removed the
// first member in the meantime.
func TestJoinWhileFounderIsDown(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	const removeAfter = 30 * time.Second
	for _, away := range []time.Duration{10 * time.Second, 3 * removeAfter} {
		for _, store := range []string{chainmail.StoreMemory, chainmail.StorePebble} {
			t.Run(fmt.Sprintf("%s,%s", away, store), func(t *testing.T) {
				if away > time.Minute {
					testenv.SkipIfRace(t)
				}
				testenv.VirtualTime(t, func(t *testing.T) {
					g := newGroup(t)
					founder := func(c *chainmail.Config) { c.BootstrapExpect, c.Store = 1, store }
					joiner := func(c *chainmail.Config) {
						c.RetryJoin = []string{chainmailtest.Address("a")}
						c.Store = store
						c.Membership.RemoveDownAfter = removeAfter
					}
					g.start("a", "a", founder)
					g.ready("a")
					for _, id := range []string{"b", "c"} {
						if err := g.start(id, id, joiner).JoinRing(t.Context()); err != nil {
							t.Fatal(err)
						}
					}
					g.Kill("a")
					d := g.start("d", "d", joiner)
					time.Sleep(away)
					g.start("a", "a", founder)
					g.until(30*time.Second, "the new member has a placement", func() bool {
						return coordinator.Of(d).Placement().ClusterID != ""
					})
					if err := d.JoinRing(t.Context()); err != nil {
						t.Error(err)
					}
					g.ready("a")
				})
			})
		}
	}
}

// TestMovesWithoutLink restarts a member at another address, from which it cannot reach the leader.
func TestMovesWithoutLink(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		g := newGroup(t)
		set := func(c *chainmail.Config) { joinFounders(c); c.Store = chainmail.StorePebble }
		leader, away, _ := g.three(set)
		g.Kill(away)
		g.cut("moved", true, leader)
		moved := g.start(away, "moved", func(c *chainmail.Config) {
			set(c)
			c.BootstrapExpect, c.DataDir = len(founders), g.Dir(away)
		})
		g.until(time.Minute, "it serves at its new address", func() bool {
			ctx, done := context.WithTimeout(t.Context(), time.Second)
			defer done()
			_, err := moved.KV().Put(ctx, "k", nil)
			return err == nil
		})
		g.cut("moved", false, leader)
		g.ready("moved")
	})
}

// TestRestartWithoutLink restarts a member that cannot reach the leader. It serves anyway, because
// a third member reaches both.
func TestRestartWithoutLink(t *testing.T) {
	for _, store := range []string{chainmail.StoreMemory, chainmail.StorePebble} {
		t.Run(store, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				g := newGroup(t)
				set := func(c *chainmail.Config) { joinFounders(c); c.Store = store }
				leader, away, third := g.three(set)
				write := func(from string, within time.Duration) {
					t.Helper()
					for i := range 20 {
						ctx, done := context.WithTimeout(t.Context(), within)
						if _, err := g.Node(from).KV().Put(ctx, fmt.Sprint("k", i), nil); err != nil {
							t.Errorf("k%d takes no write from %s: %v", i, from, err)
						}
						done()
					}
				}
				write(away, time.Second)
				g.Kill(away)
				g.cut(away, true, leader)
				time.Sleep(5 * time.Second)
				g.start(away, away, func(c *chainmail.Config) { set(c); c.BootstrapExpect = len(founders) })
				time.Sleep(5 * time.Second)
				write(away, time.Second)
				if store == chainmail.StorePebble { // with a store in memory, it is no replica until it has heard both others
					g.cut(third, true, leader) // now the restarted member is needed for a majority
					time.Sleep(5 * time.Second)
					write(third, time.Second)
				}
				g.cut(leader, false, away, third)
				for _, id := range founders {
					g.ready(id)
				}
			})
		})
	}
}

// TestJoinPastSilentAddresses starts a member whose first addresses in RetryJoin do not answer, as
// if their machines had no power. It must join at the others.
func TestJoinPastSilentAddresses(t *testing.T) {
	for _, silent := range [][]string{{"x"}, {"x", "y"}} {
		t.Run(fmt.Sprint(silent), func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				g := newGroup(t)
				g.three(joinFounders)
				g.cut("d", true, silent...)
				d := g.start("d", "d", func(c *chainmail.Config) {
					for _, at := range silent {
						c.RetryJoin = append(c.RetryJoin, chainmailtest.Address(at))
					}
					joinFounders(c)
				})
				g.until(30*time.Second, "the new member joins", coordinator.Of(d).Joined)
			})
		})
	}
}

// TestNewMemberWithoutLink adds a member while another one does not get the Raft log. That one must keep
// the new member's address.
func TestNewMemberWithoutLink(t *testing.T) {
	testenv.SkipIfShort(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		g := newGroup(t)
		leader, away, _ := g.three(joinFounders)
		g.cut(away, true, leader)
		ctx, done := context.WithTimeout(t.Context(), time.Minute)
		defer done()
		if err := g.start("d", "d", joinFounders).JoinRing(ctx); err != nil {
			t.Fatal(err)
		}
		writeAll(t, g.Node(away), 10*time.Second)
		time.Sleep(2 * time.Minute)
		writeAll(t, g.Node(away), 10*time.Second)
	})
}

// While one of the first members has not registered, the others say that the ring waits for it.
func TestReadyNamesMissingFounder(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		g := newGroup(t)
		voters := map[string]string{}
		for _, id := range founders {
			voters[id] = chainmailtest.Address(id)
		}
		first := g.start(founders[0], founders[0], joinFounders)
		g.start(founders[1], founders[1], joinFounders)
		g.start(founders[2], founders[2], joinFounders)
		// With these delays, the third founder is killed before a Raft message reaches it.
		g.Delay(founders[0], founders[2], 10*time.Millisecond)
		g.Delay(founders[0], founders[1], 10*time.Millisecond)
		if err := coordinator.Of(first).Bootstrap(waitContext(t), voters, true); err != nil {
			t.Fatal(err)
		}
		g.Kill(founders[2])
		g.until(time.Minute, "two members have registered", func() bool {
			return len(coordinator.Of(first).Placement().Members) == 2
		})
		checks := first.Admin().Ready(t.Context())
		want := "the first ring waits for member " + founders[2] + " to register"
		named := func(c admin.Check) bool { return strings.Contains(c.Why, want) }
		if !slices.ContainsFunc(checks, named) {
			t.Errorf("no check names the missing member: %+v", checks)
		}
		g.start(founders[2], founders[2], joinFounders)
		g.ready(founders[0])
	})
}
