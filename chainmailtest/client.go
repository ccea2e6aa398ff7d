package chainmailtest

import (
	"context"

	"chainmail/client"
)

// Client returns a client that is connected to the cluster without being a member. The options may
// modify its configuration. The client is closed when the test ends.
func (c *Cluster) Client(options ...func(*client.Config)) *client.Client {
	c.t.Helper()
	ctx, done := context.WithTimeout(c.t.Context(), c.timing.waitTimeout)
	defer done()
	h := c.net.host("client")
	cfg := client.Config{ClusterName: c.t.Name(), Dial: h.Dial}
	for _, m := range c.all() {
		cfg.Members = append(cfg.Members, m.node.Addr())
	}
	for _, o := range options {
		o(&cfg)
	}
	x, err := client.Dial(ctx, cfg)
	if err != nil {
		c.t.Fatalf("chainmailtest: %v", err)
	}
	c.t.Cleanup(func() { x.Close() })
	return x
}
