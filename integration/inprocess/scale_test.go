package inprocess

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

const zones = 3

var halfSize = flag.Int("members", 5, "members that TestDoubleHalveAndLoseZone begins with")

func zoneOf(i int) string { return fmt.Sprint("zone", i%zones) }

// zonedCluster is a cluster under a load of reads, writes and deletes, whose history is recorded.
type zonedCluster struct {
	*chainmailtest.Cluster
	t       *testing.T
	keys    int
	history *chainmailtest.History[chainmailtest.Keyed[chainmailtest.RegisterOp[string]], string]
	calls   atomic.Int64
	failed  atomic.Int64
	stop    context.CancelFunc
	wg      sync.WaitGroup
}

// startZoned starts members in the given zones. Calls enter at member 0, which must stay.
func startZoned(t *testing.T, o chainmailtest.Options, zone func(int) string) *zonedCluster {
	o.Config = func(i int, c *chainmail.Config) { c.Zone = zone(i) }
	c := &zonedCluster{Cluster: chainmailtest.New(t, o), t: t, keys: 40 * o.Members}
	c.history = chainmailtest.NewHistory(t, chainmailtest.KeyValue())
	for k := range c.keys {
		c.call(0, k, chainmailtest.Write("first"))
	}
	var load context.Context
	load, c.stop = context.WithCancel(t.Context())
	t.Cleanup(c.wg.Wait)
	for client := range 4 {
		r := rand.New(rand.NewPCG(1, uint64(client)))
		c.wg.Go(func() {
			for tick := time.NewTicker(20 * time.Millisecond); load.Err() == nil; <-tick.C {
				ops := []chainmailtest.RegisterOp[string]{chainmailtest.Read[string](), chainmailtest.Write(""),
					chainmailtest.Write(fmt.Sprint(r.Uint64()))}
				c.call(client, r.IntN(c.keys/2), ops[r.IntN(len(ops))]) // the other keys only move
			}
		})
	}
	return c
}

func (c *zonedCluster) call(client, k int, op chainmailtest.RegisterOp[string]) {
	key, kv := fmt.Sprint("key", k), c.Node(0).KV()
	_, err := c.history.Do(client, chainmailtest.At(key, op), func() (_ string, err error) {
		value := []byte(op.Value)
		switch {
		case !op.Writes:
			if value, _, err = kv.Get(c.t.Context(), key); errors.Is(err, rpc.ErrNotFound) {
				err = nil
			}
		case op.Value == "":
			_, err = kv.Delete(c.t.Context(), key)
		default:
			_, err = kv.Put(c.t.Context(), key, value)
		}
		return string(value), err
	})
	if c.calls.Add(1); err != nil && c.failed.Add(1) == 1 {
		c.t.Errorf("a call of %s has failed: %v", key, err)
	}
}

// verify ends the load, reads all keys, and checks the history.
func (c *zonedCluster) verify() {
	c.stop()
	c.wg.Wait()
	for k := range c.keys {
		c.call(0, k, chainmailtest.Read[string]())
	}
	c.history.Check()
	c.t.Logf("%d calls, %d failed", c.calls.Load(), c.failed.Load())
}

// withKill kills and restarts a member after the first step of the change that f makes.
func (c *zonedCluster) withKill(victim int, f func()) {
	var wg sync.WaitGroup
	wg.Go(func() {
		isUnderWay := func(p *membership.Placement) bool { return p.Running != nil && p.Running.StepDone > 0 }
		if coordinator.Of(c.Node(0)).Await(c.t.Context(), isUnderWay) == nil {
			c.Restart(victim)
		}
	})
	f()
	wg.Wait()
	c.Settle()
}

