// Raft draws its timeouts from the default source, which the runtime lets nobody seed unless it is
// told so.
//go:debug randseednop=0

package coordinator

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	oldrand "math/rand"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"go.uber.org/goleak"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/test/testenv"
)

// The tests of this file run real Raft nodes with production's timeouts on a virtual clock. In a
// bubble of testing/synctest, time advances when every goroutine waits. The members' network
// (network_test.go) consists of channels and net.Pipe, which work in a bubble, and the stores are
// in memory. So neither Raft nor the coordinator needs changes for the tests.
//
// The seed determines the faults, their times and Raft's timeouts. It does not determine the order
// in which goroutines run. So a seed repeats almost the same run, but not always exactly.
var (
	virtualSeed = flag.Uint64("virtual.seed", 0,
		"run the tests under virtual time with this seed alone; 0: several, from CHAINMAIL_SEED on")
	virtualRuns   = flag.Int("virtual.runs", 5, "seeds for each test under virtual time")
	virtualCloses = flag.Int("virtual.closes", 200, "random instants at which members are closed")
)

const (
	virtualPatience   = 30 * time.Minute
	virtualLife       = 24 * time.Hour
	virtualCloseLimit = 10 * time.Second
)

// virtual runs f under virtual time, once for each seed.
func virtual(t *testing.T, runs int, f func(c *cluster, r *rand.Rand)) {
	switch {
	case *virtualSeed != 0:
		runs = 1
	case testing.Short():
		runs = (runs + 7) / 8
	case !testenv.Soak:
		runs = (runs + 3) / 4
	}
	first := cmp.Or(*virtualSeed, testenv.Seed(t))
	for seed := first; seed < first+uint64(runs); seed++ {
		ok := t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			t.Logf("again with -run '^%s$' -virtual.seed %d", t.Name(), seed)
			oldrand.Seed(int64(seed)) //lint:ignore SA1019 the only way to set the seed of Raft's timeouts
			before := goleak.IgnoreCurrent()
			testenv.VirtualTime(t, func(t *testing.T) {
				f(makeCluster(t, defaultHeartbeat, 50*time.Millisecond, virtualPatience, virtualLife), rand.New(rand.NewPCG(seed, 0)))
			})
			if err := goleak.Find(before); err != nil { // the bubble has found those that wait for ever
				t.Error(err)
			}
		})
		if !ok {
			return
		}
	}
}

// production sets the timeouts of a configuration without any.
func production(cfg *Config) {
	cfg.Heartbeat, cfg.DownAfter = 0, 0
}

// grown starts a cluster of members on the ring, with production's timeouts.
func (c *cluster) grown(ids ...string) {
	c.t.Helper()
	c.grownWith(func(cfg *Config) { cfg.RemoveDownAfter = 5 * time.Minute }, ids...)
}

// grownWith is like grown, but set changes the configuration of each member.
func (c *cluster) grownWith(set func(*Config), ids ...string) {
	c.t.Helper()
	for _, id := range ids {
		c.start(id, func(cfg *Config) { production(cfg); set(cfg) })
	}
	if err := c.members[ids[0]].Bootstrap(c.ctx, voters(ids...), false); err != nil {
		c.t.Fatal(err)
	}
	c.placed(ids...)
	c.eventually("all know the leader", func() bool {
		l := c.leader().id
		for _, m := range c.members {
			if m.Status().LeaderID != l {
				return false
			}
		}
		return true
	})
	c.awaitVotes(len(ids))
}

// pass lets time pass.
func (c *cluster) pass(d time.Duration) { c.sleepUntil(time.Now().Add(d)) }

// within waits for a condition and fails if that takes less or more time than it should.
func (c *cluster) within(minimum, maximum time.Duration, what string, ok func() bool) {
	c.t.Helper()
	at := time.Now()
	c.eventually(what, ok)
	if d := time.Since(at); d < minimum || d > maximum {
		c.t.Errorf("%s: after %s, not %s to %s", what, d, minimum, maximum)
	}
}

func (c *cluster) isDown(id string) bool { m, _ := c.leaderPlacement().Member(id); return m.Down }

// names returns the first n members' names.
func names(n int) []string { return []string{"a", "b", "c", "d", "e"}[:n] }

// any returns a random member.
func (c *cluster) any(r *rand.Rand) *member {
	var ids []string
	for id := range c.members {
		ids = append(ids, id)
	}
	slices.Sort(ids)
	return c.members[ids[r.IntN(len(ids))]]
}

