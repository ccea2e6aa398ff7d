package integration

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/api"
	"chainmail/internal/process"
	"chainmail/internal/test/pgtest"
	"chainmail/internal/test/testenv"
)

// Each member in turn is killed with SIGKILL under load, and comes back with its data.
// chainmailtest.TestKillAndRestart covers the store in memory.
func TestRestartEachInTurn(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	for _, store := range []string{chainmail.StorePebble, chainmail.StorePostgres} {
		t.Run(store, func(t *testing.T) {
			set := process.Settings{Store: store}
			if store == chainmail.StorePostgres {
				set.DSN = pgtest.Start(t).DSN()
			}
			c := startCluster(t, 3, set)
			c.importRows(500)
			c.startLoad()
			for _, m := range c.members {
				c.must(m.Kill())
				c.awaitLoad(300)
				c.must(m.Start())
				c.awaitReady(c.members...)
				c.awaitLoad(200)
			}
			c.verifyLoad(true)
		})
	}
}

// Each member in turn, all of them voters, loses its whole disk and comes back under its ID. The
// leader demotes it before it takes part in Raft again, and promotes it when it has caught up.
func TestWipeEachInTurn(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	c := startCluster(t, 3, process.Settings{Store: "pebble"})
	c.importRows(500)
	c.startLoad()
	for _, m := range c.members {
		c.must(m.Kill())
		if m == c.members[0] {
			checkDamagedLogIsRefused(t, c, m)
		}
		c.wipe(m)
		c.awaitLoad(300)
		c.must(m.Start())
		c.awaitReady(c.members...)
		c.awaitVoters(3)
		c.awaitLoad(200)
		told := 0
		for _, x := range c.members {
			b, err := os.ReadFile(x.Log())
			c.must(err)
			told += strings.Count(string(b), "a voter comes back without its log: it is demoted: member="+m.ID)
		}
		if told == 0 {
			t.Errorf("%s came back without its log, and no leader has demoted it", m.ID)
		}
	}
	c.verifyLoad(true)
}

// All members lose their power at once. With a store on disk, every acknowledged write is still
// there.
func TestPowerCycleOfAll(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	powerCycle(t, process.Settings{Store: chainmail.StorePebble}, func() {})
}

// All members are killed, and so is the server of the database that holds their store. Every
// acknowledged write is still there.
func TestPowerCycleWithDatabase(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	srv := pgtest.Start(t)
	powerCycle(t, process.Settings{Store: chainmail.StorePostgres, DSN: srv.DSN()}, func() {
		if err := errors.Join(srv.Stop(syscall.SIGQUIT), srv.Run()); err != nil {
			t.Fatal(err)
		}
	})
}

func powerCycle(t *testing.T, set process.Settings, between func()) {
	c := startCluster(t, 3, set)
	c.importRows(500)
	c.startLoadWithTimeout(2 * time.Second) // Stop waits for the calls that are in flight at the kill
	c.awaitLoad(500)
	for _, m := range c.members {
		c.must(m.Signal(syscall.SIGKILL))
	}
	c.load.Stop()
	between()
	for _, m := range c.members {
		c.must(m.Kill())
		c.must(m.Start())
	}
	c.awaitReady(c.members...)
	c.verifyLoad(true)
}

// The database server dies under load. It is down for longer than it takes to detect a silent
// member as down. No member fails because of that, and every acknowledged write is still there.
func TestDatabaseDies(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	srv := pgtest.Start(t)
	c := startCluster(t, 3, process.Settings{Store: chainmail.StorePostgres, DSN: srv.DSN()})
	c.importRows(500)
	c.startLoad()
	c.awaitLoad(500)
	if err := srv.Stop(syscall.SIGQUIT); err != nil {
		t.Fatal(err)
	}
	select {
	case <-time.After(3 * time.Second): // the fault itself
	case <-t.Context().Done():
	}
	if err := srv.Run(); err != nil {
		t.Fatal(err)
	}
	c.awaitLoad(500)
	c.awaitReady(c.members...)
	c.verifyLoad(true)
}

