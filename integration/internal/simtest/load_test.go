package simtest

import (
	"os"
	"slices"
	"testing"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/test/testenv"
)

// TestSlowMembersCauseNoWork grows a cluster, replaces a member and shrinks it again, while clients read
// and write cold keys. Nothing fails, but everything is slow. That must not add to the work.
func TestSlowMembersCauseNoWork(t *testing.T) {
	testenv.SkipIfShort(t)
	s := New(Options{
		Seed: testenv.Seed(t),
		Cluster: Cluster{Members: 7, Start: 3, Replicas: 3, VNodes: 8, Durable: true, Shards: 1, Probes: true,
			Sizes: core.Sizes{CacheEntries: 64}},
		Load: Load{Keys: 300, Local: true, Gap: 80 * time.Millisecond, Limit: 5 * time.Second},
		Net:  Net{Delay: 5 * time.Millisecond},
		Log:  Log{Lag: 50 * time.Millisecond},
	})
	if *show {
		s.trace.out = os.Stdout
	}
	c := slowCluster{t, s}
	c.start()
	s.o.Net.Backlog = 2 * time.Second
	s.o.Disk.Fsync = 400 * time.Millisecond // a sync takes at least 100 ms, and a read 200 ms on average
	c.checkStable("after the start")
	c.checkChange("growing", membership.ChangeCommand{Add: []string{"m3", "m4", "m5"}})
	c.checkChange("replacing", membership.ChangeCommand{Add: []string{"m6"}, Remove: []string{"m0"}})
	c.checkChange("shrinking", membership.ChangeCommand{Remove: []string{"m1", "m3", "m5"}})
	s.host("m2").crash(false)
	s.host("m2").start()
	c.checkStable("after a restart")
}

// slowCluster is the script of TestSlowMembersCauseNoWork.
type slowCluster struct {
	t *testing.T
	s *Sim
}

// start starts the members, writes each key once, and starts the calls.
func (c slowCluster) start() {
	s := c.s
	for _, h := range s.hosts {
		h.start()
	}
	s.log.bootstrap()
	c.await("the first ring", func() bool { return s.log.p.Running == nil })
	c.run(time.Second)
	for n := range s.o.Load.Keys {
		s.invoke(s.anyUp(), &op{key: s.checks.pick(n).key, method: app}, s.o.Load.Limit)
		c.run(2 * time.Millisecond)
	}
	c.run(time.Second)
	// The keys take turns, so each is evicted before its next call. Slow answers do not lower the rate.
	n := 0
	s.every(s.o.Load.Gap, func() {
		n = (n + 1) % s.o.Load.Keys
		method := [...]string{get, app}[s.rand.IntN(2)]
		s.invoke(s.anyUp(), &op{key: s.checks.pick(n).key, method: method}, s.o.Load.Limit)
	})
}

func (c slowCluster) run(d time.Duration) {
	end := c.s.now.Add(d)
	c.s.after(d, func() {})
	c.s.until(end, func() bool { return false })
}

// await runs until ok returns true. It fails the test on a violation, or if that takes very long.
func (c slowCluster) await(what string, ok func() bool) {
	c.t.Helper()
	if !c.s.until(c.s.now.Add(5*time.Minute), ok) {
		c.t.Fatalf("seed %d: got no end of %s: violation %v, placement %s", c.s.o.Seed, what, c.s.bad, c.s.log.p.String())
	}
}

// isSettled reports whether no change runs, and no member has copies to hand over or to repair.
func (c slowCluster) isSettled() bool {
	hasWork := func(h *host) bool {
		if !h.up() {
			return false
		}
		st := h.stats()
		return st.Revision != c.s.log.p.Revision || !st.Swept || st.Orphans+st.HandingOver > 0
	}
	return c.s.log.p.Running == nil && !slices.ContainsFunc(c.s.hosts, hasWork)
}

