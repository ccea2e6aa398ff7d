package inprocess

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// recover rebuilds the Raft log at a member, without the given voters.
func (g *group) recover(n *chainmail.Node, lost ...string) {
	g.t.Helper()
	time.Sleep(15 * time.Second) // a member takes a new log only after it has been without a leader
	ctx, done := context.WithTimeout(g.t.Context(), time.Minute)
	defer done()
	plan, err := coordinator.Of(n).PlanRecovery(ctx)
	if err != nil || !slices.Equal(plan.Lost, lost) {
		g.t.Fatalf("got a plan without %v, %v, want one without %v", plan.Lost, err, lost)
	}
	if _, err := coordinator.Of(n).Recover(ctx, admin.RecoveryRequest{Plan: plan.ID}); err != nil {
		g.t.Fatal(err)
	}
}

func (g *group) declareLost(n *chainmail.Node, lost ...string) {
	g.t.Helper()
	g.until(time.Minute, "the loss is declared", func() bool {
		_, err := n.Admin().DeclareLost(g.t.Context(), admin.LossRequest{Members: lost, Why: "test"})
		return err == nil
	})
}

// splitCluster is a cluster whose member m3 has recovered the Raft log behind a partition. The
// other members go on with the old log. The voters are m1, m2 and m3.
type splitCluster struct {
	*twoClusters
	all, old []string // hosts
	survivor string   // the host of m3
}

// newSplitCluster returns a splitCluster with further members on the ring, which have no vote.
// The key "k" has the value "old".
func newSplitCluster(t *testing.T, nonVoters ...string) *splitCluster {
	s := newPartitionedCluster(t, nonVoters...)
	s.recover(s.Node("x3"), "m1", "m2")
	return s
}

