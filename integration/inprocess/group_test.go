package inprocess

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"chainmail"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/internal/machine"
)

// founders are the members that group.three starts.
var founders = []string{"a", "b", "c"}

// joinFounders makes a member look for its cluster at the addresses of the founders.
func joinFounders(c *chainmail.Config) {
	for _, id := range founders {
		c.RetryJoin = append(c.RetryJoin, chainmailtest.Address(id))
	}
}

// group has shorthands for the members on a network.
type group struct {
	*chainmailtest.Network
	t testing.TB
}

func newGroup(t testing.TB) *group { return &group{chainmailtest.NewNetwork(t), t} }

// start starts the member id on a host, with a store in memory.
func (g *group) start(id, at string, set func(*chainmail.Config)) *chainmail.Node {
	g.t.Helper()
	n, err := g.Start(at, func(c *chainmail.Config) {
		c.NodeID = id
		c.ClusterName = "group"
		c.Store = chainmail.StoreMemory
		set(c)
	})
	if err != nil {
		g.t.Fatal(err)
	}
	return n
}

// tryLaunch starts a member with a complete configuration, on the host that has its ID as the name.
// If c has an address, the member uses real sockets.
func (g *group) tryLaunch(c chainmail.Config) (*chainmail.Node, error) {
	return g.Start(c.NodeID, func(onHost *chainmail.Config) {
		if c.BindAddr == "" {
			c.BindAddr = onHost.BindAddr
			machine.Of(&c).Network = machine.Of(onHost).Network
			c.TLS = onHost.TLS
		}
		*onHost = c
	})
}

// launch is like tryLaunch, but the member must start, and close without an error after the test.
func (g *group) launch(c chainmail.Config) *chainmail.Node {
	g.t.Helper()
	n, err := g.tryLaunch(c)
	if err != nil {
		g.t.Fatal(err)
	}
	closeAtEnd(g.t, n)
	return n
}

// startFirst starts the member a, which forms a cluster.
func (g *group) startFirst() *chainmail.Node {
	g.t.Helper()
	c := testConfig("a")
	c.BootstrapExpect = 1
	return g.launch(c)
}

// startJoining starts a member that joins the cluster of another one.
func (g *group) startJoining(id string, other *chainmail.Node) *chainmail.Node {
	g.t.Helper()
	c := testConfig(id)
	c.RetryJoin = []string{other.Addr()}
	return g.launch(c)
}

// cluster starts k members, and forms a cluster of them by hand. edit may be nil.
func (g *group) cluster(k int, edit func(*chainmail.Config)) []*chainmail.Node {
	g.t.Helper()
	voters := map[string]string{}
	var nodes []*chainmail.Node
	for i := range k {
		c := testConfig(fmt.Sprintf("m%d", i+1))
		if edit != nil {
			edit(&c)
		}
		n := g.launch(c)
		voters[n.ID()] = n.Addr()
		nodes = append(nodes, n)
	}
	if err := coordinator.Of(nodes[0]).Bootstrap(waitContext(g.t), voters, true); err != nil {
		g.t.Fatal(err)
	}
	ready(g.t, nodes...)
	return nodes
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
	i := slices.IndexFunc(founders, func(id string) bool { return coordinator.Of(g.Node(id)).IsLeader() })
	return founders[i], founders[(i+1)%3], founders[(i+2)%3]
}

// cut breaks all links between a host and others, or repairs them.
func (g *group) cut(at string, broken bool, from ...string) {
	for _, o := range from {
		g.Cut(at, o, broken)
		g.Cut(o, at, broken)
	}
}

func (g *group) until(maximum time.Duration, what string, ok func() bool) {
	g.t.Helper()
	untilWithin(g.t, maximum, what, ok)
}

func (g *group) ready(at string) {
	g.t.Helper()
	ctx, done := context.WithTimeout(g.t.Context(), time.Minute)
	defer done()
	if err := g.Node(at).WaitReady(ctx); err != nil {
		g.t.Fatalf("%s: %v", at, err)
	}
}