// The leader is killed while a change is in the copy stage, once with a joiner that works and once
// with a joiner that hangs. The change completes without that leader.
func TestLeaderKilledDuringAChange(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	for _, hangs := range []bool{false, true} {
		t.Run(fmt.Sprintf("joiner hangs %t", hangs), func(t *testing.T) {
			c := startCluster(t, 5, process.Settings{})
			c.importRows(manyRows)
			c.startLoad()
			var d *process.Member
			var id string
			if !hangs {
				c.throttleTransfers()
				d = c.join(1)[0]
				id = c.submit(admin.ChangeRequest{Add: []string{d.ID}}).ID
				c.awaitStage(membership.StageCopy)
			} else {
				id, d = c.stallChange()
			}
			leader, _ := c.leader()
			c.must(leader.Kill())
			c.client.SetEndpoints(c.endpointsBut(d))
			c.must(d.Signal(syscall.SIGCONT))
			c.setTransferLimits(membership.Limits{})
			if p := c.awaitChange(id); p.Outcome != membership.Done {
				t.Errorf("the change is %s", p.Outcome)
			}
			c.must(leader.Start())
			c.awaitReady(c.members...)
			c.verifyLoad(true)
		})
	}
}

func (c *cluster) endpointsBut(m *process.Member) (out []string) {
	for _, e := range c.endpoints() {
		if e != m.HTTP {
			out = append(out, e)
		}
	}
	return out
}

// The only voter is suspended. Keys that it does not own are read and written as before.
func TestWithoutVoters(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	c := startCluster(t, 1, process.Settings{Extra: "membership {\n  down_after = \"1500ms\"\n  max_voters = 1\n}\n"})
	c.must(c.apply(admin.ChangeRequest{Add: ids(c.join(3))}))
	c.awaitReady(c.members...)
	c.importRows(200)
	s, err := api.GetLocalStatus.Call(waitContext(t), c.client, nil)
	c.must(err)
	var voter *process.Member
	for _, m := range c.members {
		if m.ID == s.Leader {
			voter = m
		}
	}
	var reachable []string
	for _, r := range c.rows {
		l := c.locate("kv", r.Key)
		if l.Owner != voter.ID {
			reachable = append(reachable, r.Key)
		}
	}
	for _, srv := range c.raft() {
		if srv.Voter && srv.ID != voter.ID {
			t.Fatalf("there are more voters than one: %+v", c.raft())
		}
	}
	c.must(voter.Signal(syscall.SIGSTOP))
	defer voter.Signal(syscall.SIGCONT)
	c.client.SetEndpoints(c.endpointsBut(voter))
	for i, key := range reachable {
		ctx, done := context.WithTimeout(context.Background(), callTimeout)
		if _, err := c.client.Put(ctx, key, []byte(fmt.Sprint(i))); err != nil {
			t.Fatalf("put %s without a voter: %v", key, err)
		}
		if b, _, err := c.client.Get(ctx, key); err != nil || string(b) != fmt.Sprint(i) {
			t.Fatalf("get %s without a voter: %s %v", key, b, err)
		}
		done()
	}
	t.Logf("%d keys written and read without a voter", len(reachable))
}

func (c *cluster) locate(typ, key string) (l admin.Location) {
	c.t.Helper()
	l, err := api.Locate.Query(url.Values{"type": {typ}, "key": {key}}).Call(waitContext(c.t), c.client, nil)
	c.must(err)
	return l
}

func (c *cluster) raft() []coordinator.Server {
	c.t.Helper()
	s, err := api.GetRaft.Call(waitContext(c.t), c.client, nil)
	c.must(err)
	return s.Servers
}

// awaitVoters waits until Raft has n voters.
func (c *cluster) awaitVoters(n int) {
	c.t.Helper()
	c.until(fmt.Sprint(n, " members vote"), func(context.Context) (bool, string) {
		servers := c.raft()
		votes := 0
		for _, s := range servers {
			if s.Voter {
				votes++
			}
		}
		return votes == n, fmt.Sprint(servers)
	})
}

