package chainmailtest_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/testenv"
)

// putKeys writes 50 keys. The function that it returns checks that they all still have their value.
func putKeys(t *testing.T, c *chainmailtest.Cluster) (checkKeys func()) {
	const keys = 50
	for k := range keys {
		if _, err := c.Any().KV().Put(t.Context(), fmt.Sprint("k", k), []byte("v")); err != nil {
			t.Fatal(err)
		}
	}
	return func() {
		for k := range keys {
			if v, _, err := c.Any().KV().Get(t.Context(), fmt.Sprint("k", k)); err != nil || string(v) != "v" {
				t.Errorf("key %d: %q, %v", k, v, err)
			}
		}
	}
}

// A member that stays dead is removed from the ring, and its keys get all their replicas again. So
// two more deaths lose nothing.
func TestDeadMembersAreRemoved(t *testing.T) {
	testenv.SkipIfShort(t)
	after := testenv.ByTier(time.Minute, time.Minute, 10*time.Minute)
	inBubble(t, chainmailtest.Options{Members: 5, RemoveDownAfter: after}, func(t *testing.T, c *chainmailtest.Cluster) {
		checkKeys := putKeys(t, c)
		for dead := range 3 {
			began := time.Now()
			c.Kill(dead)
			c.Settle()
			if d := time.Since(began); d < after || d > after+time.Minute {
				t.Errorf("member %d was removed after %s", dead, d)
			}
			if p := coordinator.Of(c.Any()).Placement(); membership.In(p.Base, fmt.Sprint("m", dead)) || len(p.Base) != 4-dead {
				t.Errorf("after the death of member %d the placement is %s", dead, p)
			}
		}
		checkKeys()
	})
}

// A member that is added back to the ring while its OnRemoved runs does not leave the cluster. It
// leaves after its next removal. With one replica, leaving too early would lose keys.
func TestMemberAddedBackWhileLeaving(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		called, resume := make(chan struct{}), make(chan struct{})
		c := chainmailtest.New(t, chainmailtest.Options{Members: 4, Replicas: 1, Config: func(_ int, cfg *chainmail.Config) {
			cfg.OnRemoved = func(ctx context.Context) {
				close(called)
				select {
				case <-resume:
				case <-ctx.Done():
				}
			}
		}})
		submit := func(q admin.ChangeRequest) {
			if _, err := c.Node(0).Coordinator().Submit(t.Context(), q); err != nil {
				t.Fatal(err)
			}
		}
		submit(admin.ChangeRequest{Remove: []string{"m3"}})
		<-called
		submit(admin.ChangeRequest{Add: []string{"m3"}})
		c.Settle()
		close(resume)

		checkKeys := putKeys(t, c)
		select {
		case <-c.Node(3).Done():
			t.Fatal("m3 has left the cluster while it was on the ring")
		case <-time.After(5 * time.Second):
		}
		c.Remove(3)
		checkKeys()
	})
}
