package inprocess

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/member"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// Members that call JoinRing at the same time get on the ring one after the other. One leaves, and
// a new process with its ID joins again.
func TestJoinRingAndLeave(t *testing.T) {
	t.Parallel()
	g := newGroup(t)
	first := g.startFirst()
	ready(t, first)
	ctx := waitContext(t)
	nodes := []*chainmail.Node{first}
	for _, id := range []string{"b", "c", "d"} {
		nodes = append(nodes, g.startJoining(id, first))
	}
	var wg sync.WaitGroup
	for _, n := range nodes { // the first member is on the ring already
		wg.Go(func() {
			if err := n.JoinRing(ctx); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	if err := nodes[2].Leave(ctx, fewReplicas); err != nil {
		t.Fatal(err)
	}
	nodes[2].Close()
	again := g.startJoining("c", first)
	if err := again.JoinRing(ctx); err != nil {
		t.Fatal(err)
	}
	if p := coordinator.Of(again).Placement(); len(p.Base) != 4 || !p.Places("c") {
		t.Errorf("the placement is %s", p)
	}
}

// A standby, which only follows the log, can leave too. Afterwards no member lists it.
func TestStandbyLeaves(t *testing.T) {
	t.Parallel()
	g := newGroup(t)
	first := g.startFirst()
	ready(t, first)
	standby := g.startJoining("b", first)
	ready(t, standby)
	ctx := waitContext(t)
	if err := standby.Leave(ctx); err != nil {
		t.Fatal(err)
	}
	if p := coordinator.Of(first).Placement(); len(p.Members) != 1 || len(coordinator.Of(first).Status().Servers) != 1 {
		t.Errorf("after the standby has left: %+v", p.Members)
	}
	if err := standby.Leave(ctx); err != nil {
		t.Errorf("leaving twice gives %v", err)
	}
}

// startPair starts the member a, which forms a cluster. It also returns the configuration of a
// second member b, which has a data directory and joins a as a standby.
func (g *group) startPair() (*chainmail.Node, chainmail.Config) {
	first := g.startFirst()
	ready(g.t, first)
	b := testConfig("b")
	b.DataDir = g.Dir("b")
	b.Store = chainmail.StorePebble
	b.RetryJoin = []string{first.Addr()}
	return first, b
}

// removeWhenDown waits until n regards the member id as down, and removes that member from the cluster.
func removeWhenDown(t *testing.T, n *chainmail.Node, id string) {
	t.Helper()
	until(t, id+" is down", func() bool { m, _ := coordinator.Of(n).Placement().Record(id); return m.Down })
	if _, err := n.Coordinator().Submit(waitContext(t), admin.ChangeRequest{Remove: []string{id}}); err != nil {
		t.Fatal(err)
	}
	until(t, id+" is removed", func() bool { _, ok := coordinator.Of(n).Placement().Member(id); return !ok })
}

// removeUnnoticed has the member a remove the member b while they cannot reach each other.
func removeUnnoticed(t *testing.T, g *group, a *chainmail.Node) {
	t.Helper()
	cut := func(broken bool) { g.Cut("a", "b", broken); g.Cut("b", "a", broken) }
	cut(true)
	removeWhenDown(t, a, "b")
	cut(false)
}

// A standby that has left, or was removed while it was down, starts again with its data directory.
// The test runs in virtual time, because a starting member waits only briefly to hear of its removal.
func TestStandbyComesBack(t *testing.T) {
	t.Parallel()
	testenv.VirtualTime(t, func(t *testing.T) {
		g := newGroup(t)
		first, c := g.startPair()
		standby := g.launch(c)
		ready(t, standby)
		c.RetryJoin = nil // its store knows the others
		ctx := waitContext(t)
		if err := errors.Join(standby.Leave(ctx), standby.Close()); err != nil {
			t.Fatal(err)
		}
		standby = g.launch(c)
		ready(t, standby)
		standby.Close()
		removeWhenDown(t, first, "b")
		ready(t, g.launch(c))
	})
}

// JoinRing and WaitReady return ErrRemoved after Leave. They also do if a member that was removed while
// it was stopped reaches nobody at its start. In both cases the next start succeeds, even if it is unconnected too.
func TestRemovedMemberDoesNotWait(t *testing.T) {
	t.Parallel()
	testenv.VirtualTime(t, func(t *testing.T) {
		wantRemoved := func(when string, n *chainmail.Node) {
			if err := n.WaitReady(waitContext(t)); !errors.Is(err, chainmail.ErrRemoved) {
				t.Errorf("%s, WaitReady gives %v, want ErrRemoved", when, err)
			}
			if err := n.JoinRing(waitContext(t)); !errors.Is(err, chainmail.ErrRemoved) {
				t.Errorf("%s, JoinRing gives %v, want ErrRemoved", when, err)
			}
			n.Close()
		}
		g := newGroup(t)
		first, c := g.startPair()
		b := g.launch(c)
		ctx := waitContext(t)
		if err := errors.Join(b.WaitReady(ctx), b.Leave(ctx, fewReplicas)); err != nil {
			t.Fatal(err)
		}
		wantRemoved("after Leave", b)
		startUnconnected := func() *chainmail.Node {
			g.Cut("b", "a", true)
			defer g.Cut("b", "a", false)
			return g.launch(c)
		}
		b = startUnconnected()
		ready(t, b)
		b.Close()
		removeWhenDown(t, first, "b")
		wantRemoved("after a start without a connection", startUnconnected())
		ready(t, startUnconnected())
	})
}

// JoinRing returns ErrRemoved if the member learns of its removal while it submits the change.
func TestJoinRingLearnsOfRemoval(t *testing.T) {
	t.Parallel()
	testenv.VirtualTime(t, func(t *testing.T) {
		g := newGroup(t)
		first, c := g.startPair()
		b := g.launch(c)
		ready(t, b)
		removeUnnoticed(t, g, first)
		ctx := waitContext(t)
		if err := b.JoinRing(ctx); !errors.Is(err, chainmail.ErrRemoved) || ctx.Err() != nil {
			t.Errorf("JoinRing gives %v, want ErrRemoved before its deadline", err)
		}
	})
}

// A member that has handed over its copies ends without an error, even if it is removed while OnRemoved runs.
func TestRemovalDuringOnRemoved(t *testing.T) {
	t.Parallel()
	testenv.VirtualTime(t, func(t *testing.T) {
		g := newGroup(t)
		first, c := g.startPair()
		called, resume := make(chan struct{}), make(chan struct{})
		c.OnRemoved = func(context.Context) { close(called); <-resume }
		b := g.launch(c)
		ready(t, b)
		left := make(chan error, 1)
		go func() { left <- b.Leave(waitContext(t), fewReplicas) }()
		<-called
		removeUnnoticed(t, g, first)
		close(resume)
		if err := errors.Join(<-left, b.Err()); err != nil {
			t.Errorf("b ends with: %v", err)
		}
	})
}

// A member that leaves ends without an error, even if the leader's answer is lost. After 3 s without a
// leader, the member registers again. That is refused, possibly before its request to depart is answered.
func TestLeaveEndsWithoutError(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	for outage := 3 * time.Second; outage < 5*time.Second; outage += 50 * time.Millisecond {
		testenv.VirtualTime(t, func(t *testing.T) {
			g := newGroup(t)
			first, c := g.startPair()
			b := g.launch(c)
			ready(t, b)
			placements := coordinator.Of(first).Watch()
			defer placements.Close()
			left := make(chan error, 1)
			go func() { left <- b.Leave(waitContext(t), fewReplicas) }()
			for listed := true; listed; {
				_, listed = (<-placements.C()).Member("b")
			}
			g.Cut("a", "b", true)
			time.AfterFunc(outage, func() { g.Cut("a", "b", false) })
			if err := errors.Join(<-left, b.Err()); err != nil {
				t.Errorf("with an outage of %s, b ends with: %v", outage, err)
			}
		})
	}
}

// Leave fails without a cluster, and does not wait for one.
func TestLeaveNoCluster(t *testing.T) {
	g := newGroup(t)
	n := g.launch(testConfig("a"))
	if err := n.Leave(waitContext(t)); !errors.Is(err, chainmail.ErrNoCluster) || !strings.Contains(err.Error(), "member a") {
		t.Errorf("leaving no cluster gives %v", err)
	}
}

// Leave fails on a closed node, whether it was part of a cluster or not.
func TestLeaveWhenClosed(t *testing.T) {
	t.Parallel()
	g := newGroup(t)
	alone := g.launch(testConfig("a"))
	one, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true})
	if err != nil {
		t.Fatal(err)
	}
	three := g.cluster(3, nil)
	for name, n := range map[string]*chainmail.Node{"without a cluster": alone, "the only member": one, "one of three": three[0]} {
		n.Close()
		if err := n.Leave(waitContext(t)); !errors.Is(err, rpc.ErrClosed) {
			t.Errorf("%s: leaving with a closed node gives %v", name, err)
		}
	}
}

// Without a cluster, JoinRing waits until its context ends. On a closed node it fails.
func TestJoinRingEndsWithItsContext(t *testing.T) {
	g := newGroup(t)
	n := g.launch(testConfig("a"))
	ctx, done := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer done()
	if err := n.JoinRing(ctx); !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "member a") {
		t.Errorf("JoinRing without a cluster gives %v", err)
	}
	n.Close()
	if err := n.JoinRing(t.Context()); !errors.Is(err, rpc.ErrClosed) {
		t.Errorf("JoinRing with a closed node gives %v", err)
	}
}

