package inprocess

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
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
	"chainmail/internal/disk"
	"chainmail/internal/member"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// sickCluster is a durable cluster in which the disk of one member gets a fault.
type sickCluster struct {
	*chainmailtest.Cluster
	disks
	t    *testing.T
	dirs map[int]string // data directories

	sick    int             // the member with the fault; at first a follower
	healthy *chainmail.Node // another follower
	rounds  int             // calls of grow
}

func newSickCluster(t *testing.T, members int) *sickCluster {
	c := &sickCluster{t: t, dirs: map[int]string{}}
	config := func(i int, cfg *chainmail.Config) {
		c.use(i, cfg)
		c.dirs[i] = cfg.DataDir
	}
	c.Cluster = chainmailtest.New(t, chainmailtest.Options{
		Members: members, Durable: true, Latency: time.Millisecond, Config: config})
	c.sick = (leaderOf(c.Cluster) + 1) % members
	c.healthy = c.Node((c.sick + 1) % members)
	c.grow(time.Second)
	return c
}

func (c *sickCluster) sickID() string { return c.Node(c.sick).ID() }

// keysPerRound is enough for each member to own some keys.
const keysPerRound = 12

// grow creates some keys and enlarges those of the last round. Each write must succeed in time.
func (c *sickCluster) grow(timeout time.Duration) {
	ctx, done := context.WithTimeout(c.t.Context(), timeout)
	defer done()
	errs := make([]error, 2*keysPerRound)
	var wg sync.WaitGroup
	for i := range errs {
		key := fmt.Sprint("k", c.rounds*keysPerRound+i)
		wg.Go(func() { _, errs[i] = c.healthy.KV().Put(ctx, key, make([]byte, 1000+100*c.rounds)) })
	}
	wg.Wait()
	for _, err := range errs {
		if err != nil {
			c.t.Errorf("round %d with a sick %s: %v", c.rounds, c.sickID(), err)
			break
		}
	}
	c.rounds++
}

func (c *sickCluster) storedBytes(i int) int64 { return member.Of(c.Node(i)).Store.Totals().Bytes }

// fill leaves a member less than the reserve of its disk, and waits until it has noticed.
func (c *sickCluster) fill(i int) {
	c.setFree(c.Node(i).ID(), diskReserveBytes-1)
	time.Sleep(300 * time.Millisecond)
}

// changeUntil submits a change, and returns when the placement is in the given stage.
func (c *sickCluster) changeUntil(q admin.ChangeRequest, stage membership.Stage) {
	if _, err := c.healthy.Coordinator().Submit(c.t.Context(), q); err != nil {
		c.t.Fatal(err)
	}
	c.awaitStage(stage)
}

func (c *sickCluster) awaitStage(stage membership.Stage) {
	inStage := func(p *membership.Placement) bool { return p.Stage == stage }
	if err := coordinator.Of(c.healthy).Await(withTimeout(c.t, time.Minute), inStage); err != nil {
		c.t.Fatalf("the change does not reach the stage %v: %v", stage, err)
	}
}

// slowDownChange delays the messages of the sick member, so that it notices a fault of its disk
// before the stage of a change ends.
func (c *sickCluster) slowDownChange() {
	for i := range c.Len() {
		if i != c.sick {
			c.Delay(c.sick, i, 100*time.Millisecond)
		}
	}
}

func (c *sickCluster) joinUntil(stage membership.Stage) {
	c.sick = c.Standby(1)[0]
	c.slowDownChange()
	c.changeUntil(admin.ChangeRequest{Add: []string{c.sickID()}}, stage)
}

func (c *sickCluster) leaveUntil(stage membership.Stage) {
	c.slowDownChange()
	c.changeUntil(admin.ChangeRequest{Remove: []string{c.sickID()}}, stage)
}

func (c *sickCluster) removeFiles(dir string) {
	if err := os.RemoveAll(filepath.Join(c.dirs[c.sick], dir)); err != nil {
		c.t.Fatal(err)
	}
}

