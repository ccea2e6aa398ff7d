package inprocess

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/kv"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/internal/machine"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

const twoDays = 48 * time.Hour

// steppedClock is a wall clock that a test sets.
type steppedClock struct{ offset atomic.Int64 }

func (*steppedClock) Now() time.Time        { return time.Now() }
func (c *steppedClock) Wall() time.Time     { return time.Now().Add(time.Duration(c.offset.Load())) }
func (c *steppedClock) set(d time.Duration) { c.offset.Store(int64(d)) }

// alarmState is the state of an actor that counts its calls and its reminders.
type alarmState struct{ Calls, Rings int }

// alarmReport is what an alarm answers.
type alarmReport struct {
	Calls, Rings int
	Member       string
	Now          time.Time
	Token        uint64 // only from set
}

// alarmType has the methods of a type of alarms.
type alarmType struct {
	typ  *actor.Type[alarmState]
	set  *actor.Method[time.Duration, alarmReport]
	look *actor.Method[actor.None, alarmReport]
}

func newAlarmType(name string, o actor.Options[alarmState]) alarmType {
	typ := actor.NewType(name, o)
	report := func(ctx context.Context, s *alarmState, _ actor.None) (alarmReport, error) {
		return alarmReport{s.Calls, s.Rings, actor.Current(ctx).Member(), actor.Now(ctx), 0}, nil
	}
	ring := actor.Handle(typ, "ring", func(_ context.Context, s *alarmState, _ actor.None) (actor.None, error) {
		s.Rings++
		return actor.None{}, nil
	})
	set := actor.Handle(typ, "set", func(ctx context.Context, s *alarmState, after time.Duration) (alarmReport, error) {
		s.Calls++
		r, _ := report(ctx, s, actor.None{})
		r.Token = actor.Current(ctx).NextToken()
		return r, actor.Remind(ctx, "ring", r.Now.Add(after), 0, ring, actor.None{})
	})
	return alarmType{typ, set, actor.Query(typ, "look", report)}
}

var (
	movableAlarms = newAlarmType("alarm", actor.Options[alarmState]{TTL: 24 * time.Hour})
	pinnedAlarms  = newAlarmType("pinned-alarm", actor.Options[alarmState]{TTL: 24 * time.Hour, Pinned: true})
)

// clockedCluster is a cluster whose members have clocks of their own.
type clockedCluster struct {
	*chainmailtest.Cluster
	t      *testing.T
	clocks [5]steppedClock
	keys   []string // written by write
	writes int
}

// withClocks runs f on a cluster whose first clocks have the given offsets from the start.
func withClocks(t *testing.T, o chainmailtest.Options, offsets []time.Duration, f func(c *clockedCluster)) {
	t.Helper()
	c := new(clockedCluster)
	for i, d := range offsets {
		c.clocks[i].set(d)
	}
	o.Types = []actor.Registered{movableAlarms.typ, pinnedAlarms.typ}
	o.Latency = time.Millisecond // so that a comparison takes time
	o.Config = func(i int, cfg *chainmail.Config) { machine.Of(cfg).Clock = &c.clocks[i] }
	testenv.VirtualTime(t, func(t *testing.T) {
		c.t = t
		c.Cluster = chainmailtest.New(t, o)
		f(c)
	})
}

func (c *clockedCluster) setAll(d time.Duration) {
	for i := range c.clocks {
		c.clocks[i].set(d)
	}
}

// write stores values that expire after a day, and alarms that ring after an hour, all at once.
func (c *clockedCluster) write() {
	var wg sync.WaitGroup
	for range 12 {
		c.writes++
		key := fmt.Sprint("k", c.writes)
		c.keys = append(c.keys, key)
		wg.Go(func() {
			_, err := c.Any().KV().Put(c.t.Context(), key, nil, kv.WithTTL(24*time.Hour))
			_, setErr := movableAlarms.set.Ask(c.t.Context(), c, key, time.Hour, rpc.WithIdempotencyKey("first"))
			if err := errors.Join(err, setErr); err != nil {
				c.t.Errorf("write %s: %v", key, err)
			}
		})
	}
	wg.Wait()
}

// wantUnharmed checks that nothing of write has expired, rung or been forgotten. It returns the owners.
func (c *clockedCluster) wantUnharmed() (owners []string) {
	c.t.Helper()
	ctx := c.t.Context()
	for _, key := range c.keys {
		if _, _, err := c.Any().KV().Get(ctx, key); err != nil {
			c.t.Errorf("get %s: %v", key, err)
		}
		must(movableAlarms.set.Ask(ctx, c, key, time.Hour, rpc.WithIdempotencyKey("first")))
		r := must(movableAlarms.look.Ask(ctx, c, key, actor.None{}))
		if r.Calls != 1 || r.Rings != 0 || time.Since(r.Now).Abs() > time.Second {
			c.t.Errorf("alarm %s: got %+v, want one call, no ring and the time %s", key, r, time.Now())
		}
		owners = append(owners, r.Member)
	}
	if n := c.listed(); n != len(c.keys) {
		c.t.Errorf("a list has %d keys, want %d", n, len(c.keys))
	}
	return owners
}

