package coordinator

import (
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/msgpack"
)

// behind calls f while a leader has an old placement and has applied no entry of its term, as after
// a restart of all members. The leader catches up when f has ended or waits. No time passes until
// then, so the leader's loop does not see the old placement.
func (m *member) behind(old *membership.Placement, f func()) {
	var wg sync.WaitGroup
	defer wg.Wait()
	synctest.Wait()
	stop := &Watcher{c: make(chan *membership.Placement)} // the next entry waits for this watcher
	m.fsm.mu.Lock()
	m.fsm.watchers[stop] = struct{}{}
	m.fsm.mu.Unlock()
	rate := m.Placement().Limits.Rate + 1
	wg.Go(func() { _ = m.SetLimits(m.c.ctx, membership.Limits{Rate: rate}) })
	synctest.Wait()
	newest := m.fsm.p.Swap(old)
	m.fsm.term.Store(0)
	wg.Go(f)
	synctest.Wait()
	m.fsm.p.Store(newest)
	delete(m.fsm.watchers, stop) // the waiting entry holds the lock
	<-stop.c
}

// TestVirtualTwinAtLeaderThatIsBehind cuts a member off. A leader whose placement does not list the
// member yet must still reserve its id.
func TestVirtualTwinAtLeaderThatIsBehind(t *testing.T) {
	virtual(t, 1, func(c *cluster, _ *rand.Rand) {
		c.grown(names(3)...)
		l, id := c.leader(), c.follower().id
		c.net.isolate(addrOf(id))
		twin := idRequest{ID: id, Address: "stray.test:1", Process: "twin", Empty: true}
		for _, kind := range []uint8{RequestID.Kind, RequestJoin.Kind} {
			q := msgpack.Marshal(joinRequest{twin, l.cfg.ClusterName, ""})
			var err error
			l.behind(&membership.Placement{}, func() { _, err = l.mux.Answer(c.ctx, kind, q) })
			if !errors.Is(err, ErrTaken) {
				c.t.Errorf("request %#x of a second process ends with %v", kind, err)
			}
		}
	})
}

// TestVirtualWipedVoterAtLeaderThatIsBehind has a voter come back without its log. A leader whose
// placement does not list it yet must not take it for a founder, which would keep its vote.
func TestVirtualWipedVoterAtLeaderThatIsBehind(t *testing.T) {
	virtual(t, 1, func(c *cluster, _ *rand.Rand) {
		c.grown(names(3)...)
		l, wiped := c.leader(), c.follower()
		q := joinRequest{wiped.newIDRequest(), l.cfg.ClusterName, ""}
		q.Empty = true
		wiped.kill()
		c.forget(wiped.id)
		c.net.isolate(addrOf(wiped.id)) // so the leader cannot tell that no process is behind the request
		c.eventually(wiped.id+" is down", func() bool { return c.isDown(wiped.id) })
		var err error
		l.behind(&membership.Placement{}, func() { _, err = l.admit(c.ctx, q) })
		if err != nil || hasVote(l.servers(), wiped.id) {
			c.t.Errorf("the join ends with %v; servers %v", err, l.servers())
		}
	})
}

// TestVirtualDepartAtLeaderThatIsBehind unregisters a departed incarnation at a leader
// whose placement still lists it. The member is back on the ring, and must stay in the Raft group.
func TestVirtualDepartAtLeaderThatIsBehind(t *testing.T) {
	virtual(t, 1, func(c *cluster, _ *rand.Rand) {
		c.grown(names(3)...)
		l, m := c.leader(), c.follower()
		rest := slices.DeleteFunc(names(3), func(id string) bool { return id == m.id })
		c.submit(l, admin.ChangeRequest{Remove: []string{m.id}})
		c.placed(rest...)
		old := l.Placement()
		m.setIncarnation(2)
		if err := m.registerAs(c.ctx, 2); err != nil {
			c.t.Fatal(err)
		}
		c.submit(l, admin.ChangeRequest{Add: []string{m.id}})
		c.placed(names(3)...)
		var err error
		was, _ := old.Member(m.id)
		l.behind(old, func() { err = l.unregister(was) })
		if err == nil || !hasVote(l.servers(), m.id) {
			c.t.Errorf("the old incarnation departs: %v; servers %v", err, l.servers())
		}
	})
}

// TestVirtualListingAtLeaderThatIsBehind asks a leader how it lists a member. An answer from an old
// placement must not count as the leader's, because the asking member would wait for no other.
func TestVirtualListingAtLeaderThatIsBehind(t *testing.T) {
	virtual(t, 1, func(c *cluster, _ *rand.Rand) {
		c.grown(names(3)...)
		l, q := c.leader(), VerdictRequest{ClusterID: c.leader().ClusterID()}
		var got VerdictAnswer
		if l.behind(l.Placement(), func() { got = l.judge(c.ctx, q) }); got.IsCertain {
			c.t.Errorf("before the log is applied: %+v", got)
		}
		if got = l.judge(c.ctx, q); !got.IsCertain {
			c.t.Errorf("after the log is applied: %+v", got)
		}
	})
}
