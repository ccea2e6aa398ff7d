package integration

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/api"
	"chainmail/internal/demo/load"
	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
)

// throttleTransfers makes transfers so slow that a change stays in the copy stage.
func (c *cluster) throttleTransfers() {
	c.t.Helper()
	c.setTransferLimits(membership.Limits{Rate: 1024})
}

func (c *cluster) setTransferLimits(l membership.Limits) {
	c.t.Helper()
	_, err := api.SetLimits.Call(waitContext(c.t), c.client, l)
	c.must(err)
}

// manyRows is how many rows keep a change in the copy stage. They have more bytes than the burst of
// a throttled transfer.
const manyRows = 8000

// withoutErrors runs f under load and checks that callers saw no error. It logs how long keys
// paused.
func (c *cluster) withoutErrors(f func()) {
	c.t.Helper()
	w := c.load.Open()
	f()
	c.load.Shut()
	p := load.PausesOf(w)
	c.t.Logf("longest pauses of keys: p50 %.1f ms, p99 %.1f ms, max %.1f ms", p.P50, p.P99, p.Max)
	c.awaitLoad(300)
	c.verifyLoad(false)
}

// TestTripleAndReplaceAll adds 12 members to 6 in one change, and then removes all but 6 of the new ones.
func TestTripleAndReplaceAll(t *testing.T) {
	testenv.SkipUnlessSoak(t)
	c := startCluster(t, 6, process.Settings{})
	c.importRows(manyRows)
	c.startLoad()
	joined := c.join(12)
	leaving := slices.Clone(c.members[:12])
	c.withoutErrors(func() {
		c.must(c.apply(admin.ChangeRequest{Add: ids(joined)}))
		c.awaitReady(joined...)
		c.awaitLoad(300)
		c.must(c.apply(admin.ChangeRequest{Remove: ids(leaving)}))
		c.awaitExit(leaving...)
	})
}

func TestReplaceOne(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	c := startCluster(t, 3, process.Settings{})
	c.importRows(1000)
	c.startLoad()
	d := c.join(1)[0]
	plan, err := api.PlanChange.Call(waitContext(t), c.client,
		admin.ChangeRequest{Add: []string{d.ID}, Remove: []string{"m1"}})
	c.must(err)
	if len(plan.Steps) != 2 || plan.Steps[0].Step != "+m4" || plan.Steps[1].Step != "-m1" || !plan.OK() {
		t.Errorf("plan: %+v", plan)
	}
	keys := 0
	for _, m := range plan.Steps[0].Moves {
		keys += m.Keys // of 1,200 keys; m4 becomes one of the three replicas of 3 in 4 keys
	}
	if keys < 600 || keys > 1200 {
		t.Errorf("about %d keys are planned to move: %+v", keys, plan.Steps[0])
	}
	c.withoutErrors(func() {
		c.must(c.apply(admin.ChangeRequest{Add: []string{d.ID}, Remove: []string{"m1"}}))
		c.awaitExit(c.members[0])
	})
}

// One change adds five members. Another one removes all but one of them, and the founder.
func TestFiveJoinAndFiveLeave(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	c := startCluster(t, 1, process.Settings{})
	c.importRows(500)
	c.startLoad()
	five := c.join(5)
	c.withoutErrors(func() {
		c.must(c.apply(admin.ChangeRequest{Add: ids(five)}))
		c.awaitReady(five...)
		c.awaitLoad(300)
		leaving := c.members[:5]
		c.must(c.apply(admin.ChangeRequest{Remove: ids(leaving), Accept: []string{admin.WarnReplicas}}))
		c.awaitExit(leaving...)
	})
}

func TestLeaveOnSIGTERM(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	for _, store := range []string{"memory", "pebble"} {
		t.Run(store, func(t *testing.T) {
			set := process.Settings{Store: store}
			if store == "pebble" {
				set.Extra = "membership {\n  down_after = \"1500ms\"\n  leave_on_terminate = true\n}\n"
			}
			c := startCluster(t, 4, set)
			c.importRows(500)
			c.startLoad()
			c.withoutErrors(func() {
				c.must(c.members[3].Signal(syscall.SIGTERM))
				c.awaitExit(c.members[3])
				c.awaitPlacement("m4 is not listed", func(p *membership.Placement) bool { _, ok := p.Member("m4"); return !ok })
			})
		})
	}
}

func TestLastMemberCannotLeave(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	c := startCluster(t, 1, process.Settings{})
	var p *api.Problem
	if _, err := api.Leave.Call(waitContext(t), c.client, nil); !errors.As(err, &p) || p.Code != "last-member" {
		t.Errorf("leave gives %v", err)
	}
	c.must(c.members[0].Signal(syscall.SIGTERM))
	c.must(c.members[0].Wait(waitContext(t))) // it only stops
}