func (c *clockedCluster) listed() int {
	return len(must(member.Of(c.Any()).List(c.t.Context(), raw.ListQuery{Type: "kv", Limit: 100})).Items)
}

// wantYielding checks that member i is ready, and that it owns no keys and is reported exactly if its clock is wrong.
func (c *clockedCluster) wantYielding(i int, isWrong bool) {
	c.t.Helper()
	c.Settle()
	if owners := c.wantUnharmed(); slices.Contains(owners, c.Node(i).ID()) == isWrong {
		c.t.Errorf("got the owners %v, although the clock of member %d is wrong: %t", owners, i, isWrong)
	}
	for _, m := range c.Node(i).Admin().Members(c.t.Context()) {
		if isOff := m.ClockOffset.Abs() > admin.MaxClockOffset; isOff != (isWrong && m.ID == c.Node(i).ID()) {
			c.t.Errorf("member %s: got the offset %s", m.ID, m.ClockOffset)
		}
	}
}

// The clock of the Raft leader jumps, and is corrected. Keys are written before, at the same instant, and later.
func TestClockJumpHarmsNothing(t *testing.T) {
	for _, members := range []int{2, 3} {
		for _, jump := range []time.Duration{twoDays, -twoDays} {
			t.Run(fmt.Sprint(members, " members ", jump), func(t *testing.T) {
				withClocks(t, chainmailtest.Options{Members: members}, nil, func(c *clockedCluster) {
					wrong := leaderOf(c.Cluster)
					c.write()
					must(member.Of(c.Node(wrong)).BeginSnapshot(c.t.Context()))
					c.clocks[wrong].set(jump)
					c.write()
					c.wantUnharmed()
					must(member.Of(c.Node(wrong)).BeginSnapshot(c.t.Context()))
					time.Sleep(3 * time.Second)
					c.write()
					c.wantYielding(wrong, true)
					c.clocks[wrong].set(0)
					time.Sleep(3 * time.Second)
					c.wantYielding(wrong, false)
					if got := coordinator.Of(c.Node(wrong)).Placement().Delivery.Snapshots; len(got) != 2 {
						c.t.Errorf("got the running snapshots %v, want two", got)
					}
				})
			})
		}
	}
}

// No step is large enough to count as a jump, and only one other member is up.
func TestClockDriftHarmsNothing(t *testing.T) {
	withClocks(t, chainmailtest.Options{}, nil, func(c *clockedCluster) {
		c.write()
		c.Stop(2)
		for step := range 100 {
			c.clocks[1].set(time.Duration(step) * 200 * time.Millisecond)
			time.Sleep(100 * time.Millisecond)
		}
		c.wantYielding(1, true)
	})
}

// A member starts with a wrong clock: as a founder, and again while only one other member is up.
func TestWrongClockFromTheStartHarmsNothing(t *testing.T) {
	for _, offset := range []time.Duration{twoDays, -twoDays} {
		t.Run(fmt.Sprint(offset), func(t *testing.T) {
			withClocks(t, chainmailtest.Options{Durable: true}, []time.Duration{offset}, func(c *clockedCluster) {
				c.write()
				c.Stop(2)
				c.Restart(0)
				c.Settle()
				c.write()
				time.Sleep(time.Second)
				c.wantYielding(0, true)
			})
		})
	}
}

// All members stop, and only two return at first. Member 1 has a wrong clock, and may have stopped days earlier.
// The right clock is a little behind.
func TestWrongClockAfterAllMembersRestart(t *testing.T) {
	testenv.SkipIfShort(t)
	for _, offset := range []time.Duration{twoDays, -twoDays} {
		t.Run(fmt.Sprint(offset), func(t *testing.T) {
			past := []time.Duration{-2 * twoDays, -2 * twoDays, -2 * twoDays}
			withClocks(t, chainmailtest.Options{Durable: true}, past, func(c *clockedCluster) {
				c.Kill(1)
				time.Sleep(3 * time.Second)
				c.setAll(0)
				c.write()
				time.Sleep(time.Second)
				c.Kill(0, 2)
				c.clocks[0].set(-5 * time.Second)
				c.clocks[1].set(offset)
				c.Restart(1, 0)
				c.write()
				c.clocks[0].set(0)
				c.Restart(2)
				time.Sleep(3 * time.Second)
				c.wantYielding(1, true)
			})
		})
	}
}

// Two founders have no majority. Whichever clock is wrong, its correction expires nothing.
func TestOneOfTwoFoundersHasWrongClock(t *testing.T) {
	// Either may be the leader, whose clock dates the first ring.
	for _, offsets := range [][]time.Duration{{0, twoDays}, {0, -twoDays}, {twoDays, 0}, {-twoDays, 0}} {
		t.Run(fmt.Sprint(offsets), func(t *testing.T) {
			withClocks(t, chainmailtest.Options{Members: 2}, offsets, func(c *clockedCluster) {
				c.write()
				c.setAll(0)
				time.Sleep(3 * time.Second)
				c.wantUnharmed()
			})
		})
	}
}