// newPartitionedCluster is like newSplitCluster, but m3 has not recovered the Raft log yet.
func newPartitionedCluster(t *testing.T, nonVoters ...string) *splitCluster {
	voters := []string{"x1", "x2", "x3"}
	s := &splitCluster{twoClusters: &twoClusters{group: newGroup(t)}, survivor: "x3",
		all: append(voters, nonVoters...), old: append([]string{"x1", "x2"}, nonVoters...)}
	s.formCluster(voters...)
	for _, host := range nonVoters {
		s.restart(host)
		s.ready(host)
		if err := s.Node(host).JoinRing(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	s.put("x3", "old")
	s.cut("x3", true, s.old...)
	return s
}

// restart starts the member with a disk on the host of the same name.
func (s *splitCluster) restart(disk string) {
	s.t.Helper()
	s.Kill(disk)
	s.runWith(disk, disk, func(c *chainmail.Config) {
		c.RetryJoin = hostAddrs(s.all...)
		c.NonVoter = disk > "x3"
	})
}

func (s *splitCluster) put(host, value string) {
	s.t.Helper()
	s.until(time.Minute, host+" takes a write", func() bool {
		_, err := s.Node(host).KV().Put(s.t.Context(), "k", []byte(value))
		return err == nil
	})
}

// remove takes members off the ring of the log that a host follows.
func (s *splitCluster) remove(host string, ids ...string) {
	s.t.Helper()
	q := admin.ChangeRequest{Remove: ids, Accept: []string{admin.WarnVoters, admin.WarnReplicas}}
	if _, err := s.Node(host).Coordinator().Submit(waitContext(s.t), q); err != nil {
		s.t.Fatal(err)
	}
	s.until(10*time.Minute, "the members are unregistered", func() bool {
		return !slices.ContainsFunc(ids, func(id string) bool {
			_, isListed := coordinator.Of(s.Node(host)).Placement().Member(id)
			return isListed
		})
	})
}

// giveUp declares the members of the old log lost, and writes "new" at the survivor.
func (s *splitCluster) giveUp() {
	s.t.Helper()
	var ids []string
	for _, host := range s.old {
		ids = append(ids, "m"+host[1:])
	}
	s.declareLost(s.Node("x3"), ids...)
	s.remove("x3", ids...)
	s.put("x3", "new")
}

// serving returns the hosts of the old log that are ready, or accept any kind of call.
func (s *splitCluster) serving() (hosts []string) {
	for _, host := range s.old {
		succeeds := func(call func(context.Context) error) bool {
			ctx, done := context.WithTimeout(s.t.Context(), 2*time.Second)
			defer done()
			return call(ctx) == nil
		}
		n := s.Node(host)
		tell := func(ctx context.Context) error { return n.Tell(ctx, rpc.Request{Type: "kv", Key: "k", Method: "put"}) }
		// A process without a placement only queues a Tell, like each one that waits for its first leader.
		if n != nil && (succeeds(n.WaitReady) || coordinator.Of(n).Placement().ClusterID != "" && succeeds(tell) ||
			succeeds(func(ctx context.Context) error { _, _, err := n.KV().Get(ctx, "k"); return err }) ||
			succeeds(func(ctx context.Context) error { _, err := n.KV().Put(ctx, "k", nil); return err })) {
			hosts = append(hosts, host)
		}
	}
	return hosts
}

// wantSurvivor checks that the survivor runs with its first store, and has a value.
func (s *splitCluster) wantSurvivor(want string) {
	s.t.Helper()
	n := s.Node(s.survivor)
	if got, _, err := n.KV().Get(s.t.Context(), "k"); string(got) != want || n.Err() != nil {
		s.t.Errorf("the survivor: got %q, %v, and the end %v; want %q", got, err, n.Err(), want)
	}
}

// The members of the old log must stop serving, however they meet the survivor, and must not serve
// after a restart without it.
func TestLostMembersStopServing(t *testing.T) {
	for name, c := range map[string]struct {
		isInGate  bool
		nonVoters []string
		meet      func(s *splitCluster)
	}{
		"all meet the survivor": {meet: func(s *splitCluster) {
			s.giveUp()
			s.cut("x3", false, s.old...)
		}},
		"they are not removed yet": {isInGate: true, meet: func(s *splitCluster) {
			s.declareLost(s.Node("x3"), "m1", "m2")
			s.cut("x3", false, s.old...)
			time.Sleep(10 * time.Second)
			if hosts := s.serving(); len(hosts) > 0 {
				s.t.Errorf("got %v serving before their removal, want none", hosts)
			}
			s.remove("x3", "m1", "m2")
			s.put("x3", "new")
		}},
		"only the survivor can dial": {meet: func(s *splitCluster) {
			s.giveUp()
			s.Kill("x3")
			s.survivor = "x9"
			s.run("x3", "x9", 3, "x1", "x2")
		}},
		"only a non-voter meets the survivor": {isInGate: true, nonVoters: []string{"x4"}, meet: func(s *splitCluster) {
			s.giveUp()
			s.cut("x3", false, "x4")
		}},
		"each log has removed the other's members": {nonVoters: []string{"x4"}, meet: func(s *splitCluster) {
			s.remove("x1", "m3")
			s.giveUp()
			s.Kill("x3")
			s.cut("x3", false, s.old...)
			s.restart("x3")
		}},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.SkipIfShort(t)
			if !c.isInGate {
				testenv.SkipUnlessNightly(t)
			}
			testenv.VirtualTime(t, func(t *testing.T) {
				s := newSplitCluster(t, c.nonVoters...)
				client, err := s.dial("", s.old...)
				if hosts := s.serving(); err != nil || !slices.Equal(hosts, s.old) {
					t.Fatalf("got %v serving behind the partition, and %v for a client; want %v", hosts, err, s.old)
				}
				c.meet(s)
				time.Sleep(10 * time.Second)
				if hosts := s.serving(); len(hosts) > 0 {
					t.Errorf("got %v serving, want none", hosts)
				}
				if got, _, err := client.KV().Get(t.Context(), "k"); err == nil && string(got) != "new" {
					t.Errorf("a client of the old log: got %q, want an error or the survivor's value", got)
				}
				s.wantSurvivor("new")

				s.cut(s.survivor, true, s.old...)
				for _, host := range s.old {
					s.restart(host)
				}
				time.Sleep(20 * time.Second)
				if hosts := s.serving(); len(hosts) > 0 {
					t.Errorf("got %v serving after a restart, want none", hosts)
				}

				// They return as the error of a lost voter says.
				for _, host := range s.old {
					s.Kill(host)
					if err := os.RemoveAll(filepath.Join(s.Dir(host), "raft")); err != nil {
						t.Fatal(err)
					}
				}
				s.cut(s.survivor, false, s.old...)
				s.all = append(s.all, s.survivor)
				s.restart("x1")
				s.ready("x1")
				if got, _, err := s.Node("x1").KV().Get(t.Context(), "k"); string(got) != "new" {
					t.Errorf("a member that has joined again: got %q, %v, want new", got, err)
				}
			})
		})
	}
}

