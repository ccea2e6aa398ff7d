package coordinator

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/peer"
	"chainmail/internal/test/testenv"
	"chainmail/ring"
)

// TestPlanRecovery checks what is chosen from what members have left.
func TestPlanRecovery(t *testing.T) {
	at := func(revision uint64, recovered ...uint64) *membership.Placement {
		p := &membership.Placement{ClusterID: "x", Version: revision, Revision: revision,
			Ring: ring.Params{Hash: ring.HashV1, VNodes: 1}, Replicas: map[string]int{"": 3}}
		for _, id := range []string{"a", "b", "c", "d", "e", "f"} {
			p.Members = append(p.Members, membership.Member{ID: id, Incarnation: 1, Address: addrOf(id)})
			p.Base = append(p.Base, ring.Member{ID: id, Weight: 1})
		}
		for _, v := range recovered {
			p.Recovered = &membership.Recovery{Version: v}
		}
		return p
	}
	left := func(id string, term, index, revision uint64) survivor {
		r := survivor{Member: id, Address: addrOf(id), LastTerm: term, LastIndex: index, Placement: at(revision)}
		for _, s := range []string{"a", "b", "c", "d", "e", "f"} {
			r.Servers = append(r.Servers, Server{ID: s, Address: addrOf(s), Voter: s != "f"})
		}
		return r
	}
	with := func(r survivor, set func(*survivor)) survivor { set(&r); return r }
	for _, c := range []struct {
		what                 string
		have                 []survivor
		newest, voters, lost string
		version              uint64
		err                  string
	}{
		{what: "the longer log", have: []survivor{left("a", 3, 9, 5), left("b", 3, 10, 6)},
			newest: "b", voters: "[a b]", lost: "[c d e]", version: 6},
		{what: "the later term, though it is shorter", have: []survivor{left("a", 3, 99, 50), left("b", 4, 10, 6)},
			newest: "b", voters: "[a b]", lost: "[c d e]", version: 6},
		{what: "a member without a vote has the newest log", have: []survivor{left("a", 3, 9, 5), left("f", 3, 10, 6)},
			newest: "f", voters: "[a f]", lost: "[b c d e]", version: 6},
		{what: "a leader has sent a newer placement directly",
			have:   []survivor{with(left("a", 3, 9, 5), func(r *survivor) { r.Seen = at(8) }), left("b", 3, 10, 6)},
			newest: "b", voters: "[a b]", lost: "[c d e]", version: 8},
		{what: "a majority is there", have: []survivor{left("a", 3, 9, 5), left("b", 3, 9, 5), left("c", 3, 9, 5)},
			err: "3 of 5 voters answer"},
		{what: "a leader is there", have: []survivor{left("a", 3, 9, 5),
			with(left("b", 3, 9, 5), func(r *survivor) { r.Leader = "b" })}, err: "b leads"},
		{what: "another member hears a leader", have: []survivor{left("a", 3, 9, 5),
			with(left("b", 3, 9, 5), func(r *survivor) { r.Leader = "c" })}, err: "from the leader c"},
		{what: "the leader has lost its majority",
			have:   []survivor{left("a", 3, 9, 5), with(left("b", 3, 10, 6), func(r *survivor) { r.Leader = "a" })},
			newest: "b", voters: "[a b]", lost: "[c d e]", version: 6},
		{what: "an earlier attempt reached only one of them", have: []survivor{left("a", 3, 9, 5),
			left("b", 3, 9, 5), with(left("c", 7, 70, 50), func(r *survivor) { r.Placement = at(50, 50) })},
			newest: "c", voters: "[a b c]", lost: "[d e]", version: 50},
	} {
		plan, p, servers, err := planRecovery(c.have)
		if c.err != "" {
			if !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), c.err) {
				t.Errorf("%s: %v", c.what, err)
			}
			continue
		}
		if err != nil || plan.Newest != c.newest || fmt.Sprint(plan.Voters) != c.voters ||
			fmt.Sprint(plan.Lost) != c.lost || plan.Version != c.version || p.Version != c.version {
			t.Errorf("%s: %+v, %v", c.what, plan, err)
		}
		if slices.ContainsFunc(servers, func(s Server) bool { return slices.Contains(plan.Lost, s.ID) }) ||
			len(servers)+len(plan.Lost) != 6 {
			t.Errorf("%s: the servers are %v", c.what, servers)
		}
	}
}