// Two clocks are never wrong at once, but a comparison can read both while they are.
func TestClocksAreWrongInTurn(t *testing.T) {
	withClocks(t, chainmailtest.Options{}, nil, func(c *clockedCluster) {
		c.write()
		c.Delay(0, 2, 150*time.Millisecond)
		for turn := range 30 {
			c.clocks[turn%3].set(twoDays)
			time.Sleep(100 * time.Millisecond * time.Duration(1+turn%2))
			c.clocks[turn%3].set(0)
		}
		c.Heal()
		c.wantUnharmed()
	})
}

// No other member can serve a pinned key. It goes by the cluster time, also while its member is cut off.
func TestPinnedKeyWithWrongClock(t *testing.T) {
	withClocks(t, chainmailtest.Options{}, nil, func(c *clockedCluster) {
		ctx, n := c.t.Context(), c.Node(1)
		key := "k@" + n.ID()
		must(pinnedAlarms.set.Ask(ctx, n, key, 10*time.Second))
		wantRings := func(want int) {
			c.t.Helper()
			if r := must(pinnedAlarms.look.Ask(ctx, n, key, actor.None{})); r.Calls != 1 || r.Rings != want {
				c.t.Errorf("got %+v, want one call and %d rings", r, want)
			}
		}
		c.clocks[1].set(twoDays)
		wantRings(0)
		c.Partition([]int{1}, []int{0, 2})
		c.clocks[1].set(2 * twoDays)
		time.Sleep(9 * time.Second)
		wantRings(0)
		time.Sleep(2 * time.Second)
		wantRings(1)
	})
}

// All clocks jump, as when a laptop wakes. The very next call goes by the new time.
func TestAllClocksJump(t *testing.T) {
	for _, members := range []int{1, 2, 3} {
		t.Run(fmt.Sprint(members, " members"), func(t *testing.T) {
			withClocks(t, chainmailtest.Options{Members: members}, nil, func(c *clockedCluster) {
				c.write()
				c.setAll(twoDays)
				if n := c.listed(); n != 0 {
					c.t.Errorf("a list has %d expired keys", n)
				}
				if r := must(movableAlarms.set.Ask(c.t.Context(), c, "new", time.Hour)); r.Token < uint64(r.Now.UnixMicro()) {
					c.t.Errorf("got %+v, want a token from the cluster time", r)
				}
				c.setAll(-twoDays)
				time.Sleep(time.Second)
				c.setAll(0)
				c.keys = nil
				c.write()
				time.Sleep(time.Second)
				c.wantYielding(0, false)
			})
		})
	}
}

// Without a majority, the median counts. Its member does not get all keys.
func TestAllClocksDiffer(t *testing.T) {
	withClocks(t, chainmailtest.Options{}, []time.Duration{twoDays, 0, -twoDays}, func(c *clockedCluster) {
		c.write()
		time.Sleep(3 * time.Second)
		if owners := slices.Compact(slices.Sorted(slices.Values(c.wantUnharmed()))); len(owners) != 3 {
			c.t.Errorf("got the owners %v, want all members", owners)
		}
	})
}

// A clock that stays while the majority jumps is the wrong one.
func TestClockStaysBehind(t *testing.T) {
	withClocks(t, chainmailtest.Options{}, []time.Duration{-twoDays, -twoDays, -twoDays}, func(c *clockedCluster) {
		c.clocks[0].set(0)
		c.clocks[1].set(0)
		time.Sleep(50 * time.Millisecond)
		c.write()
		time.Sleep(time.Second)
		c.wantYielding(2, true)
	})
}

// A hypervisor may stop both clocks of a machine. To that machine, its links are silent for a moment, and then all
// other clocks have jumped. Its keys are still active, and calls arrive before it has compared its clock.
func TestResumedMemberWritesByTheTimeOfItsQuorum(t *testing.T) {
	for _, jump := range []time.Duration{twoDays, -twoDays} {
		t.Run(fmt.Sprint(jump), func(t *testing.T) {
			withClocks(t, chainmailtest.Options{}, []time.Duration{-jump, -jump, -jump}, func(c *clockedCluster) {
				ctx, n := c.t.Context(), c.Node(0)
				var keys []string
				for i := 0; len(keys) < 6; i++ {
					if key := fmt.Sprint("k", i); c.Owner("alarm", key) == 0 {
						keys = append(keys, key)
						must(movableAlarms.set.Ask(ctx, n, key, time.Hour))
						must(movableAlarms.look.Ask(ctx, n, key, actor.None{}))
					}
				}
				c.Pause(0)
				time.Sleep(3 * time.Second)
				c.clocks[1].set(0)
				c.clocks[2].set(0)
				time.Sleep(50 * time.Millisecond)
				c.Resume(0)
				var wg sync.WaitGroup
				for i, key := range keys {
					wg.Go(func() {
						time.Sleep(time.Duration(i) * 500 * time.Microsecond)
						r, err := movableAlarms.set.Ask(ctx, n, key, time.Hour)
						if err != nil || time.Since(r.Now).Abs() > 5*time.Second {
							c.t.Errorf("alarm %s: got %+v, %v, want the time %s", key, r, err, time.Now())
						}
					})
				}
				wg.Wait()
			})
		})
	}
}
