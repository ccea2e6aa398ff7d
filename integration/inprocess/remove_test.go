package inprocess

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/test/testenv"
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
// two more deaths lose nothing. The third member stays, because two cannot hold three replicas.
func TestDeadMembersAreRemoved(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	const after = 10 * time.Minute
	inBubble(t, chainmailtest.Options{Members: 5, RemoveDownAfter: after}, func(t *testing.T, c *chainmailtest.Cluster) {
		checkKeys := putKeys(t, c)
		for dead := range 3 {
			began := time.Now()
			c.Kill(dead)
			c.Settle()
			if d := time.Since(began); d < after || d > after+time.Minute {
				t.Errorf("member %d was removed after %s", dead, d)
			}
			if p := coordinator.Of(c.Any()).Placement(); len(p.Base) != max(4-dead, 3) || (p.HeldBack.Check == "replicas") != (dead == 2) {
				t.Errorf("after the death of member %d the placement is %s", dead, p)
			}
		}
		checkKeys()
	})
}

// A member that is added back while it drains does not leave, and OnRemoved is not called. Once it is
// called, the member cannot be added back. With one replica, leaving too early would lose keys.
func TestMemberAddedBackWhileLeaving(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		called := make(chan struct{})
		c := chainmailtest.New(t, chainmailtest.Options{Members: 4, Replicas: 1, Config: func(_ int, cfg *chainmail.Config) {
			cfg.OnRemoved = func(ctx context.Context) {
				close(called)
				<-ctx.Done()
			}
		}})
		co := coordinator.Of(c.Node(0))
		submit := func(q admin.ChangeRequest) error { _, err := co.Submit(withTimeout(t, 10*time.Second), q); return err }
		add, remove := admin.ChangeRequest{Add: []string{"m3"}}, admin.ChangeRequest{Remove: []string{"m3"}}
		isOffRing := func(p *membership.Placement) bool { return !p.Places("m3") }
		checkKeys := putKeys(t, c)
		if err := errors.Join(submit(remove), co.Await(t.Context(), isOffRing), submit(add)); err != nil {
			t.Fatal(err)
		}
		c.Settle()
		select {
		case <-called:
			t.Fatal("OnRemoved was called on a member of the ring")
		case <-time.After(5 * time.Second):
		}
		if err := submit(remove); err != nil {
			t.Fatal(err)
		}
		<-called
		if err := submit(add); !errors.Is(err, chainmail.ErrRefused) {
			t.Errorf("add during OnRemoved: got %v, want ErrRefused", err)
		}
		c.Kill(3)
		checkKeys()
	})
}

// A member in memory shuts down while another one is dead. It must hand its copies over long before
// remove_down_after, because its keys would have no quorum without both.
func TestShutdownDoesNotWaitForDeadMember(t *testing.T) {
	inBubble(t, chainmailtest.Options{Members: 5}, func(t *testing.T, c *chainmailtest.Cluster) {
		checkKeys := putKeys(t, c)
		c.Kill(4)
		ctx, done := context.WithTimeout(t.Context(), 30*time.Second)
		defer done()
		if err := c.Node(3).Leave(ctx, chainmail.UntilRestart()); err != nil {
			t.Fatal(err)
		}
		c.Kill(3)
		checkKeys()
	})
}

// All members shut down at once. The last one cannot leave, and must outlast the others.
func TestAllMembersShutDown(t *testing.T) {
	inBubble(t, chainmailtest.Options{Members: 3}, func(t *testing.T, c *chainmailtest.Cluster) {
		putKeys(t, c)
		ctx, done := context.WithTimeout(t.Context(), 30*time.Second)
		defer done()
		errs := make([]error, 3)
		var wg sync.WaitGroup
		for i := range errs {
			wg.Go(func() {
				errs[i] = c.Node(i).Leave(ctx, chainmail.UntilRestart(), fewReplicas)
				c.Kill(i)
			})
		}
		wg.Wait()
		errs = slices.DeleteFunc(errs, func(err error) bool { return err == nil })
		if len(errs) != 1 || !errors.Is(errs[0], chainmail.ErrLastMember) || ctx.Err() != nil {
			t.Errorf("got the errors %v, want one ErrLastMember before the deadline", errs)
		}
	})
}

// After a long outage of most members, they start one after the other. The first leader must not remove
// the ones that start later.
func TestTimeWithoutLeaderDoesNotRemove(t *testing.T) {
	testenv.SkipIfShort(t)
	const limit = 10 * time.Second
	options := chainmailtest.Options{Members: 3, Replicas: 2, Durable: true, RemoveDownAfter: limit}
	inBubble(t, options, func(t *testing.T, c *chainmailtest.Cluster) {
		co := coordinator.Of(c.Node(0))
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		check := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		c.Kill(2) // first, so that the log of m0 is the longest, and m0 is elected
		check(co.Await(ctx, func(p *membership.Placement) bool { m, _ := p.Member("m2"); return m.Down }))
		c.Kill(1)
		time.Sleep(2 * limit)
		c.Restart(1)
		check(c.Node(1).WaitReady(ctx))
		time.Sleep(limit / 4)
		if p := co.Placement(); p.Running != nil || !p.Places("m2") {
			t.Errorf("got %s, want m2 on the ring, and no change", p)
		}
		check(co.Await(ctx, func(p *membership.Placement) bool { return !p.Places("m2") }))
	})
}
