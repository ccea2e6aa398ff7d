package inprocess

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

type sum struct{ N int }

// program returns the type sum with some options. Each of the named methods adds a number.
func program(o actor.Options[sum], methods ...string) actor.Registered {
	typ := actor.NewType("sum", o)
	for _, m := range methods {
		actor.Handle(typ, m, func(_ context.Context, s *sum, n int) (int, error) { s.N += n; return s.N, nil })
	}
	return typ
}

// programs holds the types that each member runs. A test changes them between restarts.
type programs struct {
	mu  sync.Mutex
	now map[int][]actor.Registered
}

func (p *programs) set(i int, types ...actor.Registered) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.now[i] = types
}

func (p *programs) config(i int, cfg *chainmail.Config) {
	p.mu.Lock()
	defer p.mu.Unlock()
	cfg.Types = append(cfg.Types, p.now[i]...)
}

func addTo(ctx context.Context, n *chainmail.Node, key, method string) error {
	body, err := actor.CBOR.Marshal(1)
	if err != nil {
		return err
	}
	_, err = n.Invoke(ctx, rpc.Request{Type: "sum", Key: key, Method: method, Body: body})
	return err
}

// A member is restarted with another replica count for a type, or with pinned keys. That must not
// move the keys of the type, because the new replicas would not have the acknowledged writes. The
// member is refused, and the others go on.
func TestReplicaCountOfATypeInUse(t *testing.T) {
	testenv.SkipIfShort(t)
	for name, other := range map[string]actor.Options[sum]{"fewer": {Replicas: 1}, "more": {Replicas: 5}, "pinned": {Pinned: true}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var changed atomic.Bool
			c := chainmailtest.New(t, chainmailtest.Options{Members: 4, Durable: true, Config: func(_ int, cfg *chainmail.Config) {
				if o := (actor.Options[sum]{}); changed.Load() {
					cfg.Types = append(cfg.Types, program(other, "add"))
				} else {
					cfg.Types = append(cfg.Types, program(o, "add"))
				}
			}})
			ctx, done := context.WithTimeout(t.Context(), 60*time.Second)
			defer done()
			if err := addTo(ctx, c.Node(0), "k", "add"); err != nil {
				t.Fatal(err)
			}
			before, err := c.Node(0).Admin().Locate("sum", "k")
			if err != nil {
				t.Fatal(err)
			}
			changed.Store(true)
			c.Kill(3)
			c.Restart(3)
			select {
			case <-c.Node(3).Done():
			case <-ctx.Done():
				t.Fatal("the restarted member was not refused")
			}
			if err := c.Node(3).Err(); !errors.Is(err, chainmail.ErrTypes) ||
				!strings.Contains(err.Error(), "type sum has 3 replicas in this cluster") {
				t.Errorf("the restarted member says %v", err)
			}
			c.Kill(3)
			after, err := c.Node(0).Admin().Locate("sum", "k")
			if err != nil || strings.Join(after.Replicas, " ") != strings.Join(before.Replicas, " ") {
				t.Errorf("replicas %v before, %v after, %v", before.Replicas, after.Replicas, err)
			}
			if err := addTo(ctx, c.Node(0), "k", "add"); err != nil {
				t.Error(err)
			}
		})
	}
}

// TestRollingUpgradeOfTypes restarts the members one by one with a program that adds a type, and
// then with a program that adds a method. A call that only some members can run is run by one of
// them, or is unavailable. It is never rejected.
func TestRollingUpgradeOfTypes(t *testing.T) {
	testenv.SkipIfShort(t)
	p := &programs{now: map[int][]actor.Registered{}}
	inBubble(t, chainmailtest.Options{Members: 4, Durable: true, Config: p.config}, func(t *testing.T, c *chainmailtest.Cluster) {
		// askAll calls every key through each of the members. It returns how many calls were
		// unavailable.
		askAll := func(method string, members ...int) (missed int) {
			restarted := len(members) == 1 // the answer may be lost with a connection of its previous run
			var wg sync.WaitGroup
			var n atomic.Int64
			for _, i := range members {
				for k := range 20 {
					wg.Go(func() {
						ctx, done := context.WithTimeout(t.Context(), time.Second)
						defer done()
						err := addTo(ctx, c.Node(i), fmt.Sprint("k", k), method)
						if errors.Is(err, rpc.ErrUnavailable) || restarted && errors.Is(err, rpc.ErrUnknownOutcome) {
							n.Add(1)
						} else if err != nil {
							t.Errorf("%s at member %d: %v", method, i, err)
						}
					})
				}
			}
			wg.Wait()
			return int(n.Load())
		}
		all := []int{0, 1, 2, 3}
		if err := addTo(t.Context(), c.Node(0), "k", "add"); !errors.Is(err, rpc.ErrRejected) {
			t.Errorf("a type that nobody has: %v", err)
		}
		for i := range 4 {
			p.set(i, program(actor.Options[sum]{}, "add"))
			c.Restart(i)
			askAll("add", i) // the log does not list the new type of this member yet
			c.Settle()
			// Each key has 3 replicas of 4 members: two members with the type reach every key.
			if missed := askAll("add", all...); i >= 1 && missed > 0 {
				t.Errorf("%d calls were unavailable with %d of 4 members upgraded", missed, i+1)
			}
		}
		for i := range 4 {
			p.set(i, program(actor.Options[sum]{}, "add", "also"))
			c.Restart(i)
			askAll("also", i) // the log does not list the new method of this member yet
			c.Settle()
			if missed := askAll("add", all...); missed > 0 {
				t.Errorf("%d calls of the old method were unavailable with %d of 4 members upgraded", missed, i+1)
			}
			if missed := askAll("also", all...); i == 3 && missed > 0 {
				t.Errorf("%d calls were unavailable after the upgrade", missed)
			}
		}
	})
}

