package coordinator

import (
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"chainmail/admin"
	"chainmail/coordinator/internal/raftstore"
	"chainmail/coordinator/membership"
	"chainmail/internal/peer"
	"chainmail/internal/test/testenv"
)

func TestBootstrap(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := newCluster(t)
		for _, id := range []string{"a", "b", "c"} {
			c.start(id, nil)
		}
		if err := c.members["a"].Bootstrap(c.ctx, voters("b", "c"), false); !errors.Is(err, ErrWrongVoter) {
			t.Errorf("bootstrap without the member itself: %v", err)
		}
		for _, id := range []string{"a", "b", "c"} { // the same on all of them
			if err := c.members[id].Bootstrap(c.ctx, voters("a", "b", "c"), true); err != nil {
				t.Errorf("bootstrap on %s: %v", id, err)
			}
		}
		c.placed("a", "b", "c")
		for _, m := range c.members {
			if err := m.Bootstrap(c.ctx, voters("a", "b", "c"), false); !errors.Is(err, ErrFormed) {
				t.Errorf("second bootstrap on %s: %v", m.id, err)
			}
			if err := m.Bootstrap(c.ctx, voters("a", "b", "c"), true); err != nil {
				t.Errorf("bootstrap on %s if needed: %v", m.id, err)
			}
		}
		if got := c.votes(); !slices.Equal(got, []string{"a", "b", "c"}) {
			t.Errorf("voters are %v", got)
		}
		if h := c.leaderPlacement().History; len(h) != 1 || h[0].Outcome != membership.Done {
			t.Errorf("history of a new cluster: %+v", h)
		}
	})
}

// A new cluster does not wait for Raft's heartbeat timeout, whichever voter bootstraps it.
func TestFirstElectionIsImmediate(t *testing.T) {
	for _, size := range []int{1, 3, 5} {
		for _, first := range names(size) {
			testenv.VirtualTime(t, func(t *testing.T) {
				c := newCluster(t)
				for _, id := range names(size) {
					c.start(id, production)
				}
				m := c.members[first]
				if err := m.Bootstrap(c.ctx, voters(names(size)...), false); err != nil {
					t.Fatal(err)
				}
				synctest.Wait() // no virtual time passes
				if !m.IsLeader() {
					t.Errorf("%s of %d voters: got %s, want the leader", first, size, m.raft.State())
				}
			})
		}
	}
}

// TestBootstrapWhenBound bootstraps a member that knows its cluster and has no Raft log. If it has
// just learned the ID, the log is on its way. If it has data, the log was lost.
func TestBootstrapWhenBound(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := newCluster(t)
		founder := c.start("a", nil)
		if err := founder.Bind("x"); err != nil {
			t.Fatal(err)
		}
		withData := c.start("b", func(cfg *Config) { cfg.ClusterID = "x" })
		for m, ifNeeded := range map[*member]error{founder: nil, withData: ErrFormed} {
			if err := m.Bootstrap(c.ctx, voters(m.id), false); !errors.Is(err, ErrFormed) {
				t.Errorf("bootstrap on %s: got %v, want %v", m.id, err, ErrFormed)
			}
			if err := m.Bootstrap(c.ctx, voters(m.id), true); !errors.Is(err, ifNeeded) {
				t.Errorf("bootstrap on %s if needed: got %v, want %v", m.id, err, ifNeeded)
			}
			if m.Status().HasState {
				t.Errorf("%s has formed a cluster", m.id)
			}
		}
	})
}

// A voter with a cluster ID but no Raft log is no cluster to join, until its log arrives.
func TestBootstrapWaitsForLogOfBoundVoter(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := founded(t, "x")
		a := c.start("a", nil)
		b := c.start("b", func(cfg *Config) { cfg.ClusterID = c.leaderPlacement().ClusterID })
		for _, ifNeeded := range []bool{false, true} {
			ctx, done := context.WithTimeout(c.ctx, time.Second)
			err := a.Bootstrap(ctx, voters("a", "b"), ifNeeded)
			done()
			if !errors.Is(err, ErrSilentVoter) || !strings.Contains(err.Error(), "no Raft log") {
				t.Errorf("if needed %t: got %v, want a voter without a Raft log", ifNeeded, err)
			}
		}
		time.AfterFunc(time.Second, func() { b.Join(c.ctx, addrs("x")) })
		if err := a.Bootstrap(c.ctx, voters("a", "b"), true); err != nil || a.Status().HasState {
			t.Errorf("got %v and %+v, want no error and no Raft log", err, a.Status())
		}
	})
}

