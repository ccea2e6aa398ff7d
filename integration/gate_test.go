package integration

import (
	"testing"

	"chainmail/coordinator/membership"
	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
)

// Members with a store in memory are killed and restarted one after the other. The next member
// follows as soon as status --wait-ready succeeds at the one before. By then all members agree that
// it owns its keys. No key is lost. A dead member that holds nothing does not hold up the restarts.
func TestRestartGate(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	c := startCluster(t, 3, process.Settings{})
	want := c.writeKeys(30)
	standby := c.join(1)[0]
	c.must(standby.Kill())
	c.awaitPlacement("the standby is down", func(p *membership.Placement) bool { m, _ := p.Member(standby.ID); return m.Down })
	ring := c.members[:3]
	for range 2 {
		for _, m := range ring {
			c.must(m.Kill())
			c.must(m.Start())
			expect(t, nil, 0, "up 3", "status", "--wait-ready", "--timeout", "25s", "--http-addr", m.HTTP)
			key := c.ownedKey("kv", m)
			for _, e := range c.explanations("kv", key) {
				if e.Owner != m.ID {
					t.Errorf("after --wait-ready, %s sends %s to %q, want %s", e.Member, key, e.Owner, m.ID)
				}
			}
		}
	}
	c.client.SetEndpoints(c.endpoints())
	c.awaitReady(ring...)
	c.checkKeys(want)
	m := c.members[0]
	c.must(m.Kill())
	expect(t, nil, exitNoLeader, "no endpoint", "status", "--wait-ready", "--timeout", "1s", "--http-addr", m.HTTP)
	c.must(m.Start())
}