// TestNewTypeDuringAChange restarts a member with a new type while a change is paused. The member
// serves the type as soon as it reports that it is ready.
func TestNewTypeDuringAChange(t *testing.T) {
	p := &programs{now: map[int][]actor.Registered{}}
	inBubble(t, chainmailtest.Options{Members: 3, Durable: true, Config: p.config}, func(t *testing.T, c *chainmailtest.Cluster) {
		co := coordinator.Of(c.Node(0))
		if err := co.SetLimits(t.Context(), membership.Limits{Rate: 1}); err != nil {
			t.Fatal(err)
		}
		if _, err := co.Submit(t.Context(), admin.ChangeRequest{Remove: []string{"m2"}, Accept: []string{admin.WarnReplicas}}); err != nil {
			t.Fatal(err)
		}
		if _, err := co.Pause(t.Context(), ""); err != nil {
			t.Fatal(err)
		}
		p.set(1, program(actor.Options[sum]{Replicas: 2}, "add"))
		c.Restart(1)
		ctx, done := context.WithTimeout(t.Context(), time.Minute)
		defer done()
		if err := c.Node(1).WaitReady(ctx); err != nil {
			t.Fatal(err)
		}
		served := 0
		for k := range 20 {
			ctx, done := context.WithTimeout(t.Context(), time.Second)
			switch err := addTo(ctx, c.Node(1), fmt.Sprint("k", k), "add"); {
			case err == nil:
				served++
			case !strings.Contains(err.Error(), "cannot run type sum, which only m1 can run"):
				t.Error(err)
			}
			done()
		}
		if served == 0 {
			t.Error("the restarted member serves no key of its new type")
		}
		if _, err := co.Resume(t.Context(), ""); err != nil {
			t.Fatal(err)
		}
	})
}

// addWithRetries repeats a call to a key until it succeeds.
func addWithRetries(t *testing.T, n *chainmail.Node, key string) {
	t.Helper()
	var err error
	for range 60 {
		ctx, done := context.WithTimeout(t.Context(), time.Second)
		err = addTo(ctx, n, key, "add")
		if done(); err == nil {
			return
		}
	}
	t.Errorf("%s does not answer: %v", key, err)
}

// TestSoleReplicaDoesNotBlockRemoval removes a dead member that has the only replicas of some keys. All
// other keys get their replicas back. Calls to the keys with one replica are unavailable, and their
// errors name the member. These keys are still there when the member is back, and then move to
// others.
func TestSoleReplicaDoesNotBlockRemoval(t *testing.T) {
	one := program(actor.Options[sum]{Replicas: 1}, "add")
	o := chainmailtest.Options{Members: 4, Durable: true, Types: []actor.Registered{one}}
	inBubble(t, o, func(t *testing.T, c *chainmailtest.Cluster) {
		var keys []string // on the member that dies
		for k := range 40 {
			key := fmt.Sprint("k", k)
			addWithRetries(t, c.Node(0), key)
			if _, err := c.Node(0).Counter().Add(t.Context(), key, 1); err != nil {
				t.Fatal(err)
			}
			if c.Owner("sum", key) == 3 {
				keys = append(keys, key)
			}
		}
		c.Kill(3)
		c.Settle()
		co := coordinator.Of(c.Node(0))
		if _, err := co.Submit(t.Context(), admin.ChangeRequest{Remove: []string{"m3"}}); err != nil {
			t.Fatal(err)
		}
		wait := func(what string, ok func(p *membership.Placement) bool) {
			t.Helper()
			for range 600 {
				if ok(co.Placement()) {
					return
				}
				time.Sleep(100 * time.Millisecond)
			}
			t.Fatalf("not %s: %s, waiting for %v", what, co.Placement(), membership.Waiting(co.Placement()))
		}
		wait("removed", func(p *membership.Placement) bool { return p.Running == nil && !membership.In(p.Base, "m3") })
		for k := range 40 {
			if n, err := c.Node(1).Counter().Get(t.Context(), fmt.Sprint("k", k)); err != nil || n != 1 {
				t.Errorf("counter k%d is %d, %v", k, n, err)
			}
		}
		ctx, done := context.WithTimeout(t.Context(), time.Second)
		err := addTo(ctx, c.Node(0), keys[0], "add")
		if done(); !errors.Is(err, rpc.ErrUnavailable) || !strings.Contains(err.Error(), "[m3]") {
			t.Errorf("a key whose only replica is away: %v", err)
		}
		c.Restart(3)
		wait("moved", func(p *membership.Placement) bool { return p.Running == nil && len(p.Kept) == 0 })
		for _, key := range keys {
			a, err := c.Node(0).Invoke(t.Context(), rpc.Request{Type: "sum", Key: key, Method: "add", Body: []byte{1}})
			if err != nil || len(a.Body) != 1 || a.Body[0] != 2 {
				t.Errorf("%s has %v, %v", key, a.Body, err)
			}
		}
	})
}