// A founder that bootstraps after another one leaves the first election to that one.
func TestLaterFounderDoesNotCampaign(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := newCluster(t)
		a, b := c.start("a", production), c.start("b", production)
		all := voters("a", "b")
		if err := errors.Join(a.writeFirstEntry(c.ctx, all, membership.Source{}), b.Bootstrap(c.ctx, all, false)); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if got := b.Status().Term; got != 1 {
			t.Errorf("got term %d, want 1", got)
		}
	})
}

func TestBootstrapExpect(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := newCluster(t)
		all := addrs("a", "b", "c", "d", "e")
		for _, id := range []string{"a", "b", "c"} {
			c.start(id, func(cfg *Config) { cfg.BootstrapExpect, cfg.RetryJoin = 3, all[:3] }) // all seeds must answer
		}
		c.placed("a", "b", "c")
		// Later members find this cluster, whatever BootstrapExpect they have, even one that would form
		// a cluster alone.
		c.start("d", func(cfg *Config) { cfg.RetryJoin = all })
		c.start("A", func(cfg *Config) { cfg.BootstrapExpect, cfg.RetryJoin = 1, all })
		c.placed("a", "b", "c")
		c.eventually("d and A register", func() bool { return len(c.leaderPlacement().Members) == 5 })
		id := c.leaderPlacement().ClusterID
		for _, m := range c.members {
			if p := m.Placement(); p.ClusterID != id {
				t.Errorf("%s is in cluster %s, the others in %s", m.id, p.ClusterID, id)
			}
		}
		if got := c.votes(); !slices.Equal(got, []string{"a", "b", "c"}) {
			t.Errorf("voters are %v", got)
		}
	})
}

// TestNoClusterOfDisagreement starts two members that each see a different part of the listed
// members. Neither may form a cluster.
func TestNoClusterOfDisagreement(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := newCluster(t)
		list := map[string][]string{"a": addrs("a", "b", "c"),
			"b": addrs("b", "c", "d"), "c": addrs("a", "b", "c"), "d": addrs("b", "c", "d")}
		for id, l := range list {
			c.start(id, func(cfg *Config) { cfg.BootstrapExpect, cfg.RetryJoin = 3, l })
		}
		c.eventually("all have looked twice", func() bool {
			for id, m := range c.members {
				if s := m.sees.Load(); s == nil || len(*s) != 3 || !slices.Contains(*s, id) {
					return false
				}
			}
			return true
		})
		for range 5 {
			for _, m := range c.members {
				if err := m.joinOrBootstrap(""); err == nil || !strings.Contains(err.Error(), "not all of them see the same") {
					t.Errorf("%s: got %v, want a disagreement", m.id, err)
				}
			}
		}
	})
}

// TestTooManyFounders starts a member that sees more members than may form the cluster. The reason
// reaches its callers.
func TestTooManyFounders(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := newCluster(t)
		for _, id := range []string{"b", "c", "d"} { // they see only themselves
			c.start(id, func(cfg *Config) { cfg.BootstrapExpect = 3 })
		}
		a := c.start("a", func(cfg *Config) { cfg.BootstrapExpect, cfg.RetryJoin = 3, addrs("b", "c", "d") })
		c.eventually("a says why there is no cluster", func() bool {
			err := a.NotJoined()
			return err != nil && strings.Contains(err.Error(), "a, b, c, d all want to form a cluster with 3 members")
		})
	})
}

