package inprocess

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/test/testenv"
)

var (
	addX    = admin.ChangeRequest{Add: []string{"x"}}
	removeX = admin.ChangeRequest{Remove: []string{"x"}}
)

// lifeCycleCase is one run of TestEachStateWithEachEvent.
type lifeCycleCase struct {
	*supervised
	isWanted bool   // the operator has last asked for x to be on the ring
	host     string // where x runs
	refused  string // a host whose store must never get the ID of x, or ""
}

var lifeCycleStates = []string{
	"standby", "standby (down)", "joining", "active",
	"leaving (requested)", "leaving (down)", "leaving (shutdown)",
	"draining (requested)", "draining (down)", "draining (shutdown)",
	"left (requested)", "left (down)", "left (shutdown)",
}

// submit asks no member for its state, because a silent x would delay that until the running change has ended.
func (c *lifeCycleCase) submit(q admin.ChangeRequest) error {
	q.Accept = []string{admin.WarnDown, admin.WarnDisk, admin.WarnClock}
	return c.supervised.submit(q)
}

// enter takes x to a state, and pauses the running change there.
func (c *lifeCycleCase) enter(state string) {
	_, cause, _ := strings.Cut(state, " ")
	c.isWanted = state != "standby" && cause != "(requested)"
	switch state {
	case "standby":
	case "standby (down)":
		c.isolate("x")
		c.must(c.submit(addX))
		c.await("x", "joining")
		c.must(c.submit(admin.ChangeRequest{Add: []string{"x"}, Replicas: lastStep}))
	case "joining", "active":
		c.must(c.submit(addX))
	default:
		c.must(c.submit(addX))
		c.await("x", "active")
		if cause == "(down)" {
			c.isolate("x")
		} else {
			c.must(c.submit(admin.ChangeRequest{Remove: []string{"x"}, UntilRestart: cause == "(shutdown)"}))
		}
		c.await("x", "leaving "+cause)
		c.must(c.submit(admin.ChangeRequest{Replicas: lastStep}))
	}
	c.await("x", state)
	if c.log().Placement().Running != nil {
		_, err := c.log().Pause(waitContext(c.t), "")
		c.must(err)
	}
	c.log().CatchUp(c.t.Context())
	c.await("x", state)
}

// lastStep gives a change a step after those of its members, in which it can be paused.
var lastStep = []admin.Count{{Type: "counter", Replicas: 2}}

var lifeCycleEvents = []struct {
	name   string
	happen func(*lifeCycleCase)
}{
	{"restart", func(c *lifeCycleCase) {
		c.Kill("x")
		c.start("x")
	}},
	{"wipe", func(c *lifeCycleCase) {
		c.Kill("x")
		c.move("x", "clone")
		c.refused = "clone"
		c.start("x")
	}},
	{"unmount", func(c *lifeCycleCase) {
		c.startWithoutStores("b", "c", "x")
		c.read(time.Second) // keys may wait, but must not be empty
		c.restoreStores("b", "c", "x")
	}},
	{"clone", (*lifeCycleCase).clone},
	{"cut", func(c *lifeCycleCase) {
		c.isolate("x")
		c.resume()
		time.Sleep(2 * removeDownAfter)
	}},
	{"slow link", func(c *lifeCycleCase) { // it stays slow, and x starts over it
		c.Kill("x")
		c.eachLink("x", func(from, to string) { c.Delay(from, to, 300*time.Millisecond) })
		c.start("x")
	}},
	{"new leader", func(c *lifeCycleCase) {
		leader := c.log().Status().LeaderID
		c.resume()
		c.Kill(leader)
		c.start(leader)
	}},
	{"abort", func(c *lifeCycleCase) {
		if state := c.record("x").State; state == admin.Standby || state == admin.Joining || state == admin.Leaving {
			c.isWanted = state == admin.Leaving
		}
		if _, err := c.log().Abort(waitContext(c.t), ""); !errors.Is(err, chainmail.ErrRefused) {
			c.must(err)
		}
	}},
	{"add", func(c *lifeCycleCase) {
		hasLeft := c.record("x").State == admin.Left
		if err := c.submit(addX); errors.Is(err, chainmail.ErrRefused) != hasLeft {
			c.t.Fatalf("got %v, want ErrRefused only for a member that has left", err)
		}
		c.isWanted = c.isWanted || !hasLeft
	}},
	{"remove", func(c *lifeCycleCase) {
		c.must(c.submit(removeX))
		c.isWanted = false
	}},
}

