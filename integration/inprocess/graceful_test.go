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
	"chainmail/actor"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/internal/machine"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// pauses measures how long keys did not answer.
type pauses struct {
	c    *chainmailtest.Cluster
	stop chan struct{}
	wg   sync.WaitGroup

	mu      sync.Mutex
	longest time.Duration
	where   string
	errs    []error
}

// startWriters starts one caller for each key. The caller writes the key again and again through running
// members.
func startWriters(c *chainmailtest.Cluster, keys int) *pauses {
	p := &pauses{c: c, stop: make(chan struct{})}
	for k := range keys {
		p.wg.Go(func() { p.one(fmt.Sprint("key-", k)) })
	}
	return p
}

func (p *pauses) one(key string) {
	for n := 0; ; n++ {
		select {
		case <-p.stop:
			return
		case <-time.After(15 * time.Millisecond):
		}
		began := time.Now()
		_, err := p.c.Any().KV().Put(context.Background(), key, fmt.Append(nil, n))
		if err == rpc.ErrClosed { // the member stopped just after Any returned it
			continue
		}
		d := time.Since(began)
		p.mu.Lock()
		if err != nil {
			p.errs = append(p.errs, fmt.Errorf("%s after %s: %w", key, d, err))
		}
		if d > p.longest {
			p.longest, p.where = d, fmt.Sprintf("%s at %s", key, began.Format("15:04:05.000"))
		}
		p.mu.Unlock()
	}
}

func (p *pauses) end(t *testing.T, what string, maximum time.Duration) {
	t.Helper()
	close(p.stop)
	p.wg.Wait()
	t.Logf("%s: longest pause %s of %s", what, p.longest, p.where)
	if p.longest > maximum {
		t.Errorf("%s: %s waited for %s, at most %s are allowed", what, p.where, p.longest, maximum)
	}
	for _, err := range p.errs {
		t.Errorf("%s: %v", what, err)
	}
}

// TestRestartsPauseNothing gracefully restarts every member, including the leader, while keys are
// written. No call fails or waits for long, neither when a member stops nor when it comes back.
func TestRestartsPauseNothing(t *testing.T) {
	testenv.SkipIfShort(t)
	type pause struct {
		durable bool
		away    time.Duration
	}
	for _, x := range casesOfTier(pause{true, 0}, pause{false, time.Minute}, pause{true, time.Minute}, pause{false, 0}) {
		t.Run(fmt.Sprintf("durable %t away %s", x.durable, x.away), func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				c := chainmailtest.New(t, chainmailtest.Options{Durable: x.durable})
				for i := range c.Len() {
					p := startWriters(c, 8)
					time.Sleep(300 * time.Millisecond)
					began := time.Now()
					c.Stop(i)
					if took := time.Since(began); took > maxClose {
						t.Errorf("m%d is closed after %s, at most %s are allowed", i, took, maxClose)
					}
					time.Sleep(300 * time.Millisecond)
					p.end(t, fmt.Sprintf("m%d stops", i), maxRestartPause)
					time.Sleep(x.away)
					p = startWriters(c, 8)
					c.Restart(i)
					c.Settle()
					time.Sleep(300 * time.Millisecond)
					p.end(t, fmt.Sprintf("m%d starts", i), maxRestartPause)
				}
			})
		})
	}
}

// slowDisk is a disk on which each write of copies takes some time.
type slowDisk time.Duration

func (d slowDisk) Write(file string, write func() error) error {
	if file == "copies" {
		time.Sleep(time.Duration(d))
	}
	return write()
}

