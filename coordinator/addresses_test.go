package coordinator

import (
	"fmt"
	"slices"
	"testing"

	"github.com/hashicorp/raft"

	"chainmail/coordinator/membership"
)

// tempDirs returns a data directory for each member. They must be made before the cluster, so that they
// are removed after it is closed.
func tempDirs(t *testing.T, ids ...string) map[string]string {
	dirs := map[string]string{}
	for _, id := range ids {
		dirs[id] = t.TempDir()
	}
	return dirs
}

// movedCluster stops all members of a cluster. Then it starts those in here again, each at its new
// address. All of them know only the address of the first one.
func movedCluster(t *testing.T, to map[string]string, here ...string) *cluster {
	dirs := tempDirs(t, names(3)...)
	c := newCluster(t)
	for _, id := range names(3) {
		c.start(id, func(cfg *Config) { cfg.DataDir = dirs[id] })
	}
	if err := c.members["a"].Bootstrap(c.ctx, voters("a", "b", "c"), false); err != nil {
		t.Fatal(err)
	}
	c.placed("a", "b", "c")
	for id, m := range c.members {
		m.kill()
		c.forget(id)
	}
	c.moved = to
	for _, id := range here {
		c.start(id, func(cfg *Config) { cfg.DataDir, cfg.RetryJoin = dirs[id], []string{to[here[0]]} })
	}
	return c
}

// awaitAddresses waits until the log has the present addresses of members, also in the list of Raft's servers.
func (c *cluster) awaitAddresses(ids ...string) {
	c.t.Helper()
	c.eventually("all have the new addresses", func() bool {
		l := c.leader()
		lists := configurations(c.t, l)
		return !slices.ContainsFunc(ids, func(id string) bool {
			m, _ := l.Placement().Member(id)
			return m.Address != c.moved[id] || !slices.ContainsFunc(lists[len(lists)-1].Servers, func(s raft.Server) bool {
				return string(s.ID) == id && string(s.Address) == c.moved[id]
			})
		})
	})
}

// TestAllMoved starts all voters at new addresses at the same time. They find each other and elect a
// leader. It works without one of them, too.
func TestAllMoved(t *testing.T) {
	to := map[string]string{"a": "x.test:1", "b": "y.test:1", "c": "z.test:1"}
	for _, here := range [][]string{{"a", "b", "c"}, {"c", "b"}} {
		runVirtual(t, fmt.Sprint(here), func(t *testing.T) { movedCluster(t, to, here...).awaitAddresses(here...) })
	}
}

// TestAddressesExchanged starts all voters again so that each has the address that another one had.
func TestAddressesExchanged(t *testing.T) {
	to := map[string]string{"a": addrOf("b"), "b": addrOf("c"), "c": addrOf("a")}
	for _, here := range [][]string{{"a", "b", "c"}, {"b", "a"}} {
		runVirtual(t, fmt.Sprint(here), func(t *testing.T) { movedCluster(t, to, here...).awaitAddresses(here...) })
	}
}

// TestFoundersMovedBeforeFirstElection starts two of three founders at other addresses than the first
// one has bootstrapped the cluster with. It needs their votes, although they have no Raft state yet.
func TestFoundersMovedBeforeFirstElection(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := newCluster(t)
		if err := c.start("a", nil).writeFirstEntry(c.ctx, voters("a", "b", "c"), membership.Source{}); err != nil {
			t.Fatal(err)
		}
		c.moved = map[string]string{"b": "y.test:1", "c": "z.test:1"}
		for id := range c.moved {
			c.start(id, func(cfg *Config) { cfg.RetryJoin = addrs("a") })
		}
		c.awaitAddresses("b", "c")
	})
}

// TestStrayProcessAtOldAddress restarts two of three voters at new addresses. Processes without data
// run at their old addresses, and must not keep them from finding each other.
func TestStrayProcessAtOldAddress(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := movedCluster(t, map[string]string{"a": "x.test:1", "b": "y.test:1"}, "a", "b")
		for _, id := range []string{"a", "b"} {
			defer c.strayAt(id, addrOf(id)).Close()
		}
		c.eventually("there is a leader", c.members["a"].HasLeader)
	})
}

// TestOneVoteInATerm lets two members ask for a vote in the same term from the same address, which the
// second one has got in the meantime. Only the first one may get the vote.
func TestOneVoteInATerm(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := founded(t, "a", "b", "c")
		voter, term := c.members["a"], c.leader().raft.CurrentTerm()+10
		for i, id := range []string{"b", "c"} {
			h := c.hostile(id)
			q := &raft.RequestVoteRequest{RPCHeader: h.header(), Term: term,
				LastLogIndex: 1 << 20, LastLogTerm: term - 1, LeadershipTransfer: true}
			var resp raft.RequestVoteResponse
			if err := h.RequestVote(raft.ServerID(voter.id), raft.ServerAddress(addrOf(voter.id)), q, &resp); err != nil ||
				resp.Granted != (i == 0) {
				t.Errorf("the vote for %s in term %d: %+v, %v", id, term, resp, err)
			}
		}
	})
}

// A server is found at another address, the configuration follows, and then the server returns.
func TestServerReturnsToItsAddress(t *testing.T) {
	var p addressBook
	p.set(raft.Server{ID: "b", Address: "first:1"}, "second:1")
	for _, x := range []struct{ configured, want raft.ServerAddress }{
		{"first:1", "second:1"},
		{"second:1", "second:1"},
		{"first:1", "first:1"},
	} {
		if got := p.apply([]raft.Server{{ID: "b", Address: x.configured}})[0].Address; got != x.want {
			t.Errorf("configured %s: got address %s, want %s", x.configured, got, x.want)
		}
	}
}