func TestAbortInCopy(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	c := startCluster(t, 3, process.Settings{})
	c.importRows(manyRows)
	c.throttleTransfers()
	c.startLoad()
	d := c.join(1)
	ch := c.submit(admin.ChangeRequest{Add: ids(d)})
	c.awaitStage(membership.StageCopy)
	c.awaitLoad(300)
	c.checkSecondChangeRefused(ch.ID)
	c.until("the progress says what is left", func(ctx context.Context) (bool, string) {
		p, err := c.client.Progress(ctx, ch.ID)
		if err != nil || len(p.Filling) != 1 || len(p.Filling[0].Filling) != 1 || len(p.Waiting) == 0 {
			return false, fmt.Sprintf("%+v waits %v: %v", p.Filling, p.Waiting, err)
		}
		f := p.Filling[0].Filling[0]
		estimated := f.Keys > 0 && f.Bytes > 0 && f.KeysLeft > 0 && f.BytesLeft > 0
		return p.Filling[0].ID == d[0].ID && estimated && len(f.Sources) == 3, fmt.Sprintf("%+v", f)
	})
	c.abort(ch.ID)
	c.awaitLoad(300)
	c.setTransferLimits(membership.Limits{})
	c.withoutErrors(func() { c.must(c.apply(admin.ChangeRequest{Add: ids(d)})) }) // the same change again, now to its end
}

func (c *cluster) checkSecondChangeRefused(running string) {
	c.t.Helper()
	_, err := c.client.Submit(waitContext(c.t), admin.ChangeRequest{Remove: []string{"m2"}})
	var p *api.Problem
	if !errors.As(err, &p) || p.Code != "change-running" || p.Change != running {
		c.t.Errorf("a second change gives %v", err)
	}
}

func (c *cluster) abort(id string) {
	c.t.Helper()
	if ch, err := api.SteerChange.At(id+":abort").Call(waitContext(c.t), c.client, nil); err != nil ||
		ch.Outcome != membership.Aborted {
		c.t.Fatalf("abort of change %s: %+v, %v", id, ch, err)
	}
	if p := c.awaitChange(id); p.Outcome != membership.Aborted {
		c.t.Errorf("change %s is %s", id, p.Outcome)
	}
	if p := c.placement(); len(p.Base) != 3 || p.Stage != membership.StageStable {
		c.t.Errorf("after the abort: %s", &p)
	}
}

// stallChange suspends a new member and then submits a change that adds it. The change stays in the
// copy stage, where no key needs the joiner yet.
func (c *cluster) stallChange() (id string, joiner *process.Member) {
	c.t.Helper()
	joiner = c.join(1)[0]
	c.must(joiner.Signal(syscall.SIGSTOP))
	c.client.SetEndpoints(httpAddrs(c.members[:3]))
	ch := c.submit(admin.ChangeRequest{Add: []string{joiner.ID}, Accept: []string{admin.WarnDown}})
	c.awaitPlacement("the joiner is down", func(p *membership.Placement) bool { m, _ := p.Member(joiner.ID); return m.Down })
	return ch.ID, joiner
}

func httpAddrs(ms []*process.Member) (out []string) {
	for _, m := range ms {
		out = append(out, m.HTTP)
	}
	return out
}

func TestAbortWhileJoinerHangs(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	c := startCluster(t, 3, process.Settings{})
	c.importRows(500)
	c.startLoad()
	id, joiner := c.stallChange()
	// Progress names the member that the change waits for, and reports it as down.
	p, err := c.client.Progress(waitContext(t), id)
	c.must(err)
	if len(p.Waiting) == 0 || p.Waiting[0].Member != joiner.ID || !p.Waiting[0].Down || p.Step != "+"+joiner.ID || p.Stage != "copy" {
		t.Errorf("progress: %+v", p)
	}
	c.awaitLoad(300)
	c.abort(id)
	c.must(joiner.Signal(syscall.SIGCONT))
	c.awaitLoad(300)
	c.awaitPlacement("the joiner is up", func(p *membership.Placement) bool { m, _ := p.Member(joiner.ID); return !m.Down })
	c.must(c.apply(admin.ChangeRequest{Add: []string{joiner.ID}}))
	c.verifyLoad(true)
}

func TestRetargetWhenJoinerDies(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	c := startCluster(t, 3, process.Settings{})
	c.importRows(500)
	c.startLoad()
	id, dead := c.stallChange()
	other := c.join(1)[0]
	c.must(dead.Kill())
	ch := c.submit(admin.ChangeRequest{Remove: []string{dead.ID}, Add: []string{other.ID}, Retarget: true})
	if p := c.awaitChange(id); p.Outcome != membership.Retargeted {
		t.Errorf("the first change is %s", p.Outcome)
	}
	if p := c.awaitChange(ch.ID); p.Outcome != membership.Done {
		t.Errorf("the second change is %s", p.Outcome)
	}
	if p := c.placement(); !membership.In(p.Base, other.ID) || membership.In(p.Base, dead.ID) {
		t.Errorf("ring is %s", &p)
	}
	c.verifyLoad(true)
}

