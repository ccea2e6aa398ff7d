package chainmail_test

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chainmail"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/seam"
	"chainmail/internal/virtualtime"
)

// disks are the disks of a cluster's members. slow maps the id of a member to a function that is
// called before each of its writes, with a description of the write.
type disks struct{ slow sync.Map }

// use makes a member write to these disks.
func (d *disks) use(_ int, c *chainmail.Config) {
	id := c.NodeID
	seam.Set(c, seam.Seams{Write: func(what string) {
		if slow, ok := d.slow.Load(id); ok {
			slow.(func(string))(what)
		}
	}})
}

// hang blocks all writes of one kind at a member, until the returned function is called. The kind
// is "copies" for the store of copies, or "Raft" for Raft's log.
func (d *disks) hang(n *chainmail.Node, kind string) (goOn func()) {
	end := make(chan struct{})
	d.slow.Store(n.ID(), func(what string) {
		if strings.Contains(what, kind) {
			<-end
		}
	})
	return func() { close(end) }
}

const stalledKeys = 40

// hangsFor is how long the log and all keys may be unavailable after a member's disk has begun to
// hang.
const hangsFor = 3 * time.Second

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
		if c.Node(i).Coordinator().IsLeader() {
			return i
		}
	}
	return -1
}

// TestDiskHangs makes the disk of one member hang. The others cannot see that from its heartbeats,
// because it still answers them. The others must soon serve all keys, and the log must continue. If
// the disk keeps hanging, the member stops. Otherwise it serves again.
func TestDiskHangs(t *testing.T) {
	for _, x := range []struct {
		kind          string
		leader, lasts bool
	}{
		{"copies", true, true}, {"copies", false, false}, {"Raft", true, true}, {"Raft", true, false}, {"Raft", false, true},
	} {
		t.Run(fmt.Sprintf("%s,leader=%t,lasts=%t", x.kind, x.leader, x.lasts), func(t *testing.T) {
			virtualtime.Test(t, func(t *testing.T) {
				var d disks
				c := chainmailtest.New(t, chainmailtest.Options{Durable: true, Config: d.use})
				i := leaderOf(c)
				if !x.leader {
					i = (i + 1) % 3
				}
				n, other := c.Node(i), c.Node((i+1)%3)
				writeAll(t, other, time.Second)
				goOn := d.hang(n, x.kind)
				// Setting limits is the smallest change that makes Raft write.
				set, done := context.WithTimeout(t.Context(), 25*time.Second)
				defer done()
				limits := other.Coordinator().Placement().Limits
				limits.Rate++
				began := time.Now()
				if err := other.Coordinator().SetLimits(set, limits); err != nil {
					t.Errorf("the log does not go on: %v", err)
				}
				log := time.Since(began)
				if keys := writeAll(t, other, 20*time.Second); log+keys > hangsFor {
					t.Errorf("the log went on after %s, and all keys took a write %s later", log, keys)
				}
				if x.lasts {
					select {
					case <-n.Failed():
					case <-time.After(time.Minute):
						t.Fatal("the member with the disk that hangs goes on")
					}
					if err := n.Err(); err == nil || !strings.Contains(err.Error(), x.kind) {
						t.Errorf("it has failed with %v", err)
					}
					goOn()
					c.Kill(i)
				} else {
					goOn()
				}
				c.Settle()
				writeAll(t, other, time.Second)
			})
		})
	}
}

// TestFailedMemberCloses makes the store of the leader fail. The leader closes itself, without a
// caller that reacts to Failed. The others serve all keys and elect a new leader.
func TestFailedMemberCloses(t *testing.T) {
	virtualtime.Test(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{})
		i := leaderOf(c)
		n, other := c.Node(i), c.Node((i+1)%3)
		writeAll(t, other, time.Second)
		broken := errors.New("the disk is broken")
		chainmail.Fail(n, broken)
		if took := writeAll(t, other, 10*time.Second); took > 6*time.Second {
			t.Errorf("all keys took a write only after %s", took)
		}
		if err := other.Coordinator().SetLimits(t.Context(), membership.Limits{Rate: 1 << 30}); err != nil {
			t.Error(err)
		}
		<-n.Failed()
		if !errors.Is(n.Err(), broken) {
			t.Error(n.Err())
		}
		if _, _, err := n.KV().Get(t.Context(), "k1"); !errors.Is(err, chainmail.ErrClosed) {
			t.Errorf("a member that has failed answers %v", err)
		}
		c.Kill(i)
		c.Settle()
	})
}

