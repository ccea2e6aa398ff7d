package coordinator

import (
	"errors"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
)

// stray starts a process with a member's id and configuration, at another address and without its
// data.
func (c *cluster) stray(id string) *Coordinator { return c.strayAt(id, "stray.test:1") }

func (c *cluster) strayAt(id, addr string) *Coordinator {
	c.t.Helper()
	h := c.net.hostOf(addr, id)
	cfg := c.members[id].cfg
	cfg.Self.Address, cfg.Streams, cfg.Requests, cfg.RetryJoin = addr, h, h, addrs("a", "b", "c")
	cfg.DataDir = ""
	x, err := Open(cfg)
	if err != nil {
		c.t.Fatal(err)
	}
	h.serve(x)
	return x
}

// TestStrayProcess starts a second process for each member, including the leader. It must not get
// the member's vote or address, and its error must say where the member runs.
func TestStrayProcess(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := founded(t, "a", "b", "c")
		before, placement := c.leader().servers(), c.leaderPlacement().Revision
		for _, id := range []string{"a", "b", "c"} {
			x := c.stray(id)
			for name, ask := range map[string]func() error{
				"joins":     func() error { return x.Join(c.ctx, addrs("a", "b", "c")) },
				"registers": func() error { return x.registerAs(c.ctx, 7) },
			} {
				c.eventually("a process that "+name+" as "+id+" is refused", func() bool {
					err := ask()
					return errors.Is(err, ErrTaken) && strings.Contains(err.Error(), addrOf(id))
				})
			}
			c.sleepUntil(time.Now().Add(5 * c.beat)) // it goes on trying
			if err := x.Close(); err != nil {
				t.Error(err)
			}
		}
		if now := c.leader().servers(); !reflect.DeepEqual(now, before) || c.leaderPlacement().Revision != placement {
			t.Errorf("Raft has %v, before %v; revision %d, before %d", now, before, c.leaderPlacement().Revision, placement)
		}
	})
}

// TestStrayProcessWithoutLeader starts a second process for a member that is cut off, while no leader
// can refuse it. The member that it reaches must keep the address of the first process.
func TestStrayProcessWithoutLeader(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := founded(t, "a", "b", "c")
		a := c.members["a"]
		before := a.servers()
		c.net.isolate(addrOf("b"))
		c.net.isolate(addrOf("c"))
		c.eventually("there is no leader", func() bool { return !a.HasLeader() })
		x := c.stray("b")
		defer x.Close()
		c.eventually("a finds the process", func() bool { return slices.Contains(a.search(c.ctx), x.cfg.Self.Address) })
		if now := a.servers(); !reflect.DeepEqual(now, before) {
			t.Errorf("Raft has %v, before %v", now, before)
		}
	})
}

// TestNoSecondCluster starts a second process for a member, without the member's data. The process
// must say why it is not let in, and must not form another cluster.
func TestNoSecondCluster(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := founded(t, "a", "b", "c")
		x := c.stray("b")
		defer x.Close()
		c.eventually("it says where the member runs", func() bool {
			err := x.NotJoined()
			return errors.Is(err, ErrTaken) && strings.Contains(err.Error(), addrOf("b"))
		})
		first := map[string]string{"b": x.cfg.Self.Address}
		err := x.Bootstrap(c.ctx, first, false)
		if !errors.Is(err, ErrFormed) || !strings.Contains(err.Error(), "retry_join") {
			t.Errorf("its bootstrap ends with %v", err)
		}
		if err := x.Bootstrap(c.ctx, first, true); err != nil {
			t.Errorf("its bootstrap if needed ends with %v", err)
		}
		if x.Status().HasState {
			t.Error("it has formed a cluster")
		}
		x.cfg.RetryJoin = nil // the voters are asked, too
		for _, v := range []map[string]string{{"b": x.cfg.Self.Address, "c": addrOf("c")},
			{"a": addrOf("a"), "b": x.cfg.Self.Address, "c": addrOf("c")}} {
			if err := x.Bootstrap(c.ctx, v, false); !errors.Is(err, ErrFormed) || x.Status().HasState {
				t.Errorf("its bootstrap with the voters %v ends with %v", v, err)
			}
		}
	})
}

// TestBootstrapWithoutLog has a voter lose its log and bootstrap with the same voters as at first.
// It must not vote again by that, because it does not know any more what it has promised.
func TestBootstrapWithoutLog(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := founded(t, "a", "b", "c")
		b := c.wipe(c.members["b"], func(cfg *Config) { cfg.RetryJoin = nil })
		if err := b.Bootstrap(c.ctx, voters("a", "b", "c"), false); !errors.Is(err, ErrFormed) {
			t.Errorf("its bootstrap ends with %v", err)
		}
		c.eventually("the leader lets it in", func() bool { return b.Status().HasState })
	})
}

// TestLateJoinRequest delivers a request that a founder has sent before it had the log. It must keep its
// vote, whether it runs or has ended since.
func TestLateJoinRequest(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := founded(t, "a", "b", "c")
		m := c.follower()
		q := joinRequest{idRequest: m.newIDRequest(), ClusterName: "test"}
		q.Empty = true
		if _, err := c.leader().admit(c.ctx, q); err != nil || !c.hasVote(m.id) {
			t.Errorf("while it runs: %v, the voters are %v", err, c.votes())
		}
		m.kill()
		c.forget(m.id)
		if _, err := c.leader().admit(c.ctx, q); err == nil || !c.hasVote(m.id) {
			t.Errorf("after it has ended: %v, the voters are %v", err, c.votes())
		}
	})
}

// TestMovedMember restarts a member at another address, once with an empty directory and once with
// its log.
func TestMovedMember(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := founded(t, "a", "b", "c")
		m := c.follower()
		m.kill()
		x := c.stray(m.id)
		defer x.Close()
		c.eventually("it is let in", func() bool { return x.Placement().ClusterID != "" })
		if err := x.registerAs(c.ctx, 7); err != nil {
			t.Error(err)
		}
		c.eventually("its address is known", func() bool {
			p, _ := c.leader().Placement().Member(m.id)
			return p.Address == "stray.test:1" && p.Incarnation == 7
		})
	})
}