// mayStopZone waits until the members of a zone may stop, and returns them.
func (c *zonedCluster) mayStopZone(zone string, timeout time.Duration) (members []int, err error) {
	var ids []string
	for i := range c.Len() {
		if m, _ := coordinator.Of(c.Node(0)).Placement().Member(c.Node(i).ID()); m.Zone == zone {
			members = append(members, i)
			ids = append(ids, m.ID)
		}
	}
	ctx, done := context.WithTimeout(c.t.Context(), timeout)
	defer done()
	return members, c.Node(0).Admin().MayStop(ctx, ids...)
}

// awaitZoneGate is like mayStopZone, but fails the test after an error.
func (c *zonedCluster) awaitZoneGate(zone string) []int {
	members, err := c.mayStopZone(zone, time.Minute)
	if err != nil {
		c.t.Fatal(err)
	}
	return members
}

// TestDoubleHalveAndLoseZone doubles a cluster and halves it, with a kill in each change. Then it doubles it
// again, kills a whole zone, and removes it. make hundred runs it with 50 to 100 members.
func TestDoubleHalveAndLoseZone(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	members := *halfSize
	testenv.VirtualTime(t, func(t *testing.T) {
		c := startZoned(t, chainmailtest.Options{Members: members, Latency: time.Millisecond}, zoneOf)
		var added []int
		c.withKill(1, func() { added = c.Add(members) })
		c.withKill(2, func() { c.Remove(added...) })
		c.Add(members)
		lost := c.awaitZoneGate(zoneOf(1))
		c.Kill(lost...)
		c.Settle()
		c.Remove(lost...)
		c.verify()
	})
}

// The members of a lost zone would gain each other's ranges if they left one by one. With five
// replicas, two of them are in most replica sets.
func TestLostZoneIsReplaced(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	for _, x := range []struct {
		name, zoneByMember string
		options            chainmailtest.Options
	}{
		{"by an operator", "abcbbb", chainmailtest.Options{Members: 4}},
		{"five replicas", "abcabcabb", chainmailtest.Options{Members: 7, Replicas: 5}},
	} {
		t.Run(x.name, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				c := startZoned(t, x.options, func(i int) string { return x.zoneByMember[i : i+1] })
				lost := c.awaitZoneGate("b")
				c.Kill(lost...)
				c.Settle()
				q := admin.ChangeRequest{Accept: []string{admin.WarnReplicas, admin.WarnZones}}
				for _, i := range lost {
					q.Remove = append(q.Remove, fmt.Sprint("m", i))
				}
				if plan, err := c.Node(0).Coordinator().Plan(t.Context(), q); err != nil || !plan.OK() || len(plan.Steps) != 1 {
					t.Errorf("got the plan %+v, %v, want one step, and no other warning", plan, err)
				}
				c.Change(len(x.zoneByMember)-x.options.Members, lost...)
				if p := coordinator.Of(c.Node(0)).Placement(); len(p.Base) != len(x.zoneByMember)-len(lost) || p.Running != nil {
					t.Errorf("got %s, want a ring without the members %v", p, lost)
				}
				c.verify()
			})
		})
	}
}

// TestZonesRestartTogether stops and starts all members of a zone at once. They lose their data, and no call
// fails. The founders are in only two zones, so votes have to move first.
func TestZonesRestartTogether(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	testenv.VirtualTime(t, func(t *testing.T) {
		zoneByMember := "abbbaccc"
		c := startZoned(t, chainmailtest.Options{Members: len(zoneByMember)}, func(i int) string { return zoneByMember[i : i+1] })
		for _, zone := range []string{"b", "c"} {
			members := c.awaitZoneGate(zone)
			var wg sync.WaitGroup
			for _, i := range members {
				wg.Go(func() { c.Stop(i) })
			}
			wg.Wait()
			if _, err := c.mayStopZone("a", time.Second); err == nil {
				t.Errorf("zone a may stop while zone %s is down", zone)
			}
			c.Restart(members...)
		}
		c.awaitZoneGate("a")
		c.verify()
	})
}