// TestRecover loses three of five voters while a change runs. The others form the log again. One of
// them has started again before, so it knows nothing but its log. The lost ones come back together, with
// a majority of the old votes. Two of them have started again, so they stop, and one of these then joins
// with an empty log. The third one was only cut off. It takes the new log.
func TestRecover(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		dirs := tempDirs(t, names(5)...)
		c := newCluster(t)
		for _, id := range names(5) {
			c.start(id, func(cfg *Config) { cfg.DataDir = dirs[id] })
		}
		if err := c.members["a"].Bootstrap(c.ctx, voters(names(5)...), false); err != nil {
			t.Fatal(err)
		}
		c.placed(names(5)...)
		if _, err := c.members["a"].PlanRecovery(c.ctx); !errors.Is(err, ErrRefused) {
			t.Errorf("a plan while the log works: %v", err)
		}
		c.members["a"].setSilent(true) // so that the change does not end
		c.submit(c.members["a"], admin.ChangeRequest{Remove: []string{"e"}})
		c.eventually("the change is known", func() bool {
			return c.members["d"].Placement().Running != nil && c.members["e"].Placement().Running != nil
		})
		before := c.members["d"].Placement()
		c.net.isolate(addrOf("c"))
		cut := c.members["c"]
		c.forget("c")
		for _, id := range []string{"a", "b", "e"} {
			c.members[id].kill()
			c.forget(id)
		}
		c.start("e", func(cfg *Config) { cfg.DataDir = dirs["e"] })
		d, e := c.members["d"], c.members["e"]
		var plan admin.RecoveryPlan
		c.eventually("there is no leader, and a plan", func() (ok bool) {
			p, err := d.PlanRecovery(c.ctx)
			plan = p
			return err == nil
		})
		if fmt.Sprint(plan.Lost, plan.Voters) != "[a b c] [d e]" || plan.Change == "" || plan.Written.IsZero() ||
			len(plan.Loss.Types) != 1 || plan.Loss.Types[0].Empty+plan.Loss.Types[0].Behind == 0 {
			t.Errorf("the plan is %+v", plan)
		}
		if _, err := d.Recover(c.ctx, admin.RecoveryRequest{Plan: "other"}); !errors.Is(err, ErrRefused) {
			t.Errorf("recovered by another plan: %v", err)
		}
		var r membership.Recovery
		c.eventually("the log is formed again", func() (ok bool) {
			got, err := e.Recover(c.ctx, admin.RecoveryRequest{Plan: plan.ID, Why: "fire"})
			r = got
			return err == nil
		})
		p := c.leaderPlacement()
		if p.ClusterID != before.ClusterID || p.Version < membership.Beyond(before.Version) ||
			r.Version < membership.Beyond(before.Version) || p.Running != nil || len(p.Base) != 5 || p.Recovered.Why != "fire" {
			t.Errorf("after %s, the placement is %s, recovered %+v", before, p, p.Recovered)
		}
		if err := c.leader().SetLimits(c.ctx, membership.Limits{Rate: 5}); err != nil {
			t.Errorf("the new log takes no command: %v", err)
		}

		// The copies of a lost member count if they have seen no version that the new log does not know.
		for version, want := range map[uint64]membership.Verdict{
			plan.Version: membership.MayRun, plan.Version + 1: membership.Removed, r.Version: membership.MayRun,
		} {
			x := membership.Process{ID: "a", Incarnation: 1, Start: 1, Version: version}
			fromA := func(ctx context.Context, kind uint8, q []byte) ([]byte, error) {
				return d.HandleRequest(ctx, "a", kind, q)
			}
			got, err := RequestVerdict.Call(c.ctx, fromA, VerdictRequest{x, addrOf("a"), p.ClusterID})
			if err != nil || got.Verdict != want {
				t.Errorf("a has seen version %d: got %+v, %v; want verdict %d", version, got, err, want)
			}
		}

		for _, id := range []string{"a", "b"} {
			c.start(id, func(cfg *Config) { cfg.DataDir = dirs[id] })
		}
		c.net.heal(addrOf("c"))
		c.members["c"] = cut
		for _, id := range []string{"a", "b"} {
			m := c.members[id]
			c.eventually(id+" stops", func() bool { return m.Err() != nil })
			if !errors.Is(m.Err(), ErrFormedAgain) || !strings.Contains(m.Err().Error(), `rename the "raft" directory`) {
				t.Errorf("%s stops because of: %v", id, m.Err())
			}
			m.close()
			c.forget(id)
		}
		c.eventually("c has the new log", func() bool { return cut.Placement().Recovered != nil })
		if cut.Err() != nil {
			t.Errorf("c was only cut off, and stops: %v", cut.Err())
		}
		c.start("a", func(cfg *Config) { cfg.RetryJoin = addrs("d", "e") })
		c.eventually("a has the new log", func() bool { return c.members["a"].Placement().Recovered != nil })
	})
}

// slowRecovery pauses after it has sent the new log to a member.
type slowRecovery struct {
	Requester
	pause time.Duration
}