// TestVirtualDetector silences members and brings them back. They must be marked down after
// down_after of silence and not before, and up again soon after they are heard.
func TestVirtualDetector(t *testing.T) {
	testenv.SkipIfShort(t)
	virtual(t, *virtualRuns, func(c *cluster, r *rand.Rand) {
		c.grown(names(3 + r.IntN(3))...)
		// A leader first waits until each member has answered a heartbeat or failed to.
		settle := max(defaultDownAfter, 2*defaultHeartbeat) + leaderInterval
		c.pass(settle)
		for range 4 {
			m := c.any(r)
			if r.IntN(2) == 0 {
				c.net.setMute() // packets are lost, instead of refused
			}
			led := m.IsLeader()
			c.net.isolate(addrOf(m.id))
			if brief := r.IntN(3) == 0; brief && !led {
				c.pass(defaultDownAfter / 3)
				c.net.heal(addrOf(m.id))
				for end := time.Now().Add(2 * defaultDownAfter); time.Now().Before(end); c.pass(leaderInterval) {
					if c.isDown(m.id) {
						c.t.Fatalf("%s was silent for %s and is marked down", m.id, defaultDownAfter/3)
					}
				}
				continue
			}
			// The next heartbeat is sent within a fifth of its timeout, and must fail first.
			maximum := defaultHeartbeat/5 + defaultHeartbeat + defaultDownAfter + 2*leaderInterval
			if led {
				maximum += 4*defaultHeartbeat + settle // and until another leads, and knows enough
			}
			c.within(defaultDownAfter-defaultHeartbeat, maximum, m.id+" is marked down",
				func() bool { return c.leaderOfRest(m.id).down(m.id) })
			c.pass(time.Duration(r.Int64N(int64(time.Minute))))
			c.net.heal(addrOf(m.id))
			c.within(0, 2*defaultHeartbeat+settle, m.id+" is up again", func() bool { return !c.isDown(m.id) })
			c.within(0, 2*defaultHeartbeat, "all follow", func() bool {
				at := c.leaderPlacement().Revision
				for _, x := range c.members {
					if x.Placement().Revision != at {
						return false
					}
				}
				return true
			})
			c.pass(settle)
		}
	})
}

// TestVirtualRedialEnds sends the log to a member that is cut off. The attempt must go on until the
// leader has a reason to give up, and must end then.
func TestVirtualRedialEnds(t *testing.T) {
	for name, reason := range map[string]func(c *cluster, leader *member, id string){
		"removed": func(_ *cluster, l *member, id string) { l.raft.RemoveServer(raft.ServerID(id), 0, 0) },
		"deposed": func(c *cluster, l *member, _ string) { c.net.isolate(addrOf(l.id)) },
	} {
		virtual(t, 1, func(c *cluster, _ *rand.Rand) {
			c.grown(names(3)...)
			l, id := c.leader(), c.follower().id
			c.net.isolate(addrOf(id))
			c.eventually(id+" is marked down", func() bool { return l.down(id) })
			ended := make(chan error, 1)
			go func() {
				req := &raft.AppendEntriesRequest{Term: l.raft.CurrentTerm(), PrevLogEntry: 1}
				sender := redialing{serialTransport{l.netTransport, nil}, l.local}
				ended <- sender.AppendEntries(raft.ServerID(id), "", req, new(raft.AppendEntriesResponse))
			}()
			if c.pass(10 * defaultHeartbeat); len(ended) > 0 {
				c.t.Fatalf("the attempt has ended without a reason: %v", <-ended)
			}
			reason(c, l, id)
			c.within(0, 3*defaultHeartbeat, name+": the attempt ends", func() bool { return len(ended) > 0 })
		})
	}
}

// TestVirtualComesBack brings back a member that was down, or nearly so. It must not be marked down
// again before its first heartbeat. Otherwise its keys would move there, away and there again.
func TestVirtualComesBack(t *testing.T) {
	virtual(t, *virtualRuns, func(c *cluster, r *rand.Rand) {
		dirs := map[string]string{}
		begin := func(id string) *member {
			return c.start(id, func(cfg *Config) { production(cfg); cfg.DataDir = dirs[id] })
		}
		for _, id := range names(3) {
			dirs[id] = c.t.TempDir()
			begin(id)
		}
		if err := c.members["a"].Bootstrap(c.ctx, voters(names(3)...), false); err != nil {
			c.t.Fatal(err)
		}
		c.placed(names(3)...)
		for range 3 {
			c.pass(max(defaultDownAfter, 2*defaultHeartbeat) + leaderInterval)
			l, m := c.leader(), c.follower()
			at := l.Placement().Revision
			m.kill()
			if r.IntN(3) == 0 {
				c.pass(defaultDownAfter - time.Duration(r.Int64N(int64(time.Second))))
			} else {
				c.eventually(m.id+" is marked down", func() bool { return l.down(m.id) })
				c.pass(time.Duration(r.Int64N(int64(30 * time.Second))))
			}
			back := begin(m.id)
			if err := back.registerAs(c.ctx, back.inc); err != nil { // as every member does when it starts
				c.t.Fatal(err)
			}
			c.pass(defaultDownAfter + 2*defaultHeartbeat)
			if l != c.leader() {
				continue // the next one knows nothing of the one before
			}
			marked, was := 0, false
			for at++; at <= l.Placement().Revision; at++ {
				x, _ := l.fsm.at(at).Member(m.id)
				if x.Down && !was {
					marked++
				}
				was = x.Down
			}
			if was || marked > 1 {
				c.t.Errorf("%s was taken for down %d times, and is: %t", m.id, marked, was)
			}
		}
	})
}