// The cluster puts its first member on the ring by itself. JoinRing may be called at about the same
// time.
func TestFirstMemberJoinsRing(t *testing.T) {
	t.Parallel()
	for range 10 {
		c := testConfig("a")
		c.BootstrapExpect = 1
		c.Raft.Heartbeat = 100 * time.Millisecond
		g := newGroup(t)
		n := g.launch(c)
		if err := n.JoinRing(waitContext(t)); err != nil {
			t.Fatal(err)
		}
		n.Close()
	}
}

// A serving member reports that it is ready even while others join and leave, because a load
// balancer may ask at any time.
func TestReadyDuringChanges(t *testing.T) {
	testenv.SkipIfShort(t)
	g := newGroup(t)
	a := g.startFirst()
	ctx := waitContext(t)
	if err := a.JoinRing(ctx); err != nil {
		t.Fatal(err)
	}
	over, looks := make(chan struct{}), 0
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			for _, c := range a.Admin().Ready(ctx) {
				if !c.OK {
					t.Errorf("%+v", c)
				}
			}
			looks++
			select {
			case <-over:
				return
			default:
			}
		}
	})
	for i := range 3 {
		b := g.startJoining(fmt.Sprint("b", i), a)
		if err := b.JoinRing(ctx); err != nil {
			t.Error(err)
		}
		if err := b.Leave(ctx, fewReplicas); err != nil {
			t.Error(err)
		}
		b.Close()
	}
	close(over)
	wg.Wait()
	t.Logf("%d looks", looks)
}

