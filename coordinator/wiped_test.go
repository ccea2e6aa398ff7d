package coordinator

import (
	"errors"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"chainmail/admin"
	"chainmail/coordinator/membership"
)

// wipe kills a member and restarts it under its name with an empty directory.
func (c *cluster) wipe(m *member, set func(*Config)) *member {
	c.t.Helper()
	m.kill()
	back := c.start(m.id, set)
	back.setIncarnation(m.incarnation() + 1)
	return back
}

func (c *cluster) hasVote(id string) bool { return slices.Contains(c.votes(), id) }

// TestVirtualWipedVoter wipes a voter. It must lose its vote before it takes part again, and get
// one again when it has caught up. It finds the leader through its configured addresses, or through
// the leader's own messages.
func TestVirtualWipedVoter(t *testing.T) {
	virtual(t, *virtualRuns, func(c *cluster, r *rand.Rand) {
		ids := names(3 + 2*r.IntN(2))
		c.grown(ids...)
		c.pass(time.Minute)
		m := c.any(r)
		byAddress := r.IntN(2) == 0
		back := c.wipe(m, func(cfg *Config) {
			production(cfg)
			if byAddress {
				cfg.RetryJoin = addrs(ids...)
			}
		})
		c.eventually(m.id+" has the log", func() bool { return back.Placement().ClusterID != "" })
		lists := configurations(c.t, c.leader())
		oneByOne(c.t, lists)
		taken := false
		for _, l := range lists {
			taken = taken || slices.Contains(l.Servers, raft.Server{ID: raft.ServerID(m.id),
				Address: raft.ServerAddress(addrOf(m.id)), Suffrage: raft.Nonvoter})
		}
		if !taken {
			c.t.Errorf("%s has the log and kept its vote: %v", m.id, lists)
		}
		c.eventually(m.id+" has a vote again", func() bool { return c.hasVote(m.id) && len(c.votes()) == len(ids) })
	})
}

// TestVirtualWipedVoterDuringChange wipes a voter while a change is paused. It must get its vote back
// before the change ends. Otherwise the loss of either other voter would leave Raft without a majority.
func TestVirtualWipedVoterDuringChange(t *testing.T) {
	virtual(t, *virtualRuns, func(c *cluster, r *rand.Rand) {
		c.grown("a", "b", "c")
		c.join("d")
		for _, m := range c.members {
			m.setSilent(true)
		}
		c.submit(c.leader(), admin.ChangeRequest{Add: []string{"d"}})
		if _, err := c.leader().Pause(c.ctx, ""); err != nil {
			c.t.Fatal(err)
		}
		c.eventually("the change is in a step", func() bool { return c.leaderPlacement().Stage != membership.StageStable })
		back := c.wipe(c.members[names(3)[r.IntN(3)]], func(cfg *Config) { production(cfg); cfg.RetryJoin = addrs("a", "b", "c") })
		c.eventually(back.id+" has the log", func() bool { return back.Placement().ClusterID != "" })
		c.within(0, time.Minute, back.id+" has a vote again", func() bool { return slices.Equal(c.votes(), names(3)) })
	})
}

// TestVirtualWipedVoterDecides cuts off a voter and commits entries with the others. Then it wipes
// one of the others and cuts the rest off. With the wiped member's vote, the first voter, which
// knows nothing of these entries, could lead.
func TestVirtualWipedVoterDecides(t *testing.T) {
	virtual(t, *virtualRuns, func(c *cluster, r *rand.Rand) {
		c.grown("a", "b", "c")
		behind := c.follower()
		c.net.isolate(addrOf(behind.id))
		if err := c.leaderOfRest(behind.id).SetLimits(c.ctx, membership.Limits{Rate: 77}); err != nil {
			c.t.Fatal(err)
		}
		var rest []*member
		for _, m := range c.members {
			if m != behind {
				rest = append(rest, m)
			}
		}
		slices.SortFunc(rest, func(a, b *member) int { return int(a.id[0]) - int(b.id[0]) })
		k := r.IntN(2)
		lost, knows := rest[k], rest[1-k]
		c.net.isolate(addrOf(knows.id))
		back := c.wipe(lost, func(cfg *Config) { production(cfg); cfg.RetryJoin = addrs("a", "b", "c") })
		c.net.heal(addrOf(behind.id))
		c.pass(5 * time.Minute)
		if behind.IsLeader() || back.IsLeader() || back.raft.LastIndex() > 0 {
			c.t.Errorf("%s leads: %v, %s leads: %v and has a log up to %d",
				behind.id, behind.IsLeader(), back.id, back.IsLeader(), back.raft.LastIndex())
		}
		c.net.heal(addrOf(knows.id))
		c.eventually("all know what was committed", func() bool {
			return behind.Placement().Limits.Rate == 77 && back.Placement().Limits.Rate == 77 && c.hasVote(back.id)
		})
	})
}

// TestGate checks which messages pass while a member has no state, and which ones open the gate.
func TestGate(t *testing.T) {
	t.Parallel()
	formed, later := uint64(bootstrapIndex), uint64(bootstrapIndex+1)
	for name, x := range map[string]struct {
		msgs []any
		want bool // the last one passes
	}{
		"entries":                        {[]any{&raft.AppendEntriesRequest{}}, false},
		"a snapshot":                     {[]any{&raft.InstallSnapshotRequest{}}, false},
		"an election on demand":          {[]any{&raft.TimeoutNowRequest{}}, false},
		"a candidate with a log":         {[]any{&raft.RequestVoteRequest{LastLogIndex: later}}, false},
		"a pre-candidate with a log":     {[]any{&raft.RequestPreVoteRequest{LastLogIndex: later}}, false},
		"a candidate of a new cluster":   {[]any{&raft.RequestVoteRequest{LastLogIndex: formed}}, true},
		"a pre-candidate of a new one":   {[]any{&raft.RequestPreVoteRequest{LastLogIndex: formed}}, true},
		"entries of a leader it elected": {[]any{&raft.RequestVoteRequest{LastLogIndex: formed}, &raft.AppendEntriesRequest{}}, true},
	} {
		g := newGate()
		got := false
		for _, m := range x.msgs {
			got = g.passes(m, "")
		}
		if got != x.want {
			t.Errorf("%s: passes %v", name, got)
		}
	}
	g := newGate()
	if g.passes(&raft.RequestVoteRequest{LastLogIndex: formed}, "c1") {
		t.Error("a member that is bound to a cluster votes in a new one")
	}
	g.passes(&raft.AppendEntriesRequest{RPCHeader: raft.RPCHeader{Addr: []byte("l:1")}}, "")
	g.passes(&raft.AppendEntriesRequest{RPCHeader: raft.RPCHeader{Addr: []byte("m:1")}}, "")
	if addr := <-g.refusedLeader; addr != "l:1" {
		t.Errorf("the leader heard of is %s", addr)
	}
	g.open()
	if !g.passes(&raft.TimeoutNowRequest{}, "") || !g.passes(&raft.AppendEntriesRequest{}, "c1") {
		t.Error("an open gate holds something back")
	}
	resp := make(chan raft.RPCResponse, 1)
	refuse(raft.RPC{RespChan: resp}, errNotAdmitted)
	if r := <-resp; !errors.Is(r.Error, errNotAdmitted) {
		t.Errorf("refused with %v", r.Error)
	}
}