// leaderOfRest returns the leader of the members that are not cut off.
func (c *cluster) leaderOfRest(cut string) *member {
	var out *member
	c.eventually("a leader beside "+cut, func() bool {
		for _, m := range c.members {
			if m.id != cut && m.IsLeader() && m.verifyLeader(c.ctx) == nil {
				out = m
			}
		}
		return out != nil
	})
	return out
}

func (m *member) down(id string) bool { x, _ := m.Placement().Member(id); return x.Down }

// TestVirtualChange runs a change of three steps through all its stages while the leader is lost
// again and again.
func TestVirtualChange(t *testing.T) {
	virtual(t, *virtualRuns, func(c *cluster, r *rand.Rand) {
		c.grown("a", "b", "c")
		c.join("d", "e")
		for _, m := range c.members {
			m.setSlow(time.Duration(r.Int64N(int64(4 * time.Second))))
		}
		ctx, done := context.WithCancel(c.ctx)
		var seen stages
		watched := make(chan struct{})
		go func() { defer close(watched); seen.watch(ctx, c.members["d"].Coordinator) }()
		ch := c.submit(c.any(r), admin.ChangeRequest{Add: []string{"d", "e"}, Remove: []string{"a"}, Key: "k"})
		if ch.Steps != 3 {
			c.t.Fatalf("%d steps are planned: %+v", ch.Steps, ch)
		}
		ended := func() bool {
			h, ok := findChange(c.leaderPlacement(), ch.ID)
			return ok && h.Outcome != membership.Running
		}
		for lost := 0; !ended(); lost++ {
			l := c.leader()
			if lost > 20 {
				c.pass(defaultHeartbeat)
				continue
			}
			c.net.isolate(addrOf(l.id))
			again := c.submit(c.leaderOfRest(l.id), admin.ChangeRequest{Add: []string{"d", "e"}, Remove: []string{"a"}, Key: "k"})
			if again.ID != ch.ID {
				c.t.Fatalf("the same key gave %s and %s", ch.ID, again.ID)
			}
			c.pass(time.Duration(r.Int64N(int64(3 * time.Second))))
			c.net.heal(addrOf(l.id))
			c.pass(time.Duration(r.Int64N(int64(3 * time.Second))))
		}
		c.placed("b", "c", "d", "e")
		done()
		<-watched
		seen.check(c.t)
		if h, _ := findChange(c.leaderPlacement(), ch.ID); h.Outcome != membership.Done || h.StepDone != 3 {
			c.t.Errorf("the change ended as %+v", h)
		}
	})
}

// stages are the placements that a member has gone through.
type stages struct{ all []*membership.Placement }

func (s *stages) watch(ctx context.Context, c *Coordinator) {
	w := c.Watch()
	defer w.Close()
	for {
		select {
		case p := <-w.C():
			s.all = append(s.all, p)
		case <-ctx.Done():
			return
		}
	}
}

// check verifies that versions only grew, that adjacent rings differ by one member, and that no
// step skipped a stage. A watcher may miss placements but must not go back.
func (s *stages) check(t *testing.T) {
	t.Helper()
	steps := map[string]membership.Stage{}
	for i, p := range s.all {
		if i > 0 && (p.Revision <= s.all[i-1].Revision || p.Version < s.all[i-1].Version) {
			t.Errorf("%s came after %s", p, s.all[i-1])
		}
		if d := len(p.Base) - len(p.Next); p.Stage != membership.StageStable && d != 1 && d != -1 {
			t.Errorf("a step of %d members: %s", d, p)
		}
		step := membership.SetString(p.Base) + "->" + membership.SetString(p.Next)
		missed := i > 0 && p.Revision > s.all[i-1].Revision+1
		down := slices.ContainsFunc(p.Members, func(m membership.Member) bool { return m.Down })
		if p.Stage < steps[step] && !missed && !down { // a step goes back to copy when one of its members goes down
			t.Errorf("the step %s went back to %s", step, p.Stage)
		}
		steps[step] = p.Stage
	}
	for _, want := range []string{"{a,b,c}->{a,b,c,d}", "{a,b,c,d}->{a,b,c,d,e}", "{a,b,c,d,e}->{b,c,d,e}"} {
		if steps[want] != membership.StageSwitch {
			t.Errorf("the step %s was seen last at %s", want, steps[want])
		}
	}
}