// memberStates bring the sick member into each state of its life cycle.
var memberStates = []struct {
	name    string
	members int
	leaves  bool
	enter   func(*sickCluster)
}{
	{name: "leader", members: 3, enter: func(c *sickCluster) { c.sick = leaderOf(c.Cluster) }},
	{name: "joining-switch", members: 3, enter: func(c *sickCluster) { c.joinUntil(membership.StageSwitch) }},
	{name: "refilling", members: 3, enter: func(c *sickCluster) {
		c.Kill(c.sick)
		c.removeFiles("copies")
		c.slowDownChange()
		c.Restart(c.sick)
	}},
	{name: "follower", members: 3, enter: func(*sickCluster) {}},
	{name: "standby", members: 3, enter: func(c *sickCluster) { c.sick = c.Standby(1)[0] }},
	{name: "joining-copy", members: 3, enter: func(c *sickCluster) { c.joinUntil(membership.StageCopy) }},
	{name: "leader-of-change", members: 3, enter: func(c *sickCluster) {
		c.joinUntil(membership.StageCopy)
		c.sick = leaderOf(c.Cluster)
	}},
	{name: "leaving", members: 4, leaves: true, enter: func(c *sickCluster) { c.leaveUntil(membership.StageCopy) }},
	{name: "handing-over", members: 4, leaves: true, enter: func(c *sickCluster) {
		c.leaveUntil(membership.StageSwitch)
		c.awaitStage(membership.StageStable)
	}},
}

func slowWrites(d time.Duration) func(*sickCluster) {
	return func(c *sickCluster) { c.slow.Store(c.sickID(), delayWrites(d)) }
}

var diskFaults = []struct {
	name   string
	lasts  time.Duration
	inject func(*sickCluster)
}{
	{"full", 5 * time.Second, func(c *sickCluster) { c.fill(c.sick) }},
	{"slow-5s", 30 * time.Second, slowWrites(5 * time.Second)},
	{"no-space", 5 * time.Second, func(c *sickCluster) { c.setFree(c.sickID(), 0) }},
	{"deleted", 5 * time.Second, func(c *sickCluster) { c.removeFiles("copies") }},
	{"slow-1s", 20 * time.Second, slowWrites(time.Second)},
	{"slow-20s", 70 * time.Second, slowWrites(20 * time.Second)},
}

// TestSickMemberBlocksNoWrite gives a member each fault of a disk in each of its states. All keys
// must take writes, and the cluster must settle after the fault.
func TestSickMemberBlocksNoWrite(t *testing.T) {
	testenv.SkipIfShort(t)
	for _, fault := range diskFaults[:testenv.ByTier(0, 3, len(diskFaults))] {
		for _, state := range memberStates[:testenv.ByTier(0, 1, len(memberStates))] {
			t.Run(fault.name+"/"+state.name, func(t *testing.T) {
				testenv.VirtualTime(t, func(t *testing.T) {
					c := newSickCluster(t, state.members)
					state.enter(c)
					fault.inject(c)
					before := c.storedBytes(c.sick)
					for end := time.Now().Add(fault.lasts); time.Now().Before(end); time.Sleep(time.Second) {
						c.grow(3 * time.Second) // see docs/concepts/guarantees.md
					}
					if added := c.storedBytes(c.sick) - before; fault.name == "full" && added > keysPerRound*1000 {
						t.Errorf("the full member has stored %d more bytes", added)
					}
					c.slow.Clear()
					c.free.Clear()
					c.Heal()
					time.Sleep(fault.lasts / 3) // the last slow write ends
					if state.leaves {
						c.Kill(c.sick)
					} else if c.Node(c.sick).Err() != nil {
						c.Kill(c.sick)
						c.Restart(c.sick)
					}
					c.Settle()
					c.grow(time.Second)
				})
			})
		}
	}
}

// TestFullMemberKeepsReserveAndCatchesUp checks what a member with a full disk stores: no new data,
// but deletes, and everything once it has space.
func TestFullMemberKeepsReserveAndCatchesUp(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c := newSickCluster(t, 3)
		other := leaderOf(c.Cluster)
		c.fill(c.sick)
		before := c.storedBytes(c.sick)
		for range 3 {
			c.grow(time.Second)
		}
		c.fill(other)
		_, err := c.healthy.KV().Put(t.Context(), "new", []byte("x"))
		if !errors.Is(err, rpc.ErrOverloaded) || !strings.Contains(err.Error(), "disk") {
			t.Errorf("write with two full disks: got %v, want an overload that names a disk", err)
		}
		for i := range c.rounds * keysPerRound {
			if _, _, err := c.healthy.KV().Get(t.Context(), fmt.Sprint("k", i)); err != nil {
				t.Fatalf("read with two full disks: %v", err)
			}
		}
		c.setFree(c.Node(other).ID(), diskBytes)
		time.Sleep(10 * time.Second) // repairs get the time to store what they must not
		if got := c.storedBytes(c.sick); got > before*11/10 {
			t.Errorf("the full member stores %d bytes, want about %d", got, before)
		}

		for i := range 2 * keysPerRound { // it has missed a write to half of them
			if _, err := c.healthy.KV().Delete(t.Context(), fmt.Sprint("k", i)); err != nil {
				t.Fatal(err)
			}
		}
		untilWithin(t, time.Second, "the full member applies the deletes", func() bool {
			return c.storedBytes(c.sick) <= before/4
		})

		c.free.Clear()
		untilWithin(t, 15*time.Second, "the member stores as much as the others", func() bool {
			return c.storedBytes(c.sick) == c.storedBytes(other)
		})
	})
}

