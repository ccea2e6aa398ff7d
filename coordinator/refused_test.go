package coordinator

import (
	"errors"
	"sync"
	"testing"
	"time"

	"chainmail/coordinator/command"
	"chainmail/coordinator/membership"
)

// TestRefusalsNeedNoEntry checks that commands that the log refuses, or that change nothing, do not
// make the log longer, however often they are sent.
func TestRefusalsNeedNoEntry(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := founded(t, "a", "b", "c")
		invalid := membership.Command{Unregister: &membership.Unregister{Member: "a", Incarnation: 1}} // a is on the ring
		known := membership.Command{Limits: &membership.LimitsCommand{Limits: membership.Limits{Rate: 1000}}}
		if _, err := c.members["a"].propose(c.ctx, known); err != nil {
			t.Fatal(err)
		}
		lead := c.leader()
		before := lead.raft.LastIndex()
		const each = 30
		for _, m := range c.members {
			for range each {
				var r *Refusal
				if _, err := m.propose(c.ctx, invalid); !errors.As(err, &r) || r.Code != membership.CodeInvalid {
					t.Fatalf("forgetting a member of the ring: %v", err)
				}
				if got, err := m.propose(c.ctx, known); err != nil || got.Code != membership.CodeUnchanged {
					t.Fatalf("the same limits again: %+v, %v", got, err)
				}
			}
		}
		if n := lead.raft.LastIndex() - before; lead.IsLeader() && n > each/2 { // some, if members are marked meanwhile
			t.Errorf("%d commands that change nothing made %d entries", 2*each*len(c.members), n)
		}
	})
}

// TestNothingIsRefusedFromThePast checks a command that depends on an entry which a follower has
// applied before the leader. The leader must answer as if it had applied the entry too.
func TestNothingIsRefusedFromThePast(t *testing.T) {
	t.Parallel() // in real time, because goroutines wait for a mutex
	c := newCluster(t)
	c.beat = 2 * time.Second // keeps the leader on a busy machine
	c.found("a", "b", "c")
	lead := c.leader()
	from := c.members["a"]
	if from == lead {
		from = c.members["b"]
	}
	lead.fsm.mu.Lock() // an entry that is applied now stops here, and those after it wait
	unlock := sync.OnceFunc(lead.fsm.mu.Unlock)
	t.Cleanup(unlock)

	var asked sync.WaitGroup
	defer asked.Wait()
	defer unlock()
	const newer = 5
	for i := range newer {
		limits := &membership.LimitsCommand{Limits: membership.Limits{Rate: int64(1000 + i)}}
		asked.Go(func() { lead.propose(c.ctx, membership.Command{Limits: limits}) })
	}
	seen := from.Placement().Revision + newer
	c.eventually("a follower is ahead of the leader", func() bool { return from.Placement().Revision >= seen })

	member := membership.Member{ID: "d", Incarnation: 1, Address: addrOf("d"), Weight: 1}
	for _, cmd := range []membership.Command{
		// Unchanged where the leader is, but not where the follower is.
		{Limits: &membership.LimitsCommand{Limits: lead.Placement().Limits}},
		{Change: &membership.ChangeCommand{Add: []string{member.ID}, Key: "d"}},
	} {
		b, err := command.Encode(cmd)
		if err != nil {
			t.Fatal(err)
		}
		if r, ok := lead.resultWithoutEntry(c.ctx, b); ok {
			t.Errorf("the leader is at revision %d, a follower at %d, and a command is answered without the log: %+v",
				lead.Placement().Revision, seen, r)
		}
	}
	asked.Go(func() {
		if p, err := from.LeaderPlacement(c.ctx); err != nil || p.Revision < seen {
			t.Errorf("a follower has seen revision %d, and the leader returns %v, %v", seen, p, err)
		}
	})
}
