package chainmailtest_test

import (
	"fmt"
	"testing"
	"time"

	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/testenv"
)

// A member that stays dead is removed from the ring, and its keys get all their replicas again. So
// two more deaths lose nothing.
func TestDeadMembersAreRemoved(t *testing.T) {
	testenv.SkipIfShort(t)
	after := testenv.ByTier(time.Minute, time.Minute, 10*time.Minute)
	inBubble(t, chainmailtest.Options{Members: 5, RemoveDownAfter: after}, func(t *testing.T, c *chainmailtest.Cluster) {
		const keys = 50
		for k := range keys {
			if _, err := c.Any().KV().Put(t.Context(), fmt.Sprint("k", k), []byte("v")); err != nil {
				t.Fatal(err)
			}
		}
		for dead := range 3 {
			began := time.Now()
			c.Kill(dead)
			c.Settle()
			if d := time.Since(began); d < after || d > after+2*time.Minute {
				t.Errorf("member %d was removed after %s", dead, d)
			}
			if p := coordinator.Of(c.Any()).Placement(); membership.In(p.Base, fmt.Sprint("m", dead)) || len(p.Base) != 4-dead {
				t.Errorf("after the death of member %d the placement is %s", dead, p)
			}
		}
		for k := range keys {
			if v, _, err := c.Any().KV().Get(t.Context(), fmt.Sprint("k", k)); err != nil || string(v) != "v" {
				t.Errorf("key %d: %q, %v", k, v, err)
			}
		}
	})
}