// TestMajorityLost kills most voters, with or without the leader. Within 2 seconds, the others must
// report that there is no leader, and name the dead.
func TestMajorityLost(t *testing.T) {
	for _, withLeader := range []bool{true, false} {
		t.Run(fmt.Sprintf("leader=%t", withLeader), func(t *testing.T) {
			virtualtime.Test(t, func(t *testing.T) {
				c := chainmailtest.New(deaf{t}, chainmailtest.Options{Members: 5})
				leader := leaderOf(c)
				dead := []int{(leader + 1) % 5, (leader + 2) % 5, (leader + 3) % 5}
				if withLeader {
					dead[0] = leader
				}
				c.Kill(dead...)
				time.Sleep(2 * time.Second)
				for _, x := range c.Node((leader + 4) % 5).Ready(t.Context()) {
					if x.Name != "leader" {
						continue
					}
					if x.OK {
						t.Error("it still reports a leader")
					}
					for _, i := range dead {
						if !strings.Contains(x.Why, fmt.Sprint("m", i)) {
							t.Errorf("m%d is missing in %q", i, x.Why)
						}
					}
				}
			})
		})
	}
}

// deaf is a test that does not fail when a member cannot be closed.
type deaf struct{ *testing.T }

func (deaf) Errorf(string, ...any) {}

// TestCloseLeavesBehind closes a member whose disk hangs. Close must return anyway, so that the
// process can end.
func TestCloseLeavesBehind(t *testing.T) {
	virtualtime.Test(t, func(t *testing.T) {
		var d disks
		c := chainmailtest.New(deaf{t}, chainmailtest.Options{Durable: true, Members: 1, Config: d.use})
		n := c.Node(0)
		goOn := d.hang(n, "copies")
		ctx, done := context.WithTimeout(t.Context(), time.Second)
		defer done()
		if _, err := n.KV().Put(ctx, "k", nil); err == nil {
			t.Fatal("a write was answered that the disk does not have")
		}
		left := make(chan error, 1)
		began := time.Now()
		go func() { left <- n.Close() }()
		err := <-left
		if took := time.Since(began); err == nil || !strings.Contains(err.Error(), "left behind") || took > 11*time.Second {
			t.Errorf("closed after %s: %v", took, err)
		}
		goOn()
	})
}

// hangs reports whether a member knows that its disk hangs.
func hangs(t *testing.T, n *chainmail.Node) bool {
	return slices.ContainsFunc(n.Ready(t.Context()), func(c chainmail.Check) bool { return c.Name == "disk" && !c.OK })
}

// TestSlowDisk makes every write of one member slow. The others must not take over its keys for
// that, unless the disk becomes slow suddenly.
func TestSlowDisk(t *testing.T) {
	virtualtime.Test(t, func(t *testing.T) {
		var d disks
		c := chainmailtest.New(t, chainmailtest.Options{Durable: true, Config: d.use})
		n := c.Node(0)
		alarms := func(took, lasts time.Duration) (count int) {
			d.slow.Store(n.ID(), func(string) { time.Sleep(took) })
			defer d.slow.Delete(n.ID())
			hung := false
			for i, end := 0, time.Now().Add(lasts); time.Now().Before(end); i++ {
				ctx, done := context.WithTimeout(t.Context(), 100*time.Millisecond)
				c.Node(1).KV().Put(ctx, fmt.Sprint("k", i%stalledKeys), []byte("x")) // the result does not matter
				done()
				time.Sleep(200 * time.Millisecond)
				now := hangs(t, n)
				if now && !hung {
					count++
				}
				hung = now
			}
			return count
		}
		if k := alarms(time.Second, 20*time.Second); k > 0 {
			t.Errorf("a member whose writes take a second was taken for one that hangs, %d times", k)
		}
		if k := alarms(2*time.Second, 20*time.Second); k > 0 {
			t.Errorf("a member whose writes take a second was known to be slow, and was taken for one that hangs when they took two, %d times", k)
		}
		time.Sleep(time.Minute)
		if k := alarms(2*time.Second, time.Minute); k > 2 {
			t.Errorf("a member whose writes take two seconds was taken for one that hangs %d times", k)
		}
		c.Settle()
	})
}

// TestLostOfTwo loses two of five members permanently, with two replicas of each key. After they
// are declared lost, they can be removed, although some keys have only one replica left.
func TestLostOfTwo(t *testing.T) {
	virtualtime.Test(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 5, Replicas: 2})
		writeAll(t, c.Node(0), time.Second)
		c.Kill(3, 4)
		for _, id := range []string{"m3", "m4"} {
			for m, _ := c.Node(0).Coordinator().Placement().Member(id); !m.Down; m, _ = c.Node(0).Coordinator().Placement().Member(id) {
				time.Sleep(100 * time.Millisecond)
			}
		}
		if _, err := c.Node(0).DeclareLost(t.Context(), coordinator.LossRequest{Members: []string{"m3", "m4"}, Why: "fire"}); err != nil {
			t.Fatal(err)
		}
		c.Remove(3, 4)
		c.Settle()
		writeAll(t, c.Node(0), time.Second)
	})
}