// TestJoinRingWithoutAType starts a member that lacks an actor type of the others. It joins the ring
// only if that warning is accepted.
func TestJoinRingWithoutAType(t *testing.T) {
	t.Parallel()
	type none struct{}
	typ := actor.NewType("orders", actor.Options[none]{})
	g := newGroup(t)
	nodes := g.cluster(1, func(c *chainmail.Config) { c.Types = []actor.Registered{typ} })
	n := g.startJoining("old", nodes[0])
	ctx := waitContext(t)
	err := n.JoinRing(ctx)
	if err == nil || !strings.Contains(err.Error(), "member old does not have type orders, but member m1 has it") {
		t.Fatalf("a member without the type joins the ring: %v", err)
	}
	if err := n.JoinRing(ctx, chainmail.Accept(admin.WarnTypes)); err != nil {
		t.Fatal(err)
	}
}

// If Leave does not finish in time, its error names what is left: here a running handler and its
// key.
func TestLeaveNamesWhatIsLeft(t *testing.T) {
	block := make(chan struct{})
	typ := actor.NewType("slow", actor.Options[struct{ N int }]{})
	wait := actor.Handle(typ, "wait", func(ctx context.Context, s *struct{ N int }, _ actor.None) (int, error) {
		<-block
		s.N++
		return s.N, nil
	})
	g := newGroup(t)
	nodes := g.cluster(3, func(c *chainmail.Config) { c.Types = []actor.Registered{typ} })
	key := keyOf(t, nodes[0], "slow", nodes[2].ID())
	answered := make(chan error, 1)
	ctx := waitContext(t)
	go func() {
		_, err := wait.Ask(ctx, nodes[0], key, actor.None{})
		answered <- err
	}()
	for running := false; !running && ctx.Err() == nil; {
		member.Of(nodes[2]).Engine.Each(ctx, func(c *core.Core) {
			running = running || strings.Contains(fmt.Sprint(c.Left(10)), "runs wait")
		})
	}
	short, done := context.WithCancel(ctx)
	go func() {
		defer done()
		w := coordinator.Of(nodes[2]).Watch()
		defer w.Close()
		for placed := true; placed; {
			select {
			case p := <-w.C():
				placed = p.Places(nodes[2].ID())
			case <-ctx.Done():
				return
			}
		}
	}()
	if err := nodes[2].Leave(short, fewReplicas); err == nil ||
		!strings.Contains(err.Error(), protocol.Key{Type: "slow", Name: key}.Hashed()+" (runs wait)") {
		t.Errorf("leave with a handler that does not return gives %v", err)
	}
	close(block)
	if err := <-answered; err != nil {
		t.Errorf("the message was not answered: %v", err)
	}
	if err := nodes[2].Leave(ctx, fewReplicas); err != nil {
		t.Error(err)
	}
}