// TestRestartsOnSlowDisks restarts members whose disks need 20 ms for each write. A key that moves
// needs two writes: one for the promises to its new owner, and one for the first commit. Each may
// have to wait for a write that has begun. If other messages waited for the disk too, every restart
// would pause some key for 280 ms or more. A message that is lost with a connection is sent again
// after 125 ms, so a single restart may take that much longer.
func TestRestartsOnSlowDisks(t *testing.T) {
	slow := func(_ int, c *chainmail.Config) { machine.Of(c).Disk = slowDisk(20 * time.Millisecond) }
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Durable: true, Config: slow})
		for i := range c.Len() {
			p := startWriters(c, 32)
			time.Sleep(200 * time.Millisecond)
			c.Stop(i)
			time.Sleep(200 * time.Millisecond)
			c.Restart(i)
			c.Settle()
			time.Sleep(200 * time.Millisecond)
			if p.end(t, fmt.Sprintf("m%d restarts", i), 2*maxRestartPause); p.longest <= maxRestartPause {
				return
			}
		}
		t.Errorf("each restart paused keys for more than %s", maxRestartPause)
	})
}

// maxRestartPause is the longest pause that docs/concepts/guarantees.md promises for a planned restart.
const maxRestartPause = 200 * time.Millisecond

// maxClose is the longest time that Node.Close may take, as its comment promises.
const maxClose = 5 * time.Second

// TestComesBackAfterRemoval removes a member while it runs or while it is down, and starts it again
// with its old directory. It is a standby, because an operator has removed it. When it joins the
// ring again, nothing is lost, and no deleted key returns.
func TestComesBackAfterRemoval(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	for _, durable := range []bool{true, false} {
		for name, remove := range map[string]func(c *chainmailtest.Cluster){
			"left":    func(c *chainmailtest.Cluster) { c.Remove(1) },
			"stopped": func(c *chainmailtest.Cluster) { c.Stop(1); c.Remove(1) },
			"killed":  func(c *chainmailtest.Cluster) { c.Kill(1); c.Remove(1) },
		} {
			t.Run(fmt.Sprintf("%s durable %t", name, durable), func(t *testing.T) {
				testenv.VirtualTime(t, func(t *testing.T) {
					c := chainmailtest.New(t, chainmailtest.Options{Durable: durable, Members: 4})
					kv := c.Node(0).KV()
					put := func(key, value string) {
						if _, err := kv.Put(t.Context(), key, []byte(value)); err != nil {
							t.Fatal(err)
						}
					}
					for k := range 30 {
						put(fmt.Sprint("key-", k), "old")
					}
					remove(c)
					for k := range 30 {
						if k%3 == 0 {
							kv.Delete(t.Context(), fmt.Sprint("key-", k))
						} else {
							put(fmt.Sprint("key-", k), "new")
						}
					}
					time.Sleep(time.Minute) // until the tombstones are garbage-collected
					c.Restart(1)
					ctx, done := context.WithTimeout(t.Context(), time.Minute)
					defer done()
					if err := c.Node(1).JoinRing(ctx); err != nil {
						t.Fatal(err)
					}
					if p := coordinator.Of(c.Node(1)).Placement(); len(p.Base) != 4 {
						t.Fatalf("got %s, want m1 on the ring again", p)
					}
					c.Settle()
					for k := range 30 {
						v, _, err := c.Node(1).KV().Get(t.Context(), fmt.Sprint("key-", k))
						if k%3 == 0 && !errors.Is(err, rpc.ErrNotFound) || k%3 > 0 && string(v) != "new" {
							t.Errorf("key-%d is %q, %v", k, v, err)
						}
					}
				})
			})
		}
	}
}

// TestComesBackAroundUnregistration removes a stopped member until its restart, and starts it before
// or just after it is unregistered. It gets its place on the ring back without another restart.
func TestComesBackAroundUnregistration(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	for _, durable := range []bool{true, false} {
		testenv.VirtualTime(t, func(t *testing.T) {
			c := chainmailtest.New(t, chainmailtest.Options{Durable: durable, Members: 4})
			placed := func(n int) {
				t.Helper()
				ctx, done := context.WithTimeout(t.Context(), time.Minute)
				defer done()
				co := coordinator.Of(c.Node(0))
				for p := co.Placement(); len(p.Base) != n || p.Running != nil; p = co.Placement() {
					select {
					case <-time.After(time.Millisecond):
					case <-ctx.Done():
						t.Fatalf("durable %t: the ring has not %d members: %s", durable, n, p)
					}
				}
			}
			for _, away := range []time.Duration{0, 10 * time.Millisecond, 100 * time.Millisecond, time.Second} {
				c.Stop(1)
				q := admin.ChangeRequest{Remove: []string{"m1"}, UntilRestart: true}
				if _, err := c.Node(0).Coordinator().Submit(t.Context(), q); err != nil {
					t.Fatal(err)
				}
				placed(3)
				time.Sleep(away)
				c.Restart(1)
				placed(4)
				c.Settle()
			}
		})
	}
}

