package inprocess

import (
	"context"
	"errors"
	"strings"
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

// pinnedCluster has four members, and no pinned key yet.
type pinnedCluster struct {
	*chainmailtest.Cluster
	t      *testing.T
	add    *actor.Method[int, int]
	remove *actor.Method[actor.None, actor.None]
}

const pinnedRemoveDownAfter = 5 * time.Second

func withPinnedCluster(t *testing.T, o chainmailtest.Options, f func(t *testing.T, c pinnedCluster)) {
	typ, add := pinnedTally()
	remove := actor.Handle(typ, "remove", func(ctx context.Context, _ *struct{ N int }, none actor.None) (actor.None, error) {
		actor.Current(ctx).Delete()
		return none, nil
	})
	o.Members = 4
	o.Latency = 5 * time.Millisecond // so that a change takes some time
	o.Types = []actor.Registered{typ}
	o.Config = func(_ int, c *chainmail.Config) { c.Membership.RemoveDownAfter = pinnedRemoveDownAfter }
	testenv.VirtualTime(t, func(t *testing.T) { f(t, pinnedCluster{chainmailtest.New(t, o), t, add, remove}) })
}

// submitPaused begins a change, and pauses it in its first step.
func (c pinnedCluster) submitPaused(q admin.ChangeRequest) admin.Change {
	change := must(c.Node(0).Coordinator().Submit(c.t.Context(), q))
	return must(coordinator.Of(c.Node(0)).Pause(c.t.Context(), change.ID))
}

// wantUnavailable writes through member i itself. A caller elsewhere may miss the refusal, if its
// connection is new.
func (c pinnedCluster) wantUnavailable(i int) {
	c.t.Helper()
	must(0, coordinator.Of(c.Node(i)).Await(c.t.Context(), func(p *membership.Placement) bool { return p.Running != nil }))
	_, err := c.add.Ask(c.t.Context(), c.Node(i), "till@"+c.Node(i).ID(), 100)
	if !errors.Is(err, rpc.ErrUnavailable) || !strings.Contains(err.Error(), "neither joins nor leaves") {
		c.t.Errorf("got %v, want ErrUnavailable with the reason", err)
	}
}

func (c pinnedCluster) wantSum(key string, add, want int) {
	c.t.Helper()
	if got, err := c.add.Ask(c.t.Context(), c.Node(0), key, add); got != want || err != nil {
		c.t.Errorf("got %d, %v, want %d", got, err, want)
	}
}

func TestLeaderKeepsMemberThatDiesAfterItsFirstPinnedKey(t *testing.T) {
	withPinnedCluster(t, chainmailtest.Options{Durable: true}, func(t *testing.T, c pinnedCluster) {
		c.wantSum("till@m3", 100, 100)
		c.Kill(3)
		testenv.Eventually(t, "the removal is held back for the pinned key", func() bool {
			return coordinator.Of(c.Node(0)).Placement().HeldBack.Check == admin.WarnPinned
		})
		c.Restart(3)
		c.Settle()
		c.wantSum("till@m3", 1, 101)
	})
}

func TestLeavingMemberTakesNoFirstPinnedKey(t *testing.T) {
	withPinnedCluster(t, chainmailtest.Options{}, func(t *testing.T, c pinnedCluster) {
		change := c.submitPaused(admin.ChangeRequest{Remove: []string{"m3"}})
		c.wantUnavailable(3)
		must(c.Node(0).Coordinator().Abort(t.Context(), change.ID))
		c.wantSum("till@m3", 1, 1)
	})
}

// An abort has no checks, and the death of the member would hold the change up.
func TestJoiningMemberTakesNoPinnedKey(t *testing.T) {
	withPinnedCluster(t, chainmailtest.Options{}, func(t *testing.T, c pinnedCluster) {
		c.Standby(1)
		change := c.submitPaused(admin.ChangeRequest{Add: []string{"m4"}})
		c.wantUnavailable(4)
		must(coordinator.Of(c.Node(0)).Resume(t.Context(), change.ID))
		c.wantSum("till@m4", 1, 1)
	})
}

// Each new key comes at another time after the member has begun to withdraw the pin of the last one.
func TestRemovalWarnsOfPinnedKeyRightAfterEachWrite(t *testing.T) {
	withPinnedCluster(t, chainmailtest.Options{}, func(t *testing.T, c pinnedCluster) {
		removal := admin.ChangeRequest{Remove: []string{"m3"}}
		mayRemove := func() bool {
			plan := must(c.Node(0).Coordinator().Plan(t.Context(), removal))
			return plan.OK()
		}
		for pause := time.Duration(0); pause < 2500*time.Millisecond; pause += 170 * time.Millisecond {
			c.wantSum("till@m3", 1, 1)
			if mayRemove() {
				t.Fatalf("before a pause of %s: got no warning, want one of the pinned key", pause)
			}
			must(c.remove.Ask(t.Context(), c.Node(0), "till@m3", actor.None{}))
			time.Sleep(pause) // in virtual time
		}
		testenv.Eventually(t, "a member without pinned keys may leave", mayRemove)
	})
}

func TestPinnedKeysNeedNoLeaderAfterTheFirst(t *testing.T) {
	withPinnedCluster(t, chainmailtest.Options{}, func(t *testing.T, c pinnedCluster) {
		c.wantSum("first@m0", 1, 1)
		c.Partition([]int{0}, []int{1, 2, 3})
		testenv.Eventually(t, "m0 has no leader", func() bool { return !coordinator.Of(c.Node(0)).HasLeader() })
		c.wantSum("second@m0", 2, 2)
	})
}