func (s slowRecovery) At(addr, member string) peer.Destination {
	return func(ctx context.Context, kind uint8, payload []byte) ([]byte, error) {
		if kind == RequestRecover.Kind {
			defer time.Sleep(s.pause)
		}
		return s.Requester.At(addr, member)(ctx, kind, payload)
	}
}

// TestSlowRecovery lets time pass after the first survivor has the new log. Before the second one gets it,
// it learns the new term, votes, or follows a leader. The first attempt must succeed in each case.
func TestSlowRecovery(t *testing.T) {
	for heartbeats := 0.5; heartbeats <= 4; heartbeats += 0.5 {
		t.Run(fmt.Sprint(heartbeats), func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				c := newCluster(t)
				for _, id := range names(5) {
					c.start(id, func(cfg *Config) {
						cfg.Requests = slowRecovery{cfg.Requests, time.Duration(heartbeats * float64(c.beat))}
					})
				}
				if err := c.members["a"].Bootstrap(c.ctx, voters(names(5)...), false); err != nil {
					t.Fatal(err)
				}
				c.placed(names(5)...)
				c.awaitVotes(5)
				for _, id := range names(3) {
					c.members[id].kill()
					c.forget(id)
				}
				d, e := c.members["d"], c.members["e"]
				c.eventually("there is no leader", func() bool { return d.leaderless() && e.leaderless() })
				plan, err := e.PlanRecovery(c.ctx)
				if err != nil {
					t.Fatal(err)
				}
				if _, err := e.Recover(c.ctx, admin.RecoveryRequest{Plan: plan.ID}); err != nil {
					t.Fatal(err)
				}
				if err := c.leader().SetLimits(c.ctx, membership.Limits{Rate: 5}); err != nil {
					t.Errorf("the new log takes no command: %v", err)
				}
			})
		})
	}
}

// TestMistakenRecovery forms the log again from one member that is cut off from a working cluster. When
// it is back, the others go on with their log, with and without a vote.
func TestMistakenRecovery(t *testing.T) {
	testenv.SkipIfShort(t)
	virtual(t, 1, func(c *cluster, _ *rand.Rand) {
		c.grown("a", "b", "c")
		c.joined("d")
		if _, err := c.members["a"].HandleRequest(c.ctx, "d", RequestRecover.Kind, nil); err == nil ||
			!strings.Contains(err.Error(), "only from members with a vote") {
			c.t.Errorf("a member without a vote sends a new log: %v", err)
		}
		cut := c.members["c"]
		c.net.isolate(addrOf("c"))
		c.forget("c")
		c.eventually("c forms a log of its own", func() bool {
			plan, err := cut.PlanRecovery(c.ctx)
			if err == nil {
				_, err = cut.Recover(c.ctx, admin.RecoveryRequest{Plan: plan.ID})
			}
			return err == nil
		})
		c.net.heal(addrOf("c"))
		c.pass(10 * time.Minute)
		for id, m := range c.members {
			if m.Err() != nil || m.Placement().Recovered != nil || !m.HasLeader() {
				c.t.Errorf("%s: %v, recovered %+v, led %v", id, m.Err(), m.Placement().Recovered, m.HasLeader())
			}
		}
		cut.close()
	})
}

// TestLaterLog checks what a member concludes from the voters of its log when it starts.
func TestLaterLog(t *testing.T) {
	again := &membership.Recovery{Version: 50}
	has := func(r *membership.Recovery, leader string, servers ...string) Status {
		s := Status{Recovered: r, LeaderID: leader}
		for _, id := range servers {
			s.Servers = append(s.Servers, Server{ID: id, Voter: true})
		}
		return s
	}
	for _, c := range []struct {
		what       string
		mine       *membership.Recovery
		voters     map[string]Status
		later, led bool
	}{
		{"nobody answers", nil, nil, false, false},
		{"the others start, too", nil, map[string]Status{"b": has(nil, "", "a", "b", "c")}, false, false},
		{"it was left out", nil, map[string]Status{"b": has(nil, "", "a", "b", "c"), "c": has(again, "c", "c")}, true, false},
		{"it was left out by mistake", nil, map[string]Status{"b": has(nil, "b", "a", "b", "c"), "c": has(again, "c", "c")}, true, true},
		{"it is part of the new log and does not know it yet", nil, map[string]Status{"c": has(again, "c", "a", "c")}, false, false},
		{"it has the new log, and a lost voter is back", again, map[string]Status{"b": has(nil, "", "a", "b", "c")}, false, false},
	} {
		if later, led := laterLog("a", c.mine, c.voters); (later != nil) != c.later || led != c.led {
			t.Errorf("%s: %+v, led %v", c.what, later, led)
		}
	}
}