// TestMemberEndsWithoutItsFiles takes directories away from a running member. It must acknowledge
// no write to them, and end even if it is idle.
func TestMemberEndsWithoutItsFiles(t *testing.T) {
	rename := func(dir string) error { return os.Rename(dir, dir+".was") }
	replace := func(dir string) error { return errors.Join(rename(dir), os.CopyFS(dir, os.DirFS(dir+".was"))) }
	put := func(ctx context.Context, n *chainmail.Node) error {
		_, err := n.KV().Put(ctx, "k0", nil)
		return err
	}
	propose := func(ctx context.Context, n *chainmail.Node) error {
		return coordinator.Of(n).SetLimits(ctx, membership.Limits{Rate: 1 << 30})
	}
	for name, x := range map[string]struct {
		dir    string
		damage func(dir string) error
		write  func(context.Context, *chainmail.Node) error
	}{
		"store deleted":          {"copies", os.RemoveAll, put},
		"store replaced, idle":   {"copies", replace, nil},
		"Raft log replaced":      {"raft", replace, propose},
		"Raft log deleted, idle": {"raft", os.RemoveAll, nil},
		"data directory renamed": {"", rename, put},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				c := newSickCluster(t, 1)
				n := c.Node(0)
				time.Sleep(time.Minute) // until no background work is left
				if err := x.damage(filepath.Join(c.dirs[0], x.dir)); err != nil {
					t.Fatal(err)
				}
				ctx, done := context.WithTimeout(t.Context(), 3*time.Second)
				defer done()
				if x.write != nil && x.write(ctx, n) == nil {
					t.Error("a write was acknowledged")
				}
				select {
				case <-n.Done():
				case <-ctx.Done():
				}
				if err := n.Err(); !errors.Is(err, disk.ErrUnlinked) {
					t.Errorf("the member's error: got %v, want %v", err, disk.ErrUnlinked)
				}
				c.Kill(0)
			})
		})
	}
}

// TestSlowDiskUnderLoad writes faster than the disk of one member can. Its backlog must not hold up
// the keys that it owns.
func TestSlowDiskUnderLoad(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	for _, took := range []time.Duration{5 * time.Second, time.Second, 20 * time.Second} {
		t.Run(took.String(), func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				c := newSickCluster(t, 3)
				slowWrites(took)(c)
				for end := time.Now().Add(3 * took); time.Now().Before(end); time.Sleep(time.Second) {
					c.grow(3 * time.Second) // meanwhile the watchdog extends its timeout
				}
				value := make([]byte, 1<<20)
				for i := range 40 { // more than twice the backlog at which the engine blocks
					ctx, done := context.WithTimeout(t.Context(), 700*time.Millisecond)
					if _, err := c.healthy.KV().Put(ctx, fmt.Sprint("k", i%keysPerRound), value); err != nil {
						t.Error(err)
					}
					done()
				}
				c.slow.Clear()
				time.Sleep(took)
			})
		})
	}
}

// TestRefusedHandlerRunsOnce lets a full disk refuse the changes of a handler that has called another
// key. The outcome is unknown then, but a retry would only repeat that call.
func TestRefusedHandlerRunsOnce(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		type state struct{ Text string }
		var runs atomic.Int32
		var c *chainmailtest.Cluster
		typ := actor.NewType("note", actor.Options[state]{})
		set := actor.Handle(typ, "set", func(ctx context.Context, s *state, text string) (actor.None, error) {
			runs.Add(1)
			time.Sleep(100 * time.Millisecond)
			s.Text = text
			_, err := c.Node(0).KV().Delete(ctx, "other")
			return actor.None{}, err
		})
		var d disks
		c = chainmailtest.New(t, chainmailtest.Options{
			Members: 1, Durable: true, Config: d.use, Types: []actor.Registered{typ}})
		d.setFree(c.Node(0).ID(), 1)
		time.Sleep(time.Second)
		if _, err := set.Ask(t.Context(), c.Node(0), "k", "x"); !errors.Is(err, rpc.ErrUnknownOutcome) || runs.Load() != 1 {
			t.Errorf("got %v after %d runs, want an unknown outcome after one", err, runs.Load())
		}
	})
}