// TestJoinerDies closes a joining member while it fetches its copies. With two replicas, writes
// would need the dead member if the step were completed. All keys must still accept writes, and the
// change must end by itself.
func TestJoinerDies(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	const (
		keys       = 300
		writeLimit = 10 * time.Second // less than the 15 s after which the change continues without the dead member
	)
	two := func(c *chainmail.Config) { c.Replicas = 2 }
	g := newGroup(t)
	nodes := g.cluster(3, two)
	write := func(what string) {
		t.Helper()
		for i := range keys {
			if _, err := nodes[i%3].KV().Put(withTimeout(t, writeLimit), fmt.Sprint("k", i), make([]byte, 1024)); err != nil {
				t.Fatalf("%s: %v; placement %s", what, err, coordinator.Of(nodes[0]).Placement())
			}
		}
	}
	write("before")
	cfg := testConfig("m4")
	two(&cfg)
	cfg.RetryJoin = []string{nodes[0].Addr()}
	joiner := g.launch(cfg)
	waitRegistered(t, joiner)
	// So that the copy takes some seconds.
	if err := coordinator.Of(nodes[0]).SetLimits(t.Context(), membership.Limits{Rate: 16 << 10}); err != nil {
		t.Fatal(err)
	}
	ch, err := nodes[0].Coordinator().Submit(waitContext(t), admin.ChangeRequest{Add: []string{"m4"}})
	if err != nil {
		t.Fatal(err)
	}
	joiner.Close()
	until(t, "m4 is marked down", func() bool { m, _ := coordinator.Of(nodes[0]).Placement().Member("m4"); return m.Down })
	write("after the death")
	until(t, "the change has ended", func() bool { // Wait would go on until m4 is back
		ch = must(coordinator.Of(nodes[1]).Change(waitContext(t), ch.ID))
		return ch.Outcome != membership.Running
	})
	if ch.Outcome != membership.Retargeted || !strings.Contains(ch.Because, "m4 died while joining") {
		t.Errorf("the change ended as %+v", ch)
	}
	write("in the end")
	w := coordinator.Of(nodes[0]).Watch()
	defer w.Close()
	for p := coordinator.Of(nodes[0]).Placement(); len(p.Base) != 3 || p.Stage != membership.StageStable; {
		select {
		case p = <-w.C():
		case <-waitContext(t).Done():
			t.Fatalf("placement %s", p)
		}
	}
}

func pinnedTally() (*actor.Type[struct{ N int }], *actor.Method[int, int]) {
	typ := actor.NewType("tally", actor.Options[struct{ N int }]{Pinned: true})
	return typ, actor.Handle(typ, "add", func(_ context.Context, s *struct{ N int }, n int) (int, error) { s.N += n; return s.N, nil })
}