// TestVirtualDeadlines calls members that cannot get an answer. Each call must wait exactly as long
// as its context allows, and then report whether anything may have happened. A waiting call must be
// answered as soon as there is a leader.
func TestVirtualDeadlines(t *testing.T) {
	virtual(t, *virtualRuns, func(c *cluster, r *rand.Rand) {
		c.grown("a", "b", "c")
		left := c.any(r)
		led := left.IsLeader()
		for _, m := range c.members {
			c.net.isolate(addrOf(m.id)) // nobody reaches anybody
		}
		synctest.Wait() // a heartbeat that is under way confirms a leader, too
		wait := time.Second + time.Duration(r.Int64N(int64(time.Minute)))
		calls := map[string]func(context.Context) error{
			"set limits": func(ctx context.Context) error { return left.SetLimits(ctx, membership.Limits{Rate: 5}) },
			"submit": func(ctx context.Context) error {
				_, err := left.Submit(ctx, admin.ChangeRequest{Remove: []string{"a"}})
				return err
			},
			"placement": func(ctx context.Context) error { _, err := left.LeaderPlacement(ctx); return err },
			"pause":     func(ctx context.Context) error { _, err := left.Pause(ctx, ""); return err },
			"depart":    func(ctx context.Context) error { return left.ReportDrained(ctx, left.inc, 1) },
		}
		if led { // a leader needs nobody to refuse the departure of a voter
			delete(calls, "depart")
		}
		var wg sync.WaitGroup
		for name, call := range calls {
			wg.Go(func() {
				ctx, done := context.WithTimeout(c.ctx, wait)
				defer done()
				at := time.Now()
				err := call(ctx)
				if d := time.Since(at); !errors.Is(err, context.DeadlineExceeded) || d != wait {
					c.t.Errorf("%s on %s (leads: %v): %v after %s, not after %s", name, left.id, led, err, d, wait)
				}
				if writes := name == "set limits" || name == "submit" || name == "depart"; errors.Is(err, ErrUnknownOutcome) && !writes {
					c.t.Errorf("%s on %s (leads: %v): %v, but nothing can have happened", name, left.id, led, err)
				}
			})
		}
		wg.Wait()
		held := make(chan error, 1)
		go func() { held <- left.SetLimits(c.ctx, membership.Limits{Rate: 6}) }()
		c.pass(time.Minute)
		for _, m := range c.members {
			c.net.heal(addrOf(m.id))
		}
		at := time.Now()
		if err := <-held; err != nil || time.Since(at) > 6*defaultHeartbeat {
			c.t.Errorf("a command that waited: %v, %s after the others are back", err, time.Since(at))
		}
	})
}

// TestVirtualPause pauses a change that could advance. It must not advance for a long time, even if
// the leader changes, and must continue when it is resumed.
func TestVirtualPause(t *testing.T) {
	testenv.SkipIfShort(t)
	virtual(t, *virtualRuns, func(c *cluster, r *rand.Rand) {
		c.grown("a", "b", "c")
		c.join("d")
		for _, m := range c.members {
			m.setSilent(true)
		}
		ch := c.submit(c.any(r), admin.ChangeRequest{Add: []string{"d"}})
		if _, err := c.any(r).Pause(c.ctx, ""); err != nil {
			c.t.Fatal(err)
		}
		for _, m := range c.members {
			m.setSilent(false)
		}
		c.eventually("d has reported", func() bool { return len(membership.Waiting(c.leaderPlacement())) == 0 })
		at := c.leaderPlacement().Version
		for range 3 {
			c.pass(time.Duration(r.Int64N(int64(3 * time.Minute))))
			l := c.leader()
			c.net.isolate(addrOf(l.id))
			c.leaderOfRest(l.id)
			c.net.heal(addrOf(l.id))
		}
		if p := c.leaderPlacement(); p.Version != at || p.Running == nil || !p.Running.Paused {
			c.t.Errorf("a paused change went on from version %d: %s", at, p)
		}
		if _, err := c.any(r).Resume(c.ctx, ch.ID); err != nil {
			c.t.Fatal(err)
		}
		c.within(0, time.Minute, "the change ends", func() bool {
			h, _ := findChange(c.leaderPlacement(), ch.ID)
			return h.Outcome == membership.Done
		})
	})
}