// TestRingLacksMembers removes a member from a ring that is too small without it, and adds another
// one. An event and the metric show each change.
func TestRingLacksMembers(t *testing.T) {
	virtualtime.Test(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{})
		n, seen := c.Node(0), uint64(0)
		check := func(when string, want float64, event string) {
			t.Helper()
			c.Settle()
			synctest.Wait() // the member has recorded all its events
			list, _ := n.Events(seen)
			if !slices.ContainsFunc(list, func(e chainmail.Event) bool { return strings.Contains(e.Text, event) }) {
				t.Errorf("%s: no event says %q: %+v", when, event, list)
			}
			seen = list[len(list)-1].Seq
			if is := gauge(t, n, "chainmail_ring_lacking_members"); is != want {
				t.Errorf("%s: the metric is %v; want %v", when, is, want)
			}
		}
		if is := gauge(t, n, "chainmail_ring_lacking_members"); is != 0 {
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
	for _, m := range n.Metrics() {
		if m.Name == name {
			return m.Value
		}
	}
	t.Fatalf("there is no metric %s", name)
	return 0
}

// founders are the members that group.three starts.
var founders = []string{"a", "b", "c"}

// joinFounders makes a member look for its cluster at the addresses of the founders.
func joinFounders(c *chainmail.Config) {
	for _, id := range founders {
		c.RetryJoin = append(c.RetryJoin, chainmailtest.Address(id))
	}
}

// group is a set of members that the test starts itself. Their network can lose links.
type group struct {
	t     *testing.T
	net   *chainmailtest.Network
	dir   string
	hosts map[string]*chainmailtest.Host
	nodes map[string]*chainmail.Node
}

func newGroup(t *testing.T) *group {
	g := &group{t: t, net: chainmailtest.NewNetwork(), dir: t.TempDir(), hosts: map[string]*chainmailtest.Host{}, nodes: map[string]*chainmail.Node{}}
	t.Cleanup(func() {
		for at := range g.nodes {
			g.kill(at)
		}
	})
	return g
}

// start starts a process as member id on a host of the network. Each host has its own disk.
func (g *group) start(id, at string, set func(*chainmail.Config)) *chainmail.Node {
	g.t.Helper()
	h := g.net.Host(at)
	cfg := chainmail.Config{NodeID: id, ClusterName: "group", BindAddr: chainmailtest.Address(at), Network: h, DataDir: filepath.Join(g.dir, at),
		Store: chainmail.StoreMemory, Raft: chainmail.Raft{CommitTimeout: 250 * time.Millisecond}, TLS: chainmail.TLS{Mode: chainmail.TLSInsecure}}
	set(&cfg)
	n, err := chainmail.Start(g.t.Context(), cfg)
	if err != nil {
		g.t.Fatal(err)
	}
	g.hosts[at], g.nodes[at] = h, n
	return n
}

func (g *group) kill(at string) {
	g.hosts[at].Kill()
	g.nodes[at].Abort()
}

// three starts three members that form a cluster. It returns their ids, with the leader first.
func (g *group) three(set func(*chainmail.Config)) (leader, second, third string) {
	g.t.Helper()
	for _, id := range founders {
		g.start(id, id, func(c *chainmail.Config) { set(c); c.BootstrapExpect = len(founders) })
	}
	for _, id := range founders {
		g.ready(id)
	}
	i := slices.IndexFunc(founders, func(id string) bool { return g.nodes[id].Coordinator().IsLeader() })
	return founders[i], founders[(i+1)%3], founders[(i+2)%3]
}

// cut breaks all links between a host and others, or repairs them.
func (g *group) cut(at string, broken bool, from ...string) {
	for _, o := range from {
		g.net.Cut(at, o, broken)
		g.net.Cut(o, at, broken)
	}
}

func (g *group) until(most time.Duration, what string, ok func() bool) {
	g.t.Helper()
	for end := time.Now().Add(most); !ok(); time.Sleep(100 * time.Millisecond) {
		if time.Now().After(end) {
			g.t.Fatalf("not within %s: %s", most, what)
		}
	}
}

func (g *group) ready(at string) {
	g.t.Helper()
	ctx, done := context.WithTimeout(g.t.Context(), time.Minute)
	defer done()
	if err := g.nodes[at].WaitReady(ctx); err != nil {
		g.t.Fatalf("%s: %v", at, err)
	}
}

// addresses returns the addresses of a member in Raft and in the placement, without duplicates.
func addresses(n *chainmail.Node, id string) []string {
	m, _ := n.Coordinator().Placement().Member(id)
	out := []string{m.Address}
	for _, s := range n.Coordinator().Status().Servers {
		if s.ID == id {
			out = append(out, s.Address)
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// TestStrayWhileCutOff breaks a member's link to the leader, or all its links. Meanwhile, a second
// process with the same id and no state tries to take the member's place. It succeeds only after
// the member's own process has ended.
func TestStrayWhileCutOff(t *testing.T) {
	for _, all := range []bool{false, true} {
		t.Run(fmt.Sprint("all links ", all), func(t *testing.T) {
			virtualtime.Test(t, func(t *testing.T) {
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
					if at := addresses(g.nodes[leader], victim); !slices.Equal(at, []string{chainmailtest.Address(victim)}) {
						t.Fatalf("%s is cut off and a stray process took its place: its addresses are %s", victim, at)
					}
				}
				if why := fmt.Sprint(stray.Ready(t.Context())); !strings.Contains(why, chainmailtest.Address(victim)) {
					t.Errorf("the stray process is not told where %s runs: %s", victim, why)
				}
				g.cut(victim, false, leader, third)
				g.ready(victim)
				g.kill(victim)
				g.until(20*time.Second, "the second process takes the free place", func() bool {
					return slices.Equal(addresses(g.nodes[leader], victim), []string{chainmailtest.Address("stray")})
				})
			})
		})
	}
}

// TestJoinWhileFounderIsAway starts a member that knows only the address of the first member, which
// is dead. The new member joins when the first member is back, even if the cluster has removed the
// first member in the meantime.
func TestJoinWhileFounderIsAway(t *testing.T) {
	for _, away := range []time.Duration{10 * time.Second, 10 * time.Minute} {
		for _, store := range []string{chainmail.StoreMemory, chainmail.StoreBolt} {
			t.Run(fmt.Sprintf("%s,%s", away, store), func(t *testing.T) {
				virtualtime.Test(t, func(t *testing.T) {
					g := newGroup(t)
					founder := func(c *chainmail.Config) { c.BootstrapExpect, c.Store = 1, store }
					joiner := func(c *chainmail.Config) { c.RetryJoin, c.Store = []string{chainmailtest.Address("a")}, store }
					g.start("a", "a", founder)
					g.ready("a")
					for _, id := range []string{"b", "c"} {
						if err := g.start(id, id, joiner).Enter(t.Context()); err != nil {
							t.Fatal(err)
						}
					}
					g.kill("a")
					d := g.start("d", "d", joiner)
					time.Sleep(away)
					g.start("a", "a", founder)
					g.until(30*time.Second, "the new member has a placement", func() bool { return d.Coordinator().Placement().ClusterID != "" })
					if err := d.Enter(t.Context()); err != nil {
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
	virtualtime.Test(t, func(t *testing.T) {
		g := newGroup(t)
		set := func(c *chainmail.Config) { joinFounders(c); c.Store = chainmail.StoreBolt }
		leader, away, _ := g.three(set)
		g.kill(away)
		g.cut("moved", true, leader)
		moved := g.start(away, "moved", func(c *chainmail.Config) {
			set(c)
			c.BootstrapExpect, c.DataDir = len(founders), filepath.Join(g.dir, away)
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
	for _, store := range []string{chainmail.StoreMemory, chainmail.StoreBolt} {
		t.Run(store, func(t *testing.T) {
			virtualtime.Test(t, func(t *testing.T) {
				g := newGroup(t)
				set := func(c *chainmail.Config) { joinFounders(c); c.Store = store }
				leader, away, third := g.three(set)
				write := func(from string, within time.Duration) {
					t.Helper()
					for i := range 20 {
						ctx, done := context.WithTimeout(t.Context(), within)
						if _, err := g.nodes[from].KV().Put(ctx, fmt.Sprint("k", i), nil); err != nil {
							t.Errorf("k%d takes no write from %s: %v", i, from, err)
						}
						done()
					}
				}
				write(away, time.Second)
				g.kill(away)
				g.cut(away, true, leader)
				time.Sleep(5 * time.Second)
				g.start(away, away, func(c *chainmail.Config) { set(c); c.BootstrapExpect = len(founders) })
				time.Sleep(5 * time.Second)
				write(away, time.Second)
				if store == chainmail.StoreBolt { // with a store in memory, it does not count as a replica before it has heard both others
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
			virtualtime.Test(t, func(t *testing.T) {
				g := newGroup(t)
				g.three(joinFounders)
				g.cut("d", true, silent...)
				d := g.start("d", "d", func(c *chainmail.Config) {
					for _, at := range silent {
						c.RetryJoin = append(c.RetryJoin, chainmailtest.Address(at))
					}
					joinFounders(c)
				})
				g.until(30*time.Second, "the new member joins", d.Coordinator().Joined)
			})
		})
	}
}

// TestNewMemberWithoutLink adds a member while another one does not get the log. That one must keep
// the new member's address.
func TestNewMemberWithoutLink(t *testing.T) {
	virtualtime.Test(t, func(t *testing.T) {
		g := newGroup(t)
		leader, away, _ := g.three(joinFounders)
		g.cut(away, true, leader)
		ctx, done := context.WithTimeout(t.Context(), time.Minute)
		defer done()
		if err := g.start("d", "d", joinFounders).Enter(ctx); err != nil {
			t.Fatal(err)
		}
		writeAll(t, g.nodes[away], 10*time.Second)
		time.Sleep(2 * time.Minute)
		writeAll(t, g.nodes[away], 10*time.Second)
	})
}

// TestDiskWasSlowLongAgo makes two writes of a member slow, with a quiet time after each. A write that
// hangs later must be noticed as soon as on any other disk.
func TestDiskWasSlowLongAgo(t *testing.T) {
	virtualtime.Test(t, func(t *testing.T) {
		var d disks
		c := chainmailtest.New(t, chainmailtest.Options{Durable: true, Config: d.use})
		n := c.Node(0)
		for i := range 3 {
			goOn := d.hang(n, "copies")
			go c.Node(1).KV().Put(t.Context(), fmt.Sprint("k", i), nil)
			time.Sleep(2 * time.Second)
			if !hangs(t, n) {
				t.Errorf("after %d slow writes long ago, a write that hangs is not noticed", i)
			}
			time.Sleep(2 * time.Second)
			goOn()
			time.Sleep(time.Minute)
		}
	})
}

// TestLeaveAfterRestart tells a member to leave before it has read its log again.
func TestLeaveAfterRestart(t *testing.T) {
	virtualtime.Test(t, func(t *testing.T) {
		g := newGroup(t)
		set := func(c *chainmail.Config) { joinFounders(c); c.Store = chainmail.StoreBolt }
		leader, id, _ := g.three(set)
		g.kill(id)
		ctx, done := context.WithTimeout(t.Context(), time.Minute)
		defer done()
		if err := g.start(id, id, set).Leave(ctx); err != nil {
			t.Fatal(err)
		}
		if p := g.nodes[leader].Coordinator().Placement(); p.Places(id) {
			t.Errorf("%s is still on the ring: %s", id, p)
		}
	})
}

// TestCloseLeaderWhoseLogHangs closes the only voter while it cannot write Raft's log. Close must
// not wait for the entry that says that the member stops.
func TestCloseLeaderWhoseLogHangs(t *testing.T) {
	virtualtime.Test(t, func(t *testing.T) {
		var d disks
		g := newGroup(t)
		n := g.start("a", "a", func(c *chainmail.Config) { c.BootstrapExpect = 1; d.use(0, c) })
		if err := g.start("b", "b", joinFounders).Enter(t.Context()); err != nil {
			t.Fatal(err)
		}
		goOn := d.hang(n, "Raft")
		closed := make(chan error, 1)
		go func() { closed <- n.Close() }()
		select {
		case <-closed:
		case <-time.After(12 * time.Second):
			t.Error("Close does not return")
		}
		goOn()
		time.Sleep(time.Minute) // what was left behind ends
	})
}

// TestRemovedMemberIsNotGone removes a dead member. The metric of gone members must not count it
// any longer.
func TestRemovedMemberIsNotGone(t *testing.T) {
	virtualtime.Test(t, func(t *testing.T) {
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
	virtualtime.Test(t, func(t *testing.T) {
		g := newGroup(t)
		leader, dead, _ := g.three(func(c *chainmail.Config) { joinFounders(c); c.Membership.RemoveDownAfter = time.Minute })
		n := g.nodes[leader]
		g.kill(dead)
		g.until(10*time.Second, "it is down", func() bool { m, _ := n.Coordinator().Placement().Member(dead); return m.Down })
		if _, err := n.DeclareLost(t.Context(), coordinator.LossRequest{Members: []string{dead}, Why: "fire"}); err != nil {
			t.Fatal(err)
		}
		g.until(2*time.Minute, "it is removed", func() bool { return !n.Coordinator().Placement().Places(dead) })
	})
}