// TestJoinersCopyInParallel adds four members over slow links. That must take about as long as the plan says,
// which is the time of the busiest link. The reports of a stage must share Raft entries.
func TestJoinersCopyInParallel(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	testenv.VirtualTime(t, func(t *testing.T) {
		const members, joiners, keys, bandwidth = 6, 4, 2000, 256 << 10
		c := chainmailtest.New(t, chainmailtest.Options{Members: members})
		must := func(err error) {
			if t.Helper(); err != nil {
				t.Fatal(err)
			}
		}
		for k := range keys {
			_, err := c.Node(0).KV().Put(t.Context(), fmt.Sprint(k), make([]byte, 4<<10))
			must(err)
		}
		var q admin.ChangeRequest
		for _, i := range c.Standby(joiners) {
			q.Add = append(q.Add, c.Node(i).ID())
		}
		changes, log := c.Node(0).Coordinator(), coordinator.Of(c.Node(0))
		plan, err := changes.Plan(t.Context(), q)
		must(err)
		c.Limit(bandwidth)
		began, revision, planned := time.Now(), log.Placement().Revision, plan.DurationAt(bandwidth)
		ch, err := changes.Submit(t.Context(), q)
		must(err)
		time.Sleep(planned / 2)
		progress, err := changes.Progress(t.Context(), ch.ID)
		must(err)
		_, err = changes.Wait(t.Context(), ch.ID)
		must(err)
		took := time.Since(began)
		for name, predicted := range map[string]time.Duration{"plan": planned, "progress": planned/2 + progress.TimeLeft} {
			if (predicted - took).Abs() > took*3/10 {
				t.Errorf("the change took %s, and its %s predicted %s", took, name, predicted)
			}
		}
		last := plan.Transfers[len(plan.Transfers)-1]
		if _, got := c.Traffic(c.Len() - 1); got < last.ReceivesBytes*9/10 || got > last.ReceivesBytes*13/10 {
			t.Errorf("%s received %d bytes, want about %d", last.Member, got, last.ReceivesBytes)
		}
		const unbatched = joiners * (members + 5) // a report of each member, the joiner's Copied, and two Advances
		if entries := log.Placement().Revision - revision; entries >= unbatched {
			t.Errorf("got %d Raft entries, want fewer than %d", entries, unbatched)
		}
	})
}

// A member that has left the ring early in a long change ends normally after the change, even if
// it was down for a moment. A member that the leader drops too early fails, and is then restarted.
func TestRemovedMemberOutlastsLongChange(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	inBubble(t, chainmailtest.Options{Members: 3, Latency: time.Millisecond}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx, co, first := t.Context(), coordinator.Of(c.Node(0)), c.Node(1)
		check := func(_ any, err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		change, err := co.Submit(ctx, admin.ChangeRequest{Remove: []string{"m1", "m2"}, Accept: []string{admin.WarnReplicas}})
		check(change, err)
		check(nil, co.Await(ctx, func(p *membership.Placement) bool { return len(p.Base) == 2 }))
		check(co.Pause(ctx, change.ID))
		time.Sleep(130 * time.Second) // longer than the leader waits for a member to depart
		c.Pause(1)
		check(nil, co.Await(ctx, func(p *membership.Placement) bool { m, ok := p.Member("m1"); return m.Down || !ok }))
		time.Sleep(5 * time.Second)
		if slices.ContainsFunc(co.Status().Servers, func(s coordinator.Server) bool { return s.ID == "m1" && s.Voter }) {
			t.Error("m1 is removed and down, and still has a vote")
		}
		c.Resume(1)
		check(nil, co.Await(ctx, func(p *membership.Placement) bool { m, _ := p.Member("m1"); return !m.Down }))
		if p := co.Placement(); p.Running == nil || len(p.Members) != 3 {
			t.Fatalf("got %s with %d members, want a paused change, and m1 still listed", p, len(p.Members))
		}
		check(co.Resume(ctx, change.ID))
		if <-first.Done(); first.Err() != nil {
			t.Errorf("m1 has ended with %v, want no error", first.Err())
		}
	})
}