func TestPauseAndResume(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	c := startCluster(t, 3, process.Settings{})
	c.importRows(manyRows)
	c.throttleTransfers()
	c.startLoad()
	d := c.join(1)
	ch := c.submit(admin.ChangeRequest{Add: ids(d)})
	if ch, err := api.SteerChange.At(ch.ID+":pause").Call(waitContext(t), c.client, nil); err != nil || !ch.Paused {
		t.Fatalf("pause: %+v, %v", ch, err)
	}
	c.setTransferLimits(membership.Limits{})
	c.until("only the pause keeps the change", func(ctx context.Context) (bool, string) {
		p, err := c.client.Progress(ctx, ch.ID)
		forOperator := len(p.Waiting) == 1 && p.Waiting[0].Member == ""
		return err == nil && p.Paused && p.Stage == "copy" && forOperator, fmt.Sprint(p, p.Waiting, err)
	})
	c.awaitLoad(300)
	if p := c.placement(); p.Stage != membership.StageCopy {
		t.Errorf("a paused change is at %s", &p)
	}
	c.withoutErrors(func() {
		_, err := api.SteerChange.At(ch.ID+":resume").Call(waitContext(t), c.client, nil)
		c.must(err)
		c.awaitChange(ch.ID)
	})
}

func TestIdempotencyKeyAndExpectedVersion(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	c := startCluster(t, 3, process.Settings{})
	d := c.join(1)
	ctx := waitContext(t)
	var p *api.Problem
	q := admin.ChangeRequest{Add: ids(d), ExpectVersion: 1}
	if _, err := c.client.Submit(ctx, q); !errors.As(err, &p) || p.Code != "stale" {
		t.Errorf("an old expected version gives %v", err)
	}
	q = admin.ChangeRequest{Add: ids(d), Key: "k1", ExpectVersion: c.placement().Version}
	first := c.submit(q)
	again := c.submit(q)
	if first.ID == "" || again.ID != first.ID {
		t.Errorf("the same key gave %s and %s", first.ID, again.ID)
	}
	q = admin.ChangeRequest{Remove: []string{"m1"}, Key: "k1"}
	if _, err := c.client.Submit(ctx, q); !errors.As(err, &p) || p.Code != "key-reused" || p.Change != first.ID {
		t.Errorf("the key with another body gives %v", err)
	}
	c.awaitChange(first.ID)
	q = admin.ChangeRequest{Remove: []string{"nobody"}}
	if _, err := c.client.Submit(ctx, q); !errors.As(err, &p) || p.Code != "unknown-member" || !strings.Contains(p.Detail, "nobody") {
		t.Errorf("an unknown member gives %v", err)
	}
	q = admin.ChangeRequest{Remove: []string{"m1", "m2", "m3", "m4"}}
	if _, err := c.client.Submit(ctx, q); !errors.As(err, &p) || p.Code != "invalid" {
		t.Errorf("removing everybody gives %v", err)
	}
	list, err := api.ListChanges.Call(ctx, c.client, nil)
	c.must(err)
	if len(list.Changes) < 2 || list.Changes[0].ID != first.ID || list.Changes[0].Outcome != membership.Done ||
		list.Changes[0].EndedAt < list.Changes[0].StartedAt {
		t.Errorf("history: %+v", list)
	}
}

// A removed member can start again with its old data. It is a standby until an operator adds it.
func TestRemovedMemberComesBack(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	c := startCluster(t, 4, process.Settings{Store: "pebble"})
	c.importRows(300)
	c.startLoad()
	m := c.members[3]
	c.must(c.apply(admin.ChangeRequest{Remove: []string{m.ID}}))
	c.awaitExit(m)
	c.awaitPlacement("m4 is unregistered", func(p *membership.Placement) bool { _, ok := p.Member("m4"); return !ok })
	c.must(m.Start())
	c.awaitReady(m)
	c.awaitPlacement("m4 is a standby", func(p *membership.Placement) bool {
		x, ok := p.Member(m.ID)
		return ok && x.StateText() == "standby"
	})
	expect(t, c, 0, "done", "change", "apply", "--members", "m1,m2,m3,m4")
	c.awaitRingSize(4)
	c.awaitReady(c.members...)
	c.verifyLoad(true)
}

// awaitRingSize waits until the ring has n members and no change is running.
func (c *cluster) awaitRingSize(n int) {
	c.t.Helper()
	c.awaitPlacement(fmt.Sprintf("a ring of %d members", n), func(p *membership.Placement) bool {
		return len(p.Base) == n && p.Running == nil
	})
}

