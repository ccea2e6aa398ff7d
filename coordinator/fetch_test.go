package coordinator

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/internal/msgpack"
	"chainmail/internal/test/testenv"
)

// A follower learns of a commit only with the leader's next message. It can fetch the placement before that,
// and pass it on to a member that does not reach the leader.
func TestFetchIsAheadOfRaft(t *testing.T) {
	virtual(t, 1, func(c *cluster, _ *rand.Rand) {
		ids := names(3)
		for _, id := range ids {
			c.start(id, func(cfg *Config) {
				production(cfg)
				cfg.CommitTimeout = 200 * time.Millisecond
			})
		}
		if err := c.members[ids[0]].Bootstrap(c.ctx, voters(ids...), false); err != nil {
			c.t.Fatal(err)
		}
		c.placed(ids...)
		leader, first := c.leader(), c.follower()
		var second *member
		for _, m := range c.members {
			if m != leader && m != first {
				second = m
			}
		}
		c.net.loseAnswers(func(from, to string, kind uint8) bool {
			return from == addrOf(second.id) && to == addrOf(leader.id) && kind == RequestFetch.Kind
		})
		wasAhead := false
		for rate := range int64(10) {
			if err := leader.SetLimits(c.ctx, membership.Limits{Rate: (rate + 1) << 20}); err != nil {
				c.t.Fatal(err)
			}
			want := leader.Placement()
			for _, m := range []*member{first, second} {
				m.FetchPlacement(c.ctx)
				if got := m.Placement(); membership.Digest(got) != membership.Digest(want) {
					c.t.Errorf("member %s: got %v, want %v", m.id, got, want)
				}
				if m.FetchPlacement(c.ctx) {
					c.t.Errorf("member %s: got %v, want nothing newer", m.id, m.Placement())
				}
			}
			wasAhead = wasAhead || first.local.Placement().Revision < want.Revision
		}
		if !wasAhead {
			c.t.Error("Raft was always faster, so the test has shown nothing")
		}
	})
}

// Raft decides whether the copies of a member are still valid after a recovery.
func TestRecoveryIsNotFetched(t *testing.T) {
	virtual(t, 1, func(c *cluster, _ *rand.Rand) {
		c.grown("a", "b", "c")
		recovered := membership.Recover(*c.leaderPlacement(), membership.Recovery{})
		c.leader().fsm.setFetched(&recovered)
		if m := c.follower(); m.FetchPlacement(c.ctx) {
			c.t.Errorf("got %v, want nothing newer", m.Placement())
		}
	})
}

// Any process with a certificate can become a non-voter, and claim to know the leader.
func TestFetchTrustsNobodyElseWhileAVoterAnswers(t *testing.T) {
	virtual(t, 1, func(c *cluster, _ *rand.Rand) {
		ids := names(5)
		c.grown(ids...)
		leader := c.leader().id
		ids = slices.DeleteFunc(ids, func(id string) bool { return id == leader })
		for _, id := range []string{leader, ids[2], ids[3]} {
			c.net.isolate(addrOf(id))
		}
		m := c.members[ids[0]]
		c.eventually("no leader is known", func() bool { return m.Status().LeaderID == "" })
		synctest.Wait()
		var fetches, others atomic.Int32
		c.net.loseAnswers(func(from, _ string, kind uint8) bool {
			if from == addrOf(m.id) && kind == RequestFetch.Kind {
				fetches.Add(1)
			} else if from == addrOf(m.id) {
				others.Add(1)
			}
			return false
		})
		m.FetchPlacement(c.ctx)
		if fetches.Load() != 1 || others.Load() != 0 {
			c.t.Errorf("got %d fetches and %d other requests, want one fetch from the remaining voter", fetches.Load(), others.Load())
		}
	})
}

func TestSilentVoterDoesNotDelayTheNextFetch(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		silent := func(ctx context.Context, _ uint8, _ []byte) ([]byte, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		hasNothing := func(context.Context, uint8, []byte) ([]byte, error) { return msgpack.Marshal([]byte{}), nil }
		began := time.Now()
		_, isAnswered := fetchFrom(t.Context(), 1, queueTimeout, silent, hasNothing)
		if got := time.Since(began); !isAnswered || got != leaderFetchTimeout {
			t.Errorf("got the answer %t after %s, want true after %s", isAnswered, got, leaderFetchTimeout)
		}
	})
}