func TestJoinOfAnotherCluster(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := founded(t, "a")
		x := c.start("x", func(cfg *Config) { cfg.ClusterName, cfg.RetryJoin = "other", addrs("a") })
		ctx, done := context.WithTimeout(c.ctx, 5*c.beat)
		defer done()
		if err := x.registerAs(ctx, 1); !errors.Is(err, ErrNoLeader) {
			t.Errorf("registering with another cluster: %v", err)
		}
		if err := x.Join(c.ctx, addrs("x", "a")); !errors.Is(err, ErrWrongCluster) {
			t.Errorf("join of another cluster: %v", err)
		}
		if err := x.Join(c.ctx, addrs("nobody")); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("join of nobody: %v", err)
		}
		q := joinRequest{idRequest{ID: "y", Address: addrOf("a"), Process: "p", Empty: true}, "test", ""}
		_, err := c.members["a"].admit(c.ctx, q)
		if !errors.Is(err, ErrAddress) || ErrorOf(ErrorCode(err)) != ErrAddress || !strings.Contains(err.Error(), "belongs to member a") {
			t.Errorf("join with an address that is taken: %v", err)
		}
		if err := x.Join(c.ctx, nil); err == nil {
			t.Error("join without an address")
		}
		if p := c.members["a"].Placement(); len(c.members["a"].Status().Servers) != 1 || len(p.Members) != 1 {
			t.Errorf("a stranger was taken in: %s", p)
		}
	})
}

// silentAt is a Requester that never gets an answer from one address.
type silentAt struct {
	Requester
	addr string
}

func (s silentAt) At(addr, member string) peer.Destination {
	if member != "" {
		return s.Requester.At(addr, member)
	}
	return func(ctx context.Context, kind uint8, b []byte) ([]byte, error) {
		if addr == s.addr {
			<-ctx.Done()
		}
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		return s.Requester.At(addr, member)(ctx, kind, b)
	}
}

// A silent address does not use up the time of the addresses after it.
func TestVirtualJoinPastSilentAddress(t *testing.T) {
	virtual(t, 1, func(c *cluster, _ *rand.Rand) {
		c.grown("a")
		x := c.start("x", func(cfg *Config) {
			production(cfg)
			cfg.Requests = silentAt{cfg.Requests, addrOf("silent")}
		})
		ctx, done := context.WithTimeout(c.ctx, time.Second)
		defer done()
		if err := x.Join(ctx, addrs("silent", "a")); err != nil {
			c.t.Error(err)
		}
	})
}

// TestRestart restarts a member with its data directory. A member whose Raft state was deleted must
// be refused.
func TestRestart(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		dir := t.TempDir()
		c := newCluster(t)
		kept := func(cfg *Config) { cfg.DataDir = dir }
		a := c.start("a", kept)
		if err := a.Bootstrap(c.ctx, voters("a"), false); err != nil {
			t.Fatal(err)
		}
		c.placed("a")
		c.eventually("the mark of a formed cluster", func() bool { return a.formedBefore() })
		if _, _, _, err := c.open("b", kept); err == nil {
			t.Fatal("two processes use one data directory")
		}
		before := *a.Placement()
		a.close()

		a = c.start("a", kept)
		if err := a.Bootstrap(c.ctx, voters("a"), false); !errors.Is(err, ErrFormed) {
			t.Errorf("bootstrap after a restart: %v", err)
		}
		c.placed("a")
		if p := a.Placement(); p.ClusterID != before.ClusterID || p.Version < before.Version {
			t.Errorf("%s of cluster %s became %s of %s", &before, before.ClusterID, p, p.ClusterID)
		}
		if err := a.raft.Snapshot().Error(); err != nil {
			t.Fatal(err)
		}
		a.close()

		for _, name := range []string{raftstore.File, "snapshots"} {
			if err := os.RemoveAll(filepath.Join(dir, name)); err != nil {
				t.Fatal(err)
			}
			for range 2 {
				if _, _, _, err := c.open("a", kept); !errors.Is(err, ErrWiped) {
					t.Errorf("a voter starts without its %s: %v", name, err)
				}
			}
		}
	})
}

func TestConfig(t *testing.T) {
	h := newNetwork().host("a")
	good := Config{Self: membership.Member{ID: "a", Address: "a"}, Streams: h, Requests: h}
	if err := good.complete(); err != nil || good.Init.Replicas != 3 || good.Heartbeat == 0 || good.Self.Weight != 1 {
		t.Errorf("defaults: %v, %+v", err, good)
	}
	for name, set := range map[string]func(*Config){
		"no id":       func(c *Config) { c.Self.ID = "" },
		"no address":  func(c *Config) { c.Self.Address = "" },
		"no streams":  func(c *Config) { c.Streams = nil },
		"no requests": func(c *Config) { c.Requests = nil },
	} {
		bad := good
		set(&bad)
		if _, err := Open(bad); err == nil {
			t.Errorf("%s: no error", name)
		}
	}
}

