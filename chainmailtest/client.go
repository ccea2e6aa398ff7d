package chainmailtest

import (
	"context"

	"chainmail/client"
	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	actorhost "chainmail/internal/actors/host"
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

// survivingSender makes calls through a client, which survives the crashes of members. It leaves
// to a member only what a client may not do.
type survivingSender struct {
	calls.Sender
	member anyMember
}

func (s survivingSender) Do(ctx context.Context, c calls.Call) (protocol.Result, error) {
	m := calls.Called(&c.Request)
	isJob := m.Type == actorhost.CronType // its method may be private
	if isJob || membership.IsPrivate(s.Placement(), m.Type, m.Method) {
		return s.member.Do(ctx, c)
	}
	return s.Sender.Do(ctx, c)
}