// clone starts a second process on a copy of the directory of x. If x is cut off or has left, that
// looks like a disk that was moved to a new machine, so the copy replaces x.
func (c *lifeCycleCase) clone() {
	m := c.record("x")
	coordinator.Of(c.Node("x")).CatchUp(c.t.Context())
	c.copy("x", "clone")
	err := c.startAs("x", "clone")
	if m.Down || m.State == admin.Left {
		c.must(err)
		until(c.t, "the copy has registered", func() bool { return c.record("x").Address == c.Node("clone").Addr() })
		c.reconnect("x")
		until(c.t, "the replaced process has ended", func() bool { return c.hasEnded("x") })
		c.Kill("x")
		c.host = "clone"
		c.refused = "x"
		return
	}
	c.wantSuperseded("clone", err)
	c.refused = "clone"
}

func (c *lifeCycleCase) resume() {
	if _, err := c.log().Resume(waitContext(c.t), ""); !errors.Is(err, chainmail.ErrRefused) {
		c.must(err)
	}
}

// isSettled reports whether the ring is what the operator has asked for, and x is listed or has left.
// Like a supervisor, it starts x again after ErrRemoved and after a shutdown.
func (c *lifeCycleCase) isSettled() bool {
	n, m, p := c.Node(c.host), c.record("x"), c.log().Placement()
	if len(p.Base) > 0 && len(p.Target) < 3 {
		c.t.Fatalf("got %s, want enough members for three replicas", p)
	}
	if c.hasEnded(c.host) && (errors.Is(n.Err(), chainmail.ErrRemoved) || m.Cause == admin.CauseShutdown) {
		c.Kill(c.host)
		c.must(c.startAs("x", c.host))
		return false
	}
	c.must(n.Err())
	want := map[bool]string{true: "active", false: "standby"}[c.isWanted]
	isListed := m.StateText() == want && !m.Down && !m.Refilling && m.Start == coordinator.Of(n).Status().Start
	hasLeft := !c.isWanted && m.StateText() == "left (requested)" && c.hasEnded(c.host)
	ring := map[bool]string{true: "{a,b,c,x}", false: "{a,b,c}"}[c.isWanted]
	return (isListed || hasLeft) && p.Running == nil && membership.SetString(p.Base) == ring
}

// TestEachStateWithEachEvent takes a member to each state of its life cycle, lets one event happen,
// and ends all faults. It checks the rules in docs/internals/membership.md, "The life cycle of a member". In the
// gate, each state meets only one event.
func TestEachStateWithEachEvent(t *testing.T) {
	testenv.SkipIfShort(t)
	for i, state := range lifeCycleStates {
		for k, event := range lifeCycleEvents {
			t.Run(state+"/"+event.name, func(t *testing.T) {
				if k != i%len(lifeCycleEvents) {
					testenv.SkipUnlessNightly(t)
				}
				t.Parallel()
				testenv.VirtualTime(t, func(t *testing.T) {
					c := &lifeCycleCase{supervised: newSupervised(t), host: "x"}
					c.enter(state)
					old := c.Node("x").Admin().Incarnation()
					event.happen(c)
					c.checkOutcome(old)
				})
			})
		}
	}
}

// checkOutcome ends the faults and checks the rules. old is the incarnation of x before the event.
func (c *lifeCycleCase) checkOutcome(old uint64) {
	defer func() {
		c.t.Logf("x is %+v in %s; %s", c.record("x"), c.log().Placement(), c.log().Placement().HeldBack)
	}()
	c.reconnect("x")
	c.resume()
	c.log().CatchUp(c.t.Context())
	until(c.t, "the cluster has settled", c.isSettled)
	c.must(c.read(waitTimeout))
	until(c.t, "three members of the ring vote", func() bool {
		voters := slices.DeleteFunc(c.log().Status().Servers, func(s coordinator.Server) bool {
			return !s.Voter || c.record(s.ID).State != admin.Active
		})
		return len(voters) >= 3
	})
	if c.refused == "" {
		return
	}
	c.Kill(c.host)
	// The process may come back with an empty store, but not with the old one.
	if err := c.startAs("x", c.refused); err != nil || c.Node(c.refused).Admin().Incarnation() == old {
		c.wantSuperseded(c.refused, err)
	}
}