// TestFirstChangeTakesFounders lets a fourth member ask for its place before the third founder has
// started.
func TestFirstChangeTakesFounders(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := newCluster(t)
		c.start("a", nil)
		c.start("b", nil)
		if err := c.members["a"].writeFirstEntry(c.ctx, voters("a", "b", "c"), membership.Source{}); err != nil {
			t.Fatal(err)
		}
		c.eventually("a and b register", func() bool { return len(c.leaderPlacement().Members) == 2 })
		c.join("d")
		d := c.members["d"]
		ctx, done := context.WithTimeout(c.ctx, 5*time.Second)
		defer done()
		_, err := d.Submit(ctx, admin.ChangeRequest{Add: []string{"d"}})
		var r *Refusal
		if !errors.As(err, &r) || r.Code != membership.CodeNotReady || !strings.Contains(r.Text, "member c") {
			t.Errorf("a change before the founders are placed: %v", err)
		}
		c.start("c", func(cfg *Config) { cfg.RetryJoin = addrs("a", "b") })
		c.placed("a", "b", "c")
		c.submit(d, admin.ChangeRequest{Add: []string{"d"}})
		c.placed("a", "b", "c", "d")
	})
}

// TestFounderLeftOut forms the ring without a founder that never starts. The founder must lose its
// vote, so that the log does not depend on it.
func TestFounderLeftOut(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := newCluster(t)
		c.start("a", nil)
		c.start("b", nil)
		if err := c.members["a"].writeFirstEntry(c.ctx, voters("a", "b", "c"), membership.Source{}); err != nil {
			t.Fatal(err)
		}
		c.eventually("a and b register", func() bool { return len(c.leaderPlacement().Members) == 2 })
		c.submit(c.members["a"], admin.ChangeRequest{Remove: []string{"c"}})
		c.placed("a", "b")
		c.eventually("c has no vote", func() bool { return slices.Equal(c.votes(), []string{"a", "b"}) })
		c.join("c")
		c.submit(c.members["a"], admin.ChangeRequest{Add: []string{"c"}})
		c.placed("a", "b", "c")
		c.eventually("c has a vote", func() bool { return len(c.votes()) == 3 })
	})
}

// A founder that does not know its cluster's ID yet is at the address of a member of another cluster.
// Neither Raft log may change because of the other one.
func TestFounderIgnoresAnotherCluster(t *testing.T) {
	virtual(t, 1, func(other *cluster, _ *rand.Rand) {
		other.grown("a", "b", "c")
		other.members["c"].kill()
		other.forget("c")
		own := map[string]string{"a": "a.own", "b": "b.own", "c": addrOf("c")}
		founder, _, _, err := other.open("c", production)
		if err != nil {
			other.t.Fatal(err)
		}
		defer founder.Close()
		if err := founder.writeFirstEntry(founder.ctx, own, membership.Source{}); err != nil {
			other.t.Fatal(err)
		}
		other.pass(time.Minute)
		if id, last := founder.ClusterID(), founder.raft.LastIndex(); id != "" || last != bootstrapIndex {
			other.t.Errorf("got cluster %q and last index %d, want none and %d", id, last, bootstrapIndex)
		}
	})
}

// An unbound founder of another cluster has the ID of a voter. A bound member must not take its entries.
func TestBoundMemberIgnoresUnboundFounder(t *testing.T) {
	virtual(t, 1, func(c *cluster, _ *rand.Rand) {
		c.grown("a", "b", "c")
		c.pass(time.Minute)
		lead, follower := c.leader(), c.follower()
		h := c.hostile(lead.id)
		unbound, _, _, err := c.open("x", production)
		if err != nil {
			c.t.Fatal(err)
		}
		defer unbound.Close()
		c.net.hosts["rogue"].serve(unbound)
		last := follower.raft.LastIndex()
		err = h.append(follower, h.after(follower, &raft.Log{Type: raft.LogNoop}))
		if got := follower.raft.LastIndex(); err == nil || got != last {
			c.t.Errorf("got %v and last index %d, want an error and %d", err, got, last)
		}
	})
}
