package member

import (
	"cmp"
	"context"
	"errors"
	"net"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail/actor/counter"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine"
	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/engine/store"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/internal/budget"
	"chainmail/internal/status"
	"chainmail/internal/watchdog"
	"chainmail/ring"
	"chainmail/transport"
)

// patience is how long a test waits at most. On a busy machine everything takes long.
const patience = time.Minute

// create creates a member, but does not start it.
func create(t *testing.T, id string, rings RingDigester) *Self {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	log := hclog.NewNullLogger()
	c := Config{ID: id, Address: l.Addr().String(), Incarnation: 7, Starts: []uint64{8}, DownAfter: time.Second, Rings: rings, Logger: log}
	s, err := New(c, transport.Config{Listener: l})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// start starts a member in memory.
func start(t *testing.T, id string) *Self { return startWith(t, id, new(RingDigests)) }

// placements lets a test replace the placement of a member.
type placements struct {
	*coordinator.Coordinator
	forced atomic.Pointer[membership.Placement]
}

func (p *placements) Placement() *membership.Placement {
	return cmp.Or(p.forced.Load(), p.Coordinator.Placement())
}

func force(s *Self, p *membership.Placement) { s.Caller.Placements.(*placements).forced.Store(p) }

func startWith(t *testing.T, id string, rings RingDigester) *Self {
	t.Helper()
	s := create(t, id, rings)
	log := s.Logger
	var err error
	ctx, stop := context.WithCancel(context.Background())
	p := Parts{Budget: new(budget.Budget), Watch: new(watchdog.Watch), Caller: &calls.Caller{Self: id, Closed: ctx}}
	p.Coordinator, err = coordinator.Open(coordinator.Config{Self: membership.Member{ID: id, Address: s.Address, Weight: 1},
		Streams: s.Transport.RaftLayer(), Requests: Requests{s.Transport}, Node: s, Peers: s, DownAfter: s.DownAfter,
		Raft: coordinator.Raft{Heartbeat: 300 * time.Millisecond}, Types: host.Describe(nil), Logger: log})
	if err != nil {
		t.Fatal(err)
	}
	p.Host = host.New(host.Config{Caller: p.Caller})
	p.Store, _, err = store.Open(ctx, store.NewMemory(), store.Owner{Member: id}, protocol.Shards)
	if err != nil {
		t.Fatal(err)
	}
	p.Engine, err = engine.Start(engine.Config{Store: p.Store, Runner: p.Host, Cluster: s, Watch: p.Watch, Logger: log,
		Core: core.Config{Self: id, Incarnation: s.Incarnation, Boot: 1, Start: s.StartNumber(), Types: host.CoreTypes(nil)}})
	if err != nil {
		t.Fatal(err)
	}
	p.Caller.Router, p.Caller.Placements = p.Engine, &placements{Coordinator: p.Coordinator}
	p.Reporter = status.New(status.Config{Member: s, Clock: s.Clock, ID: id, Log: p.Coordinator, Logger: log})
	s.Start(ctx, p)
	t.Cleanup(func() {
		stop()
		if err := errors.Join(p.Coordinator.Close(), s.Transport.Close(), p.Engine.Close(), p.Host.Close()); err != nil {
			t.Errorf("close %s: %v", id, err)
		}
		s.Wait()
	})
	return s
}

// lead starts a member that forms a cluster of its own.
func lead(t *testing.T) *Self {
	t.Helper()
	s := start(t, "m1")
	if err := s.Coordinator.Bootstrap(t.Context(), map[string]string{s.ID: s.Address}, true); err != nil {
		t.Fatal(err)
	}
	ctx, done := context.WithTimeout(t.Context(), patience)
	defer done()
	if err := s.WaitReady(ctx); err != nil {
		t.Fatal(err)
	}
	return s
}

// The coordinator is opened first, and may become the leader before Start. So nothing that it calls
// may need the other parts.
func TestCoordinatorCallsBeforeStart(t *testing.T) {
	s := create(t, "m1", new(RingDigests))
	defer s.Transport.Close()
	values := map[reflect.Type]any{reflect.TypeFor[string](): "m2", reflect.TypeFor[context.Context](): t.Context(),
		reflect.TypeFor[*membership.Placement](): new(membership.Placement), reflect.TypeFor[[]uint64](): []uint64{1}}
	for _, callbacks := range []reflect.Type{reflect.TypeFor[coordinator.Peers](), reflect.TypeFor[coordinator.Node]()} {
		for m := range callbacks.Methods() {
			var args []reflect.Value
			for in := range m.Type.Ins() {
				args = append(args, reflect.ValueOf(values[in]))
			}
			reflect.ValueOf(s).MethodByName(m.Name).Call(args) // must not panic
		}
	}
	if !s.Unknown("m2") {
		t.Error("the failure detector has a verdict before it runs")
	}
}

// TestLeavesWhatTheLogHasSkipped makes a member learn from the leader that it is on the ring. The
// next placement that it sees already lists it as removed. The member must notice that.
func TestLeavesWhatTheLogHasSkipped(t *testing.T) {
	leader, s := lead(t), start(t, "m2")
	ctx, done := context.WithTimeout(t.Context(), patience)
	defer done()
	if err := s.Coordinator.Join(ctx, []string{leader.Address}); err != nil {
		t.Fatal(err)
	}
	w := s.Coordinator.Watch()
	defer w.Close()
	for !s.serves() {
		select {
		case <-w.C():
		case <-ctx.Done():
			t.Fatalf("not registered: placement %s", s.Coordinator.Placement())
		}
	}
	on := *s.Coordinator.Placement()
	on.Revision += 1000 // newer than any entry of the log
	on.Target = append(slices.Clone(on.Target), ring.Member{ID: s.ID, Weight: 1})
	off := *s.Coordinator.Placement()
	off.Revision = on.Revision + 1
	off.Members = slices.Clone(off.Members)
	for i := range off.Members {
		if m := &off.Members[i]; m.ID == s.ID {
			m.State, m.Cause = membership.Left, membership.CauseRequested
		}
	}
	force(s, &on)
	force(s, &off)
	select {
	case <-s.Done():
	case <-ctx.Done():
		t.Error("the member stays, although a change has removed it")
	}
}

// TestJoinerTakesNoMessages checks that a member refuses connections for its engine until its
// placement lists its own incarnation. A joining member reads the log from the beginning, so its
// placement may still list members that were removed later.
func TestJoinerTakesNoMessages(t *testing.T) {
	s := lead(t)
	for _, c := range []struct {
		name        string
		incarnation uint64
		joined      bool
	}{{"not listed", 0, false}, {"an earlier incarnation", s.Incarnation + 1, false}, {"listed", s.Incarnation, true}} {
		then := *s.Coordinator.Placement()
		then.Revision += 1000 // so that the member uses this placement
		then.Members = []membership.Member{{ID: s.ID, Incarnation: c.incarnation}, {ID: "removed since", Incarnation: 7}}
		if c.incarnation == 0 {
			then.Members = then.Members[1:]
		}
		force(s, &then)
		for class := transport.ClassRaft; class <= transport.ClassHeartbeat; class++ {
			engine := class == transport.ClassMessages || class == transport.ClassReplication || class == transport.ClassBulk
			err := s.Admit(transport.Identity{Member: "removed since", Incarnation: 7}, class)
			if may := c.joined || !engine; may != (err == nil) || err != nil && !errors.Is(err, transport.ErrUnlisted) {
				t.Errorf("%s: a connection of class %s: %v", c.name, class, err)
			}
		}
	}
}

// TestAdmitWhilePlacementChanges switches between two placements. The first lists a peer that was
// removed since, and only the second lists this member. Admit must always refuse the peer.
func TestAdmitWhilePlacementChanges(t *testing.T) {
	s := start(t, "m1")
	before := membership.Placement{ClusterID: "c", Revision: 1000}
	after := before
	before.Members = []membership.Member{{ID: "removed", Incarnation: 7}}
	after.Members = []membership.Member{{ID: s.ID, Incarnation: s.Incarnation}}
	ctx, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()
	wg.Go(func() {
		for ctx.Err() == nil {
			force(s, &before)
			force(s, &after)
		}
	})
	peer := transport.Identity{Member: "removed", Incarnation: 7}
	for range 100_000 {
		if s.Admit(peer, transport.ClassReplication) == nil {
			t.Fatal("a removed member may send copies")
		}
	}
}

// oddRings computes wrong digests while odd is set, as a program would that builds wrong rings.
type oddRings struct {
	RingDigests
	odd atomic.Bool
}

func (o *oddRings) RingDigest(p *membership.Placement) uint64 {
	if o.odd.Load() {
		return o.RingDigests.RingDigest(p) + 1
	}
	return o.RingDigests.RingDigest(p)
}

// TestOddRings makes two members compute wrong rings from the placement, as a broken program would.
// One of them has served before, and one is joining. Both stop themselves, and the other members
// continue.
func TestOddRings(t *testing.T) {
	t.Parallel()
	ctx, done := context.WithTimeout(t.Context(), 2*patience)
	defer done()
	rings := new(oddRings)
	members := []*Self{start(t, "m1"), startWith(t, "m2", rings), start(t, "m3")}
	voters := map[string]string{"m1": members[0].Address, "m2": members[1].Address, "m3": members[2].Address}
	if err := members[0].Coordinator.Bootstrap(t.Context(), voters, true); err != nil {
		t.Fatal(err)
	}
	for _, s := range members {
		if err := s.WaitReady(ctx); err != nil {
			t.Fatal(err)
		}
	}
	// Members compare the digests of their rings when they connect.
	digest := func(s *Self) [2]uint64 { id := s.Identity(); return [2]uint64{id.Version, id.RingDigest} }
	for a, b := digest(members[0]), digest(members[1]); a != b || a[1] == 0; a, b = digest(members[0]), digest(members[1]) {
		select {
		case <-time.After(10 * time.Millisecond): // one of the two has an older placement
		case <-ctx.Done():
			t.Fatalf("two members show version and digest %v and %v", a, b)
		}
	}
	rings.odd.Store(true)
	stops := func(s *Self) {
		t.Helper()
		select {
		case <-s.Failed():
		case <-ctx.Done():
			t.Fatalf("%s goes on with other rings", s.ID)
		}
		<-s.Done()
		if err := s.Err(); !errors.Is(err, coordinator.ErrDiverged) || !strings.Contains(err.Error(), "and its rings") {
			t.Errorf("%s stopped with %v", s.ID, err)
		}
	}
	stops(members[1])
	joiner := startWith(t, "m4", rings)
	for joiner.Coordinator.Join(ctx, []string{members[0].Address}) != nil && ctx.Err() == nil && joiner.Err() == nil {
		members[0].WaitReady(ctx) // m2 may have been the leader
	}
	stops(joiner)
	for _, s := range []*Self{members[0], members[2]} {
		if _, err := counter.New(calls.Via(s)).Add(ctx, "visits", 1); err != nil || s.Err() != nil {
			t.Errorf("%s does not go on: %v, %v", s.ID, err, s.Err())
		}
	}
}