// TestCloseFinishesWhatRuns stops the owner of a key while a handler runs there and asks another
// key. The caller still gets its answer.
func TestCloseFinishesWhatRuns(t *testing.T) {
	began := make(chan struct{})
	var home *chainmail.Node // of the handler
	typ := actor.NewType("slow", actor.Options[struct{ N int }]{})
	var slow *actor.Method[bool, int]
	slow = actor.Handle(typ, "slow", func(ctx context.Context, s *struct{ N int }, nested bool) (int, error) {
		s.N++
		if nested {
			return s.N, nil
		}
		close(began)
		time.Sleep(300 * time.Millisecond)
		_, err := slow.Ask(ctx, home, "other", true)
		return s.N, err
	})
	inBubble(t, chainmailtest.Options{Durable: true, Types: []actor.Registered{typ}}, func(t *testing.T, c *chainmailtest.Cluster) {
		owner := c.Owner("slow", "key")
		home = c.Node(owner)
		caller := c.Node((owner + 1) % 3)
		answer := make(chan error)
		go func() { _, err := slow.Ask(t.Context(), caller, "key", false); answer <- err }()
		<-began
		c.Stop(owner)
		if err := <-answer; err != nil {
			t.Error(err)
		}
		if _, err := slow.Ask(t.Context(), c.Node(owner), "key", true); !errors.Is(err, rpc.ErrClosed) {
			t.Errorf("a closed member answers %v", err)
		}
	})
}

// A member that does not answer stays marked as down, also if a member that has just started
// becomes the leader. Such a leader does not know yet who answers.
func TestSilentMemberStaysDown(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 5, Durable: true, Heartbeat: 200 * time.Millisecond})
		const silent = 4
		id, others := c.Node(silent).ID(), []int{0, 1, 2, 3}
		c.Pause(silent)
		leads := func(i int) bool { return coordinator.Of(c.Node(i)).IsLeader() }
		marked := uint64(0) // revision at which the silent member was marked; members that start may still see older ones
		down := func(i int) bool {
			p := coordinator.Of(c.Node(i)).Placement()
			m, _ := p.Member(id)
			return m.Down || p.Revision < marked
		}
		// watch checks the placements for the duration d. It returns the leader, or -1 if there is
		// none besides old.
		watch := func(d time.Duration, old int) (leader int) {
			for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
				for _, i := range others {
					if !down(i) {
						t.Fatalf("member %d sees the silent member as up", i)
					}
				}
			}
			return slices.IndexFunc(others, func(i int) bool { return i != old && leads(i) })
		}
		up := func(i int) bool { return !down(i) }
		for end := time.Now().Add(time.Minute); slices.ContainsFunc(others, up); time.Sleep(10 * time.Millisecond) {
			if time.Now().After(end) {
				t.Fatal("the silent member is not marked as down")
			}
		}
		marked = coordinator.Of(c.Node(0)).Placement().Revision
		fresh := 0 // leaders that had just started
		for round := range 12 {
			started := round % len(others)
			c.Restart(started)
			leader := watch(time.Duration(1+round%4)*200*time.Millisecond, started)
			if leader < 0 {
				continue
			}
			c.Kill(leader)
			if watch(4*time.Second, leader) == started {
				fresh++
			}
			c.Restart(leader)
			watch(4*time.Second, -1)
		}
		if fresh == 0 {
			t.Error("no member has led just after its start, so this tests nothing")
		}
	})
}