// A member gains ranges while two of their three old replicas cannot be reached. A read there waits
// and fails with an error that says what is missing. It never reports that the key does not exist.
func TestGainedRangeIsNeverServedEmpty(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	c := startCluster(t, 5, process.Settings{})
	c.importRows(manyRows)
	joiner := c.join(1)[0]
	leader, _ := c.leader()
	c.throttleTransfers() // so that the joiner has not filled yet
	c.client.SetEndpoints([]string{leader.HTTP})
	c.submit(admin.ChangeRequest{Add: []string{joiner.ID}})
	c.awaitStage(membership.StageCopy)
	var stopped []*process.Member // at most two, so that Raft keeps its quorum
	for _, m := range c.members[:5] {
		if m != leader && len(stopped) < 2 {
			stopped = append(stopped, m)
			c.must(m.Signal(syscall.SIGSTOP))
		}
	}
	asked, named := 0, 0
	for _, r := range c.rows {
		l := c.locate("kv", r.Key)
		out := 0
		for _, id := range l.Replicas {
			if id == stopped[0].ID || id == stopped[1].ID {
				out++
			}
		}
		gained := !slices.Contains(l.Replicas, joiner.ID) && slices.Contains(l.Next, joiner.ID)
		if out < 2 || !gained {
			continue
		}
		asked++
		text := c.checkReadFails(joiner, r.Key)
		if strings.Contains(text, "step +"+joiner.ID) &&
			strings.Contains(text, stopped[0].ID+" (no answer)") && strings.Contains(text, stopped[1].ID+" (no answer)") {
			named++ // other errors name only the owner, which did not report in time which members it waits for
		}
		if asked >= 3 && named > 0 || asked == 50 {
			break
		}
	}
	if asked == 0 {
		t.Fatal("no key lost two replicas in a gained range: nothing was tried")
	}
	if named == 0 {
		t.Errorf("none of %d errors names the step, %s and %s", asked, stopped[0].ID, stopped[1].ID)
	}
	for _, m := range stopped {
		c.must(m.Signal(syscall.SIGCONT))
	}
	c.client.SetEndpoints(c.endpoints())
	c.setTransferLimits(membership.Limits{})
	var readers sync.WaitGroup
	for part := range slices.Chunk(c.rows, len(c.rows)/16) {
		readers.Go(func() {
			for _, r := range part {
				if b, _, err := c.client.Get(waitContext(t), r.Key); err != nil || string(b) != string(r.Value) {
					t.Errorf("after the heal %s is %.40q, %v", r.Key, b, err)
					return
				}
			}
		})
	}
	readers.Wait()
}

// checkReadFails reads a key with a short timeout, and returns the text of the error. Only the member
// gets that timeout, because on a busy machine its answer may take any time to arrive.
func (c *cluster) checkReadFails(joiner *process.Member, key string) (text string) {
	c.t.Helper()
	cl := api.NewClient([]string{joiner.HTTP}, "", nil)
	defer cl.Close()
	began := time.Now()
	_, err := api.ReadActor.At("kv", key, "get").Query(url.Values{"timeout": {"1500ms"}}).Call(c.t.Context(), cl, nil)
	var p *api.Problem
	if !errors.As(err, &p) || p.Code != "unavailable" && !p.UnknownOutcome || !strings.Contains(p.Detail, key) {
		c.t.Errorf("get %s with one of three replicas gives %v", key, err)
		return ""
	}
	if d := time.Since(began); d < time.Second {
		c.t.Errorf("get %s did not wait: %s", key, d)
	}
	c.t.Logf("%v", err)
	return p.Detail
}

// A member is suspended for a long time and comes back with its old placement. It serves nothing
// stale.
func TestStoppedOwnerComesBack(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	c := startCluster(t, 3, process.Settings{})
	c.importRows(300)
	c.startLoad()
	_, m := c.leader()
	for range 3 {
		c.must(m.Signal(syscall.SIGSTOP))
		c.awaitPlacement(m.ID+" is down", func(p *membership.Placement) bool { x, _ := p.Member(m.ID); return x.Down })
		c.awaitLoad(300)
		c.must(m.Signal(syscall.SIGCONT))
		c.awaitPlacement(m.ID+" is up", func(p *membership.Placement) bool { x, _ := p.Member(m.ID); return !x.Down })
		c.awaitLoad(300)
	}
	l := c.load
	c.load = nil
	l.Stop()
	r, err := l.Verify(waitContext(t), c.endpoints(), func(int) {})
	c.must(err)
	// Unanswered calls are allowed: a suspended member does not answer its own callers.
	if r.Lost > 0 || r.WrongReads > 0 || r.Acknowledged == 0 {
		t.Errorf("%+v", r)
	}
	t.Logf("%d writes and %d reads, errors %v", r.Acknowledged, r.Reads, r.Errors)
}
