package coordinator

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"chainmail/coordinator/membership"
)

// TestVirtualVotersDepartTogether has four voters, of which one is down. The log can spare either
// of the two that depart, but not both.
func TestVirtualVotersDepartTogether(t *testing.T) {
	virtual(t, 1, func(c *cluster, _ *rand.Rand) {
		c.grown(names(4)...)
		l := c.leader()
		others := slices.DeleteFunc(names(4), func(id string) bool { return id == l.id })
		dead, going := others[0], others[1:]
		c.submit(l, ChangeRequest{Remove: going})
		c.placed(l.id, dead)
		c.members[dead].kill()
		c.forget(dead)
		c.eventually(dead+" is down", func() bool { return c.isDown(dead) })

		ctx, done := context.WithTimeout(c.ctx, time.Minute)
		defer done()
		l.hang(leadEvery) // both requests arrive during one write
		var wg sync.WaitGroup
		for _, id := range going {
			wg.Go(func() { _ = l.letGo(ctx, id, 1) })
		}
		wg.Wait()
		if err := l.SetLimits(ctx, membership.Limits{Rate: 5}); err != nil {
			c.t.Errorf("the log has lost its majority: %v; servers %v", err, l.servers())
		}
	})
}