// wantSuperseded checks that a process was refused, either by Start with startErr or later.
func (s *supervised) wantSuperseded(host string, startErr error) {
	s.t.Helper()
	err := startErr
	if err == nil {
		until(s.t, "the process on "+host+" has ended", func() bool { return s.hasEnded(host) })
		err = s.Node(host).Err()
		s.Kill(host)
	}
	if !errors.Is(err, chainmail.ErrSuperseded) {
		s.t.Fatalf("the process on %s: got %v, want ErrSuperseded", host, err)
	}
}

// startWithoutStores restarts members as if the volumes of their stores were not mounted. The first
// of them must then wait for its store.
func (s *supervised) startWithoutStores(ids ...string) {
	s.Kill(ids...)
	for _, id := range ids {
		s.move(id+"/copies", id+"/unmounted")
	}
	s.start(ids...)
	until(s.t, "the store of "+ids[0]+" is missing", func() bool { return s.record(ids[0]).StoreMissing })
}

func (s *supervised) restoreStores(ids ...string) {
	s.Kill(ids...)
	for _, id := range ids {
		s.move(id+"/unmounted", id+"/copies")
	}
	s.start(ids...)
}

func inSupervised(t *testing.T, f func(*testing.T, *supervised)) {
	t.Parallel()
	testenv.VirtualTime(t, func(t *testing.T) { f(t, newSupervised(t)) })
}

// All members start without their stores. Keys wait until the stores are back, or are declared lost.
func TestMissingStoresAreNotEmpty(t *testing.T) {
	inSupervised(t, func(t *testing.T, s *supervised) {
		ring := []string{"a", "b", "c"}
		s.startWithoutStores(ring...)
		if s.read(2*removeDownAfter) == nil {
			t.Error("got answers without any store")
		}
		if err := s.Node("a").WaitReady(withTimeout(t, time.Second)); !strings.Contains(fmt.Sprint(err), "without its store") {
			t.Errorf("WaitReady: got %v, want an error about the store", err)
		}
		s.restoreStores(ring...)
		s.must(s.read(waitTimeout))

		s.startWithoutStores(ring...)
		until(t, "the copies are declared lost", func() bool {
			_, err := s.Node("a").Admin().DeclareLost(waitContext(t), admin.LossRequest{Members: ring})
			return err == nil
		})
		s.write("second")
	})
}

// A copy of a running member's directory is refused, if anybody reaches the member. After the
// member's crash, neither that copy nor another one of the same age may take its place.
func TestRefusedCloneNeverGetsTheID(t *testing.T) {
	for name, isCut := range map[string]bool{"connected": false, "only a follower reaches it": true} {
		t.Run(name, func(t *testing.T) {
			inSupervised(t, func(t *testing.T, s *supervised) {
				s.copy("c", "clone")
				s.copy("c", "second")
				s.Cut("clone", "c", isCut)
				s.Cut(s.log().Status().LeaderID, "c", isCut)
				s.wantSuperseded("clone", s.startAs("c", "clone"))
				until(t, "c has a nonce", func() bool { return s.record("c").Nonce != 0 })
				s.write("second")
				s.Kill("c")
				s.wantSuperseded("clone", s.startAs("c", "clone"))
				s.wantSuperseded("second", s.startAs("c", "second"))
				s.reconnect("c")
				s.start("c")
				ready(t, s.Node("c"))
			})
		})
	}
}

// The leader does not remove a dead member while another one has no room for its copies.
func TestAutomaticRemovalWaitsForDiskSpace(t *testing.T) {
	inSupervised(t, func(t *testing.T, s *supervised) {
		s.must(s.submit(addX))
		s.await("x", "active")
		s.write(strings.Repeat("v", 64<<10))
		s.disks.setFree("b", diskReserveBytes+1<<10)
		s.Kill("x")
		until(t, "the removal is held back", func() bool { return s.log().Placement().HeldBack.Check == admin.WarnDisk })
		s.await("x", "active")
		s.disks.setFree("b", diskBytes)
		s.await("x", "left (down)")
		until(t, "nothing is held back", func() bool { return s.log().Placement().HeldBack.Check == "" })
	})
}

// A member that returns during its automatic removal stays, with its copies.
func TestAutomaticRemovalIsCalledOff(t *testing.T) {
	inSupervised(t, func(t *testing.T, s *supervised) {
		s.must(s.submit(addX))
		s.await("x", "active")
		s.write(strings.Repeat("v", 64<<10))
		s.must(s.log().SetLimits(waitContext(t), membership.Limits{Rate: 1 << 10}))
		s.Kill("x")
		s.await("x", "leaving (down)")
		removal := s.log().Placement().Running.ID
		s.start("x")
		waitChange(t, s.Node("a"), removal)
		if ch := must(s.log().Change(waitContext(t), removal)); ch.Because != "x came back" || s.record("x").State != admin.Active {
			t.Errorf("got %+v and %s, want the removal to be called off", ch, s.record("x").StateText())
		}
	})
}