// TestVirtualRemoveDown kills a member permanently. It must be removed after remove_down_after. A
// member that returns in time must stay.
func TestVirtualRemoveDown(t *testing.T) {
	testenv.SkipIfShort(t)
	after := 5 * time.Minute // the default
	if !testenv.Nightly {
		after = time.Minute
	}
	virtual(t, *virtualRuns, func(c *cluster, r *rand.Rand) {
		c.grownWith(func(cfg *Config) { cfg.RemoveDownAfter = after }, "a", "b", "c", "d")
		m := c.any(r)
		c.net.isolate(addrOf(m.id))
		c.pass(after - 10*time.Second)
		c.net.heal(addrOf(m.id))
		c.pass(after)
		if p := c.leaderPlacement(); len(p.Base) != 4 || p.Running != nil {
			c.t.Fatalf("%s was back in time, and is removed: %s", m.id, p)
		}
		m = c.any(r)
		led := m.IsLeader()
		m.kill()
		c.forget(m.id)
		maximum := after + defaultHeartbeat + time.Second
		if led {
			maximum += 6 * defaultHeartbeat // another has to lead first
		}
		c.within(after-defaultHeartbeat, maximum, m.id+" is being removed", func() bool {
			return !membership.In(c.leaderPlacement().Target, m.id)
		})
		c.within(0, time.Minute, m.id+" is forgotten", func() bool {
			_, listed := c.leaderPlacement().Member(m.id)
			return !listed && !slices.ContainsFunc(c.leader().Status().Servers, func(s Server) bool { return s.ID == m.id })
		})
	})
}

// TestVirtualClose closes members at random times while a change and other calls run and some
// members are cut off.
func TestVirtualClose(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	virtual(t, *virtualCloses, func(c *cluster, r *rand.Rand) {
		ids := names(3 + r.IntN(3))
		all := addrs(ids...)
		expect := len(ids) * (len(ids) % 2) // an even number is bootstrapped by hand
		for _, id := range ids {
			c.start(id, func(cfg *Config) { production(cfg); cfg.BootstrapExpect, cfg.RetryJoin = expect, all })
		}
		if expect == 0 {
			if err := c.members["a"].Bootstrap(c.ctx, voters(ids...), true); err != nil {
				c.t.Fatal(err)
			}
		}
		ctx, done := context.WithCancel(c.ctx)
		var calls sync.WaitGroup
		for _, m := range c.members {
			for _, call := range m.calls(ctx, all) {
				pause := time.Duration(300+r.IntN(5000)) * time.Millisecond
				calls.Go(func() {
					for m.ctx.Err() == nil && ctx.Err() == nil {
						call()
						m.sleep(ctx, pause)
					}
					call() // once more after the end
				})
			}
		}
		c.pass(time.Duration(r.Int64N(int64(15 * time.Second))))
		if r.IntN(3) == 0 {
			c.net.isolate(addrOf(c.any(r).id))
			if r.IntN(2) == 0 {
				c.net.setMute()
			}
			c.pass(time.Duration(r.Int64N(int64(8 * time.Second))))
		}
		var wg sync.WaitGroup
		for _, m := range c.members {
			later := time.Duration(r.Int64N(int64(3*time.Second))) * time.Duration(r.IntN(2))
			wg.Go(func() {
				c.pass(later)
				at := time.Now()
				m.close()
				if d := time.Since(at); d > virtualCloseLimit {
					c.t.Errorf("%s closed after %s", m.id, d)
				}
			})
		}
		wg.Wait()
		done()
		calls.Wait() // a call without an answer stops the bubble
	})
}

// calls are the calls that others may make to a member at any time.
func (m *member) calls(ctx context.Context, all []string) []func() error {
	return []func() error{
		func() error { _, err := m.LeaderPlacement(ctx); return err },
		func() error { return m.SetLimits(ctx, membership.Limits{Rate: time.Now().UnixNano()}) },
		func() error { return m.verifyLeader(ctx) },
		func() error { return m.Join(ctx, all) },
		func() error { _, err := m.Submit(ctx, admin.ChangeRequest{Remove: []string{m.id}}); return err },
		func() error { m.Status(); m.Placement(); return m.TransferLeadership() },
	}
}