// A pinned key stays on its member while others join and leave. A member with pinned keys leaves
// only if that warning is accepted.
func TestPinnedKeysStay(t *testing.T) {
	t.Parallel()
	typ, add := pinnedTally()
	edit := func(c *chainmail.Config) { c.Types = []actor.Registered{typ} }
	g := newGroup(t)
	nodes := g.cluster(3, edit)
	ctx := waitContext(t)
	for i := range 30 {
		key := fmt.Sprintf("k%d@m%d", i, 1+i%3)
		if n, err := add.Ask(ctx, nodes[(i+1)%3], key, i); err != nil || n != i {
			t.Fatal(key, n, err)
		}
	}
	for _, key := range []string{"nobody", "nobody@"} {
		_, err := add.Ask(ctx, nodes[0], key, 1)
		if errors.Is(err, rpc.ErrRejected) && strings.Contains(err.Error(), "key@member") {
			continue
		}
		t.Errorf("a key without a member gives %v", err)
	}

	c := testConfig("m4")
	edit(&c)
	c.RetryJoin = []string{nodes[0].Addr()}
	m4 := g.launch(c)
	change(t, nodes[0], admin.ChangeRequest{Add: []string{"m4"}})
	ready(t, m4)
	for i := range 30 {
		key := fmt.Sprintf("k%d@m%d", i, 1+i%3)
		if n, err := add.Ask(ctx, m4, key, 0); err != nil || n != i {
			t.Fatal(key, n, err)
		}
		if e, err := m4.Admin().Explain(ctx, "tally", key); err != nil || e[0].Owner != fmt.Sprintf("m%d", 1+i%3) || len(e) != 1 {
			t.Fatal(key, e, err)
		}
		if l, err := m4.Admin().Locate("tally", key); err != nil || l.Owner != fmt.Sprintf("m%d", 1+i%3) || len(l.Replicas) != 1 {
			t.Fatalf("%s is located at %+v: %v", key, l, err)
		}
	}

	// Members report their counts periodically, so a first report may be from the middle of the writes.
	reported := func(p *membership.Placement) bool {
		return slices.Contains(p.Pins, membership.Pin{Member: "m2", Type: "tally", Keys: 10})
	}
	if err := coordinator.Of(nodes[0]).Await(ctx, reported); err != nil {
		t.Fatal(err)
	}
	if err := nodes[1].Leave(ctx); !errors.Is(err, chainmail.ErrRefused) || !strings.Contains(err.Error(), "10 pinned keys of type tally") {
		t.Errorf("a member with pinned keys leaves: %v", err)
	}
	p, err := nodes[0].Coordinator().Plan(ctx, admin.ChangeRequest{Remove: []string{"m2"}})
	if err != nil || p.OK() || !strings.Contains(fmt.Sprint(p.Checks), "10 pinned keys of type tally would be lost with m2") {
		t.Errorf("the plan says %+v, %v", p.Checks, err)
	}
	if err := nodes[1].Leave(ctx, chainmail.Accept(admin.WarnPinned)); err != nil {
		t.Fatal(err)
	}
	if n, err := add.Ask(ctx, m4, "k0@m1", 0); err != nil || n != 0 {
		t.Error(n, err)
	}
	if n, err := add.Ask(ctx, m4, "k3@m1", 0); err != nil || n != 3 {
		t.Error(n, err)
	}
}