func TestLeaveReportsAbort(t *testing.T) {
	inSupervised(t, func(t *testing.T, s *supervised) {
		s.must(s.Node("x").JoinRing(waitContext(t)))
		left := make(chan error)
		go func() { left <- s.Node("x").Leave(waitContext(t)) }()
		s.await("x", "leaving (requested)")
		_, err := s.log().Abort(waitContext(t), "")
		s.must(err)
		if err := <-left; !errors.Is(err, chainmail.ErrAborted) {
			t.Errorf("got %v, want ErrAborted", err)
		}
	})
}

// A member leaves although its link to the leader is broken, so that it gets no Raft entries.
func TestLeaveWithoutLinkToLeader(t *testing.T) {
	inSupervised(t, func(t *testing.T, s *supervised) {
		leader := s.log().Status().LeaderID
		s.Cut("x", leader, true)
		s.Cut(leader, "x", true)
		s.must(s.Node("x").Leave(waitContext(t)))
	})
}

// A dead member of a ring of three stays until a fourth has joined, because that one may die too.
func TestAutomaticRemovalWaitsForJoin(t *testing.T) {
	inSupervised(t, func(t *testing.T, s *supervised) {
		s.write(strings.Repeat("v", 64<<10))
		s.must(s.log().SetLimits(waitContext(t), membership.Limits{Rate: 1 << 10}))
		s.must(s.submit(addX))
		s.Kill("c")
		until(t, "the removal is held back", func() bool { return s.log().Placement().HeldBack.Check == "replicas" })
		s.must(s.log().SetLimits(waitContext(t), membership.Limits{}))
		s.await("c", "left (down)")
	})
}

// With two replicas, each write in the switch stage needs the joining member. If its disk fills, the
// step must wait in the copy stage until there is space again.
func TestFullJoinerBlocksNoWrite(t *testing.T) {
	inSupervised(t, func(t *testing.T, s *supervised) {
		ctx := waitContext(t)
		change(t, s.Node("a"), admin.ChangeRequest{Replicas: []admin.Count{{Replicas: 2}}})
		s.must(s.submit(addX))
		s.must(s.log().Await(ctx, func(p *membership.Placement) bool { return p.Stage == membership.StageSwitch }))
		_, err := s.log().Pause(ctx, "")
		s.must(err)
		s.disks.setFree("x", diskReserveBytes-1)
		until(t, "x is marked as full", func() bool { return s.record("x").DiskFull })
		_, err = s.log().Resume(ctx, "")
		s.must(err)
		time.Sleep(2 * time.Second) // enough for the step to end, if it could
		s.write(strings.Repeat("v", 1<<10))
		s.disks.setFree("x", diskBytes)
		s.await("x", "active")
		s.must(s.read(waitTimeout))
	})
}

// Member c runs without its data directory, and acknowledges an entry that b lacks. With its old
// directory, it must not elect b, whichever of them starts first.
func TestReplacedRaftLogDoesNotVote(t *testing.T) {
	for _, order := range [][]string{{"b", "c"}, {"c", "b"}} {
		t.Run(order[0]+" first", func(t *testing.T) {
			inSupervised(t, func(t *testing.T, s *supervised) {
				s.Kill("c", "x")
				s.move("c", "unmounted")
				s.start("c")
				ready(t, s.Node("c"))
				until(t, "c has its vote again", func() bool {
					return slices.ContainsFunc(s.log().Status().Servers, func(x coordinator.Server) bool { return x.ID == "c" && x.Voter })
				})
				s.Kill("b")
				limits := membership.Limits{Rate: 1 << 30}
				s.must(s.log().SetLimits(waitContext(t), limits))
				s.Kill("a", "c")
				s.move("unmounted", "c")
				s.start(order...)
				for range 2 {
					time.Sleep(8 * time.Second) // enough for an election
					if s.hasEnded("c") {
						s.Kill("c")
						s.start("c")
					}
				}
				s.start("a")
				ready(t, s.Node("a"), s.Node("b"), s.Node("c"))
				if got := s.log().Placement().Limits; got != limits {
					t.Errorf("got the limits %+v, want %+v", got, limits)
				}
				s.must(s.read(waitTimeout))
			})
		})
	}
}
