package integration

import (
	"net"
	"slices"
	"testing"

	"chainmail"
	"chainmail/coordinator/membership"
	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
)

// killAndMove kills a member and configures it with new addresses. The caller starts it again.
func (c *cluster) killAndMove(m *process.Member) {
	c.t.Helper()
	c.must(m.Kill())
	c.must(m.Move())
	c.must(m.Configure(c.set))
}

// Each voter in turn comes back with its disk at a new address. The others find it there, and it
// keeps its vote.
func TestOneAddressAtATime(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	c := startCluster(t, 3, process.Settings{Store: chainmail.StorePebble})
	want := c.writeKeys(5)
	for _, m := range c.members {
		c.killAndMove(m)
		c.must(m.Start())
		c.client.SetEndpoints(c.endpoints())
		c.awaitPlacement(m.ID+" is at its new address", func(p *membership.Placement) bool {
			x, _ := p.Member(m.ID)
			return x.Address == m.Cluster
		})
		c.awaitReady(c.members...)
	}
	c.checkKeys(want)
}

// All voters get new addresses at the same time: first unused ones, and then those of each other.
// Every member knows only a DNS name for one of them. Two of them elect a leader, and the third one
// finds it later.
func TestAllAddressesAtOnce(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	// Names need certificates.
	c := startCluster(t, 3, process.Settings{Store: chainmail.StorePebble, Extra: "tls {\n  mode = \"insecure\"\n}\n"})
	want := c.writeKeys(5)
	for _, how := range []string{"new", "exchanged"} {
		for _, m := range c.members {
			c.must(m.Kill())
		}
		a, b, last := c.members[0], c.members[1], c.members[2]
		if how == "new" {
			for _, m := range c.members {
				c.must(m.Move())
			}
		} else {
			a.HTTP, b.HTTP, last.HTTP = b.HTTP, last.HTTP, a.HTTP
			a.Cluster, b.Cluster, last.Cluster = b.Cluster, last.Cluster, a.Cluster
		}
		_, port, err := net.SplitHostPort(b.Cluster)
		c.must(err)
		c.set.Join = []string{"dns:localhost:" + port}
		for _, m := range c.members {
			c.must(m.Configure(c.set))
		}
		c.must(a.Start())
		c.must(b.Start())
		c.client.SetEndpoints(c.endpoints())
		c.checkKeys(want)
		for key, v := range want {
			want[key] = v + " and more"
		}
		c.must(last.Start())
		c.client.SetEndpoints(c.endpoints())
		c.awaitPlacement("all are at their new addresses", func(p *membership.Placement) bool {
			return !slices.ContainsFunc(c.members, func(m *process.Member) bool { x, _ := p.Member(m.ID); return x.Address != m.Cluster })
		})
		c.awaitReady(c.members...)
	}
	c.checkKeys(want)
}