// The keys of a member that is back cannot move while another one is down. A leader that tried would commit
// empty changes without end.
func TestSoleReplicasMoveOnlyWhenAllMembersAreBack(t *testing.T) {
	one := program(actor.Options[sum]{Replicas: 1}, "add")
	o := chainmailtest.Options{Members: 5, Durable: true, Types: []actor.Registered{one}}
	inBubble(t, o, func(t *testing.T, c *chainmailtest.Cluster) {
		addWithRetries(t, c.Node(0), "k")
		co := coordinator.Of(c.Node(0))
		happens := func(is func(*membership.Placement) bool) bool {
			ctx, done := context.WithTimeout(t.Context(), 20*time.Second)
			defer done()
			return co.Await(ctx, is) == nil
		}
		c.Kill(3)
		c.Settle()
		removal := must(co.Submit(t.Context(), admin.ChangeRequest{Remove: []string{"m3"}}))
		must(co.Wait(t.Context(), removal.ID))
		c.Kill(2)
		if !happens(func(p *membership.Placement) bool { m, _ := p.Member("m2"); return m.Down }) {
			t.Fatal("m2 is not marked down")
		}
		c.Restart(3)
		if happens(func(p *membership.Placement) bool { return p.Changes()[0].Steps == 0 }) {
			t.Fatalf("got the change %+v, want none without a step", co.Placement().Changes()[0])
		}
		if p := co.Placement(); !p.Releasable() {
			t.Fatalf("got %s, want m3 to be back and kept", p)
		}
		c.Restart(2)
		if !happens(func(p *membership.Placement) bool { return p.Running == nil && len(p.Kept) == 0 }) {
			t.Errorf("got %s, want no kept member", co.Placement())
		}
	})
}

// TestReplicaCountChanges gives a type more replicas, and fewer, while it is in use. Nothing is
// lost. Members whose programs have the old count can still be restarted.
func TestReplicaCountChanges(t *testing.T) {
	testenv.SkipIfShort(t)
	old := program(actor.Options[sum]{Replicas: 2}, "add")
	o := chainmailtest.Options{Members: 5, Durable: true, Types: []actor.Registered{old}}
	inBubble(t, o, func(t *testing.T, c *chainmailtest.Cluster) {
		co := coordinator.Of(c.Node(0))
		want := 0
		for _, n := range []int{4, 1, 3} {
			ch, err := co.Submit(t.Context(), admin.ChangeRequest{Replicas: []membership.Count{{Type: "sum", Replicas: n}},
				Accept: []string{admin.WarnReplicas}})
			if err != nil {
				t.Fatal(err)
			}
			for ch.Outcome == membership.Running {
				for k := range 10 {
					addWithRetries(t, c.Any(), fmt.Sprint("k", k))
				}
				want++
				time.Sleep(50 * time.Millisecond) // calls alone take no virtual time
				if ch, err = co.Change(t.Context(), ch.ID); err != nil {
					t.Fatal(err)
				}
				if p := co.Placement(); want > 100 {
					t.Fatalf("the change does not end: %s, waiting for %v", p, membership.Waiting(p))
				}
			}
			l, err := c.Node(0).Admin().Locate("sum", "k1")
			if err != nil || ch.Outcome != membership.Done || len(l.Replicas) != n {
				t.Errorf("%d replicas wanted, there are %v, %s, %v", n, l.Replicas, ch.Outcome, err)
			}
			c.Restart(4)
			c.Settle()
		}
		for k := range 10 {
			a, err := c.Node(0).Invoke(t.Context(), rpc.Request{Type: "sum", Key: fmt.Sprint("k", k), Method: "add", Body: []byte{1}})
			var got int
			if err := errors.Join(err, actor.CBOR.Unmarshal(a.Body, &got)); err != nil || got != want+1 {
				t.Errorf("k%d is %d, want %d, %v", k, got, want+1, err)
			}
		}
	})
}
