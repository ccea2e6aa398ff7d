package inprocess

import (
	"context"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"chainmail"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
)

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
	g := &group{t: t, net: chainmailtest.NewNetwork(), dir: t.TempDir(),
		hosts: map[string]*chainmailtest.Host{}, nodes: map[string]*chainmail.Node{}}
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
	cfg := chainmail.Config{NodeID: id, ClusterName: "group", BindAddr: chainmailtest.Address(at), Network: h,
		DataDir: filepath.Join(g.dir, at),
		Store:   chainmail.StoreMemory,
		TLS:     chainmail.TLS{Mode: chainmail.TLSInsecure}}
	coordinator.SetCommitTimeout(&cfg.Raft, 250*time.Millisecond)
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
	g.nodes[at].Admin().Crash()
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
	i := slices.IndexFunc(founders, func(id string) bool { return coordinator.Of(g.nodes[id]).IsLeader() })
	return founders[i], founders[(i+1)%3], founders[(i+2)%3]
}

// cut breaks all links between a host and others, or repairs them.
func (g *group) cut(at string, broken bool, from ...string) {
	for _, o := range from {
		g.net.Cut(at, o, broken)
		g.net.Cut(o, at, broken)
	}
}

func (g *group) until(maximum time.Duration, what string, ok func() bool) {
	g.t.Helper()
	for end := time.Now().Add(maximum); !ok(); time.Sleep(100 * time.Millisecond) {
		if time.Now().After(end) {
			g.t.Fatalf("not within %s: %s", maximum, what)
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
