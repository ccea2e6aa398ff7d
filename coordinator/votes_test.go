package coordinator

import (
	"context"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	raftmetrics "github.com/hashicorp/go-metrics/compat"
	"github.com/hashicorp/raft"

	"chainmail/admin"
	"chainmail/coordinator/membership"
)

// TestVotesComeFirst checks that when a change is reported as done, all future voters already have
// their votes. So the first member may fail immediately afterwards.
func TestVotesComeFirst(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := founded(t, "a")
		c.join("b", "c")
		a := c.members["a"]
		w := a.Watch()
		defer w.Close()
		ch := c.submit(a, admin.ChangeRequest{Add: []string{"b", "c"}})
		done := func(h membership.Change) bool { return h.ID == ch.ID && h.Outcome == membership.Done }
		for p := range w.C() {
			if slices.ContainsFunc(p.History, done) {
				break
			}
		}
		if v := c.votes(); !slices.Equal(v, []string{"a", "b", "c"}) {
			t.Fatalf("the change is done and the votes are those of %v", v)
		}
		for _, m := range c.members {
			if m.AwaitsVote() {
				t.Errorf("%s lacks its vote", m.id)
			}
		}
		a.kill()
		delete(c.members, "a")
		c.eventually("another member leads", func() bool {
			return slices.ContainsFunc([]string{"b", "c"}, func(id string) bool { return c.members[id].IsLeader() })
		})
	})
}

const dispatchDelay = time.Millisecond

// slowDispatch is a metrics sink that delays Raft's main loop after it has started to replicate
// entries, as a busy machine may. Raft offers no other way to pause there.
type slowDispatch struct {
	raftmetrics.BlackholeSink
}

func (*slowDispatch) AddSampleWithLabels(key []string, _ float32, _ []raftmetrics.Label) {
	if slices.Equal(key, []string{"raft", "leader", "dispatchLog"}) {
		time.Sleep(dispatchDelay)
	}
}

// slowExcept is a transport that delays AppendEntries for longer than dispatchDelay, except to one
// member.
type slowExcept struct {
	redialing
	fast raft.ServerID
}

func (t slowExcept) AppendEntries(id raft.ServerID, to raft.ServerAddress,
	req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if id != t.fast {
		time.Sleep(2 * dispatchDelay)
	}
	return t.redialing.AppendEntries(id, to, req, resp)
}

// TestVirtualNewVoterAnswersEarly replaces a dead voter. The new voter acknowledges each entry
// before the leader has finished appending it. The surviving voter acknowledges only after that. The
// promotion must still be committed, although the members propose no command.
func TestVirtualNewVoterAnswersEarly(t *testing.T) {
	// The sink is global, so this test must not be parallel.
	cfg := &raftmetrics.Config{FilterDefault: true, TimerGranularity: time.Millisecond}
	if _, err := raftmetrics.NewGlobal(cfg, new(slowDispatch)); err != nil {
		t.Fatal(err)
	}
	defer raftmetrics.NewGlobal(cfg, new(raftmetrics.BlackholeSink))
	virtual(t, 1, func(c *cluster, _ *rand.Rand) {
		c.transport = func(l *local) raft.Transport { return slowExcept{l.filteredTransport().(redialing), "d"} }
		c.grownWith(func(cfg *Config) { cfg.RemoveDownAfter = time.Minute }, "a", "b", "c")
		dead := c.follower()
		c.join("d")
		c.submit(c.leader(), admin.ChangeRequest{Add: []string{"d"}})
		c.placed(names(4)...)
		if got := c.votes(); !slices.Equal(got, names(3)) {
			c.t.Fatalf("got the voters %v, want %v", got, names(3))
		}
		dead.kill()
		c.forget(dead.id)
		rest := slices.DeleteFunc(names(4), func(id string) bool { return id == dead.id })
		c.placed(rest...)
		c.eventually(dead.id+" has left Raft", func() bool { return len(c.leader().Status().Servers) == len(rest) })
	})
}

// A leader that reaches only a non-voter may already have a successor. It must not answer reads,
// even before its lease has expired.
func TestVirtualNonVoterConfirmsNoLeader(t *testing.T) {
	virtual(t, 1, func(c *cluster, _ *rand.Rand) {
		c.grown("a", "b", "c")
		c.join("d")
		l := c.leader()
		for _, s := range l.otherVoters() {
			c.net.isolate(string(s.Address))
		}
		synctest.Wait()
		ctx, done := context.WithTimeout(c.ctx, 2*defaultHeartbeat)
		defer done()
		if p, err := l.LeaderPlacement(ctx); err == nil {
			c.t.Errorf("got the placement %s from a leader without a majority, want an error", p)
		}
	})
}