// TestPlanBytes plans a join. The plan estimates how many keys and bytes will move, even while a
// member does not answer.
func TestPlanBytes(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	g := newGroup(t)
	nodes := g.cluster(4, nil)
	ctx := waitContext(t)
	if _, err := nodes[0].Coordinator().Submit(ctx, admin.ChangeRequest{Remove: []string{"m4"}}); err != nil {
		t.Fatal(err)
	}
	<-nodes[3].Done()
	joiner := g.startJoining("m5", nodes[0])
	const keys, size = 300, 1000
	for i := range keys {
		if _, err := nodes[i%3].KV().Put(ctx, fmt.Sprint("k", i), make([]byte, size)); err != nil {
			t.Fatal(err)
		}
	}
	until(t, "m4 has left and m5 is listed", func() bool {
		return coordinator.Of(nodes[0]).Placement().Running == nil && hasMember(nodes[0], "m5")
	})
	until(t, "the third replicas have the keys too", func() bool {
		return !slices.ContainsFunc(nodes[0].Admin().Members(ctx), func(m admin.MemberStatus) bool {
			return m.ID <= "m3" && m.Copies < keys
		})
	})
	check := func(silent ...string) {
		t.Helper()
		p, err := nodes[0].Coordinator().Plan(ctx, admin.ChangeRequest{Add: []string{"m5"}})
		if err != nil {
			t.Fatal(err)
		}
		e := p.Estimate
		if e == nil || !slices.Equal(e.Silent, silent) || len(e.Types) != 1 || e.Types[0].Type != "kv" {
			t.Fatalf("estimated: %+v", e)
		}
		// With four members and three replicas, the joining member holds about 3 of 4 keys.
		if k := float64(e.Keys) / keys; k < 0.5 || k > 1 {
			t.Errorf("%d of %d keys are planned to move", e.Keys, keys)
		}
		if each := float64(e.Bytes) / float64(e.Keys); each < size || each > 1.2*size {
			t.Errorf("%d keys with %d bytes are planned to move", e.Keys, e.Bytes)
		}
		if k := e.Types[0].Keys; math.Abs(float64(k)-keys) > keys/10 {
			t.Errorf("%d keys are taken to be there, of %d", k, keys)
		}
	}
	check()
	nodes[2].Close()
	check("m3")
	joiner.Close()
}

// TestProgressErrors stops a member that others copy from during a change. The progress shows which
// member failed, how, which member noticed it, and how long ago.
func TestProgressErrors(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	g := newGroup(t)
	nodes := g.cluster(3, nil)
	ctx := waitContext(t)
	joiner := g.startJoining("m4", nodes[0])
	for i := range 200 {
		if _, err := nodes[i%3].KV().Put(ctx, fmt.Sprint("k", i), make([]byte, 20000)); err != nil {
			t.Fatal(err)
		}
	}
	n := nodes[0]
	progress := func(what string, ok func(admin.ChangeProgress) bool) admin.ChangeProgress {
		t.Helper()
		for {
			p, err := n.Coordinator().Progress(ctx, "")
			if err == nil && ok(p) {
				return p
			}
			select {
			case <-time.After(10 * time.Millisecond):
			case <-ctx.Done():
				t.Fatalf("%s: %+v, %v", what, p, err)
			}
		}
	}
	until(t, "m4 is listed", func() bool { return hasMember(n, "m4") })
	if err := coordinator.Of(n).SetLimits(ctx, membership.Limits{Rate: 100 << 10}); err != nil { // so that the copy takes half a minute
		t.Fatal(err)
	}
	ch, err := n.Coordinator().Submit(ctx, admin.ChangeRequest{Add: []string{"m4"}})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := coordinator.Of(n).Pause(ctx, ch.ID); err != nil { // m4 continues to copy, but the change does not advance
		t.Fatal(err)
	}
	progress("m4 fills", func(p admin.ChangeProgress) bool { return len(p.Filling) == 1 && p.Filling[0].ID == "m4" })
	nodes[2].Close()
	of := func(member, seen string) func(admin.ChangeProgress) bool {
		return func(p admin.ChangeProgress) bool {
			return slices.ContainsFunc(p.Errors, func(e admin.ProgressError) bool {
				return e.Member == member && e.Seen == seen && e.What != ""
			})
		}
	}
	p := progress("the source that has stopped is named", of("m3", "m4"))
	if !slices.IsSortedFunc(p.Errors, func(a, b admin.ProgressError) int { return int(a.Age - b.Age) }) {
		t.Errorf("not the newest first: %v", p.Errors)
	}
	// Now the joining member, for which the change waits, fails too.
	joiner.Close()
	if _, err := coordinator.Of(n).Resume(ctx, ch.ID); err != nil {
		t.Fatal(err)
	}
	p = progress("the joining member is named", of("m4", "m1"))
	for _, e := range p.Errors {
		if e.Member == "m4" && !strings.Contains(e.String(), "m4: not reachable") {
			t.Errorf("the error reads %q", e)
		}
	}
}