// checkChange runs a change until its leavers have departed, and checks the work that it has caused.
func (c slowCluster) checkChange(name string, change membership.ChangeCommand) {
	s := c.s
	s.work = newWork()
	began := s.now
	droppedBefore := c.countDroppedAnswers()
	c.apply(membership.Command{Change: &change})
	c.await(name, c.isSettled)
	w := &s.work
	calls := c.countCalls(name)
	answers := w.sent[protocol.KindRangesCopied] + w.sent[protocol.KindRangesDiffed] + w.sent[protocol.KindFetched]
	c.t.Logf("%s: %v", name, time.Duration(s.now-began).Round(time.Second))
	c.checkRatio(name+": reads that write", w.writingReads, w.reads, 0.02)
	// A change has only some dozen answers, and a step may end while one is under way.
	c.checkRatio(name+": answers to pulls that are dropped", c.countDroppedAnswers()-droppedBefore, answers, 0.1)
	c.checkRatio(name+": pulls of single keys for each call", w.sent[protocol.KindPullKey], calls, 0.01)
	c.checkRatio(name+": Releases for each call", w.sent[protocol.KindRelease], calls, 0.1)
	for _, id := range change.Remove {
		h := s.host(id)
		c.apply(membership.Command{Depart: &membership.Depart{
			Member: id, Incarnation: h.inc, Version: s.log.p.Version, Event: membership.EventDrained}})
		c.apply(membership.Command{Unregister: &membership.Unregister{Member: id, Incarnation: h.inc}})
		h.crash(false)
	}
	c.checkStable("after " + name)
}

func (c slowCluster) apply(command membership.Command) {
	c.t.Helper()
	if r := c.s.log.apply(command); !r.Code.ChangesPlacement() {
		c.t.Fatalf("got %s: %s, want a new placement", r.Code, r.Text)
	}
}

// checkStable checks that members send only the messages of calls, once the last move has ended.
func (c slowCluster) checkStable(name string) {
	c.run(time.Second) // a restarted member has to register
	c.await(name, c.isSettled)
	// An obsolete Offer may still be in flight. Allow one backlog each for the Offer, its answer and
	// the last LossCheck, and a second for the disk.
	c.run(3*c.s.o.Net.Backlog + time.Second)
	c.s.work = newWork()
	c.run(4 * time.Second)
	c.countCalls(name)
	ofCalls := []protocol.Kind{
		protocol.KindAsk, protocol.KindAnswer, protocol.KindProbe, protocol.KindPrepare, protocol.KindPromise,
		protocol.KindAccept, protocol.KindAccepted, protocol.KindConfirm, protocol.KindConfirmed,
	}
	for kind, n := range c.s.work.sent {
		if !slices.Contains(ofCalls, kind) {
			c.t.Errorf("seed %d, %s: got %d messages of kind %d, want only those of calls", c.s.o.Seed, name, n, kind)
		}
	}
}

// countCalls returns the number of calls that were answered. It checks that there are some, and that none has failed.
func (c slowCluster) countCalls(name string) int {
	answers := c.s.work.answers
	served := answers[protocol.CodeOK] + answers[protocol.CodeApp]
	delete(answers, protocol.CodeOK)
	delete(answers, protocol.CodeApp)
	if served == 0 || len(answers) > 0 || c.s.bad != nil {
		c.t.Errorf("seed %d, %s: got %d answers, the failures %v and the violation %v, want only answers",
			c.s.o.Seed, name, served, answers, c.s.bad)
	}
	return served
}

func (c slowCluster) countDroppedAnswers() (n int) {
	for _, h := range c.s.hosts {
		if h.up() {
			n += int(h.stats().DroppedAnswers)
		}
	}
	return n
}

func (c slowCluster) checkRatio(what string, n, of int, maximum float64) {
	c.t.Logf("%s: %d of %d", what, n, of)
	if of == 0 || float64(n) > maximum*float64(of) {
		c.t.Errorf("seed %d, %s: got %d of %d, want at most %v", c.s.o.Seed, what, n, of, maximum)
	}
}