// The operator recovers m1 and m2 without m3. Later it is the other way round, and m3 does not know of
// the first recovery.
func TestLaterOfTwoRecoveriesWins(t *testing.T) {
	testenv.SkipIfShort(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		time.Sleep(time.Until(time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC))) // virtual time begins in 2000
		s := newPartitionedCluster(t)
		s.Kill("x2")
		s.recover(s.Node("x1"), "m2", "m3")
		if err := os.RemoveAll(filepath.Join(s.Dir("x2"), "raft")); err != nil {
			t.Fatal(err)
		}
		s.restart("x2")
		s.put("x1", "stale")

		s.recover(s.Node("x3"), "m1", "m2")
		s.giveUp()
		s.Kill("x3")
		s.cut("x3", false, s.old...)
		s.restart("x3")
		time.Sleep(20 * time.Second)
		if hosts := s.serving(); len(hosts) > 0 {
			t.Errorf("got %v serving, want none", hosts)
		}
		s.wantSurvivor("new")
	})
}

// A recovery without a declared loss may be a mistake. Both logs then go on, and report each other.
func TestSplitAfterRecoveryIsReported(t *testing.T) {
	testenv.SkipIfShort(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		s := newSplitCluster(t)
		s.cut("x3", false, s.old...)
		for _, host := range s.all {
			s.until(10*time.Second, host+" reports the split", func() bool {
				return slices.ContainsFunc(s.Node(host).Admin().Conflicts(), admin.Conflict.IsSplit)
			})
		}
		if !strings.Contains(s.logs.String(), "there are two logs") {
			t.Error("got no log line about the split")
		}
		time.Sleep(time.Minute) // they have backed off from each other
		if hosts := s.serving(); !slices.Equal(hosts, s.old) {
			t.Errorf("got %v serving, want %v", hosts, s.old)
		}
		s.declareLost(s.Node("x3"), "m1", "m2")
		time.Sleep(10 * time.Second)
		if hosts := s.serving(); len(hosts) > 0 {
			t.Errorf("got %v serving after the declaration, want none", hosts)
		}
	})
}

// The old log has removed the survivor. That must not cost the survivor its store when it restarts.
func TestOldLogDoesNotRemoveSurvivor(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		s := newSplitCluster(t, "x4")
		s.remove("x1", "m3")
		want := coordinator.Of(s.Node("x3")).Status().Incarnation
		s.Kill("x3")
		s.cut("x3", false, s.old...)
		s.restart("x3")
		time.Sleep(20 * time.Second)
		if n := s.Node("x3"); coordinator.Of(n).Status().Incarnation != want || n.Err() != nil {
			t.Errorf("got incarnation %x and the end %v, want %x", coordinator.Of(n).Status().Incarnation, n.Err(), want)
		}
	})
}

// A member that has followed a change of the old log may have dropped keys that the new log assigns
// to it. Its copies must not count, even if it has never restarted.
func TestRunningMemberAheadOfRecoveredLogIsRemoved(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		s := newSplitCluster(t, "x4", "x5")
		s.remove("x1", "m3", "m5") // the removal of m5 alone would wait for m3
		for _, host := range []string{"x1", "x2", "x5"} {
			s.Kill(host)
		}
		time.Sleep(10 * time.Second)
		s.cut("x3", false, "x4")
		s.until(time.Minute, "m4 is removed", func() bool { return errors.Is(s.Node("x4").Err(), chainmail.ErrRemoved) })
	})
}