const (
	// maxRestartPause is the longest pause that docs/concepts/guarantees.md promises for a planned restart, in
	// milliseconds.
	maxRestartPause = 200
	// stallsPerRequest is how many stalls of this machine can delay one request. A request needs
	// several messages and writes, one after the other.
	stallsPerRequest = 4
)

// checkPause checks the longest pause of a restart. Other work on the machine makes all requests slower.
// So the limit grows with the longest pause just before the restart, and with the longest time for
// which the machine held up a thread or a write.
func checkPause(t *testing.T, what string, p, before load.Pauses, check bool) {
	t.Helper()
	maximum := maxRestartPause + 2*before.Max + stallsPerRequest*max(p.Machine, before.Machine)
	t.Logf("%s: pauses in ms %+v, before %+v, at most %.0f", what, p, before, maximum)
	if check && p.Max > maximum {
		t.Errorf("%s: a key paused for %.0f ms, at most %.0f are allowed: %d, and what this machine takes for itself",
			what, p.Max, maximum, maxRestartPause)
	}
}

// Members with the default configuration are stopped and started again, first one after the other,
// then all at the same time. The ring stays the same. Data is lost only if it is in memory alone
// and all members stop.
func TestRestartWithDefaults(t *testing.T) {
	testenv.SkipUnlessRealTime(t)
	for _, store := range []string{"memory", "pebble"} {
		t.Run(store, func(t *testing.T) {
			c := startCluster(t, 3, process.Settings{Store: store})
			c.importRows(300)
			c.startLoad()
			stop := func(ms ...*process.Member) {
				for _, m := range ms {
					c.must(m.Signal(syscall.SIGTERM))
				}
				c.awaitExit(ms...)
			}
			for _, m := range c.members {
				quiet := c.load.Open()
				c.awaitLoad(200)
				w := c.load.Open()
				stop(m)
				c.awaitLoad(200)
				if store == "memory" { // a member in memory leaves when it stops
					expect(t, c, exitUnhealthy, "1 too few", "status")
				}
				c.must(m.Start())
				c.client.SetEndpoints(c.endpoints())
				c.awaitRingSize(3)
				c.awaitReady(c.members...)
				c.awaitLoad(200) // it gets its keys back when it is ready
				c.load.Shut()
				checkPause(t, m.ID+" restarts", load.PausesOf(w), load.PausesOf(quiet), store != "memory")
			}
			c.verifyLoad(store == "memory")
			values := func() (out []string) {
				for _, r := range c.rows {
					v, stamp, err := c.client.Get(waitContext(t), r.Key)
					out = append(out, fmt.Sprint(r.Key, " ", string(v), " ", stamp, " ", err))
				}
				return out
			}
			before := values()
			stop(c.members...)
			for _, m := range c.members {
				c.must(m.Start())
			}
			c.client.SetEndpoints(c.endpoints())
			c.awaitRingSize(3)
			c.awaitReady(c.members...)
			for i, v := range values() {
				if store != "memory" && v != before[i] { // data in memory is lost when all members stop
					t.Fatalf("after a restart of all: %s; before: %s", v, before[i])
				}
			}
		})
	}
}

// A member is removed while it is suspended. It learns of its removal when it continues, although
// the others no longer send it anything. Either they refuse it, or it is still in time to leave
// normally.
func TestRemovedWhileStopped(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	c := startCluster(t, 4, process.Settings{})
	c.importRows(300)
	c.startLoad()
	ended := func(m *process.Member) {
		ctx, done := context.WithTimeout(context.Background(), waitTimeout)
		defer done()
		err := m.Wait(ctx)
		if ctx.Err() != nil || err != nil && !strings.Contains(err.Error(), "removed") ||
			err == nil && !strings.Contains(m.Tail(20), "left the cluster") {
			t.Errorf("%s, which was removed while it was stopped: %v; it said:\n%s", m.ID, err, m.Tail(20))
		}
	}
	_, m := c.leader()
	c.client.SetEndpoints(httpAddrs(slices.DeleteFunc(slices.Clone(c.members), func(x *process.Member) bool { return x == m })))
	c.must(m.Signal(syscall.SIGSTOP))
	c.must(c.apply(admin.ChangeRequest{Remove: []string{m.ID}}))
	c.awaitLoad(300)
	c.must(m.Signal(syscall.SIGCONT))
	ended(m)
	l := c.load
	c.load = nil
	l.Stop()
	others := slices.DeleteFunc(slices.Clone(c.members), func(x *process.Member) bool { return x == m })
	r, err := l.Verify(waitContext(t), httpAddrs(others), func(int) {})
	c.must(err)
	// Unanswered calls are allowed: a suspended member does not answer its own callers.
	if r.Lost > 0 || r.WrongReads > 0 || r.Acknowledged == 0 {
		t.Errorf("%+v", r)
	}
}
