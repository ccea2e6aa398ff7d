package inprocess

import (
	"context"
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

// group has shorthands for tests in which the members on a network find each other by themselves.
type group struct {
	*chainmailtest.Network
	t *testing.T
}

func newGroup(t *testing.T) *group { return &group{chainmailtest.NewNetwork(t), t} }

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
