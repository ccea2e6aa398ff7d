package engine

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/engine/store"
	"chainmail/engine/wire"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/test/testenv"
	"chainmail/ring"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// placement returns a placement in which the given members hold all keys.
func placement(ids ...string) *protocol.Placement {
	v := &protocol.Placement{Revision: 1, Version: 1, Ring: ring.Params{Hash: ring.HashV1, VNodes: 16}, Replicas: map[string]int{"": 3}}
	for _, id := range ids {
		v.Base = append(v.Base, ring.Member{ID: id, Weight: 1})
		v.Members = append(v.Members, protocol.MemberInfo{ID: id, Incarnation: 7})
	}
	v.Next, v.Target = v.Base, v.Base
	return v
}

// memory is a store in memory whose writes may be slow or fail.
type memory struct {
	*store.Store
	backend *store.Memory
	slow    time.Duration
	records atomic.Int64 // counts the Puts
	mu      sync.Mutex
	fail    error
}

func newMemory(slow time.Duration) *memory {
	return (&memory{backend: store.NewMemory(), slow: slow}).reopen()
}

// reopen returns the store that the next process would have.
func (s *memory) reopen() *memory {
	opened, _, err := store.Open(context.Background(), s.backend, store.Owner{}, protocol.Shards)
	if err != nil {
		panic(err)
	}
	return &memory{Store: opened, backend: s.backend, slow: s.slow}
}

// Begin changes nothing until finish, so that the store has only what is durable.
func (s *memory) Begin(ctx context.Context, puts []protocol.Put, placement *protocol.Placement) (func() error, error) {
	puts = slices.Clone(puts)
	s.records.Add(int64(len(puts)))
	return func() error {
		if s.slow > 0 {
			<-time.After(s.slow)
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.fail != nil {
			return s.fail
		}
		return s.Store.Apply(ctx, puts, placement)
	}, nil
}

func (s *memory) holds(k protocol.Key) protocol.CopyMeta {
	stored, _ := s.Get(k)
	return stored.Meta
}

func (s *memory) count() int { return s.Totals().Copies }

// group is a set of engines that send their messages to each other without a network.
type group struct {
	mu      sync.Mutex
	members map[string]*Engine
	spy     func(m protocol.Message)
	frames  func(ms []protocol.Message) // is told what is sent together
}

func (g *group) send(ms []protocol.Message, now protocol.Time, _ bool) {
	g.mu.Lock()
	to, spy, frames := g.members[ms[0].To], g.spy, g.frames
	g.mu.Unlock()
	if frames != nil {
		frames(ms)
	}
	for _, m := range ms {
		if spy != nil {
			spy(m)
		}
	}
	if to != nil {
		if ms, err := wire.Parse(nil, wire.Append(nil, ms, now), to.Now()); err != nil {
			panic(err)
		} else {
			to.Deliver(ms, false)
		}
	}
}

func (g *group) start(t *testing.T, id string, edit func(*Config)) *Engine {
	t.Helper()
	c := Config{Core: core.Config{Self: id, Incarnation: 7, Boot: 1}, Runner: Kinds(kinds.Builtin()), Cluster: &cluster{send: g.send}}
	if edit != nil {
		edit(&c)
	}
	c.Core.Durable = c.Store != nil
	if !c.Core.Durable {
		c.Store = newMemory(0)
	}
	e, err := Start(c)
	if err != nil {
		t.Fatal(err)
	}
	g.mu.Lock()
	g.members[id] = e
	g.mu.Unlock()
	t.Cleanup(func() { e.Close() })
	return e
}

func newGroup() *group { return &group{members: map[string]*Engine{}} }

func add(t testing.TB, e *Engine, key string, d time.Duration) protocol.Result {
	ctx, done := context.WithTimeout(context.Background(), d)
	defer done()
	r, err := e.Ask(ctx, protocol.Request{Key: protocol.Key{Type: kinds.Counter, Name: key}, Method: kinds.Add,
		Body: kinds.AppendInt(nil, 1)})
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func TestThreeMembers(t *testing.T) {
	g := newGroup()
	var es []*Engine
	for _, id := range []string{"a", "b", "c"} {
		es = append(es, g.start(t, id, nil))
	}
	for _, e := range es {
		e.SetPlacement(placement("a", "b", "c"))
	}
	for i := range 30 {
		if r := add(t, es[i%3], fmt.Sprint("k", i%5), time.Minute); r.Code != protocol.CodeOK {
			t.Fatalf("%+v", r)
		}
	}
	sum := int64(0)
	for i := range 5 {
		r, err := es[i%3].Ask(context.Background(),
			protocol.Request{Key: protocol.Key{Type: kinds.Counter, Name: fmt.Sprint("k", i)}, Method: kinds.Get})
		if err != nil || r.Code != protocol.CodeOK {
			t.Fatalf("%+v %v", r, err)
		}
		n, _ := kinds.ParseInt(r.Body)
		sum += n
	}
	if sum != 30 {
		t.Errorf("the sums add up to %d", sum)
	}
}

// Without a placement or a quorum, a call is answered within its time, with the reason. Time is
// virtual: if a busy machine stopped the core for 20 ms, it would not know the reason, and the
// caller would get "unknown outcome".
func TestDeadlines(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		e := newGroup().start(t, "a", nil)
		const patience = 200 * time.Millisecond
		ask := func(key string) protocol.Result {
			began := time.Now()
			r := add(t, e, key, patience)
			if d := time.Since(began); d > patience+2*tickEvery {
				t.Errorf("a call of %s was answered after %s", patience, d)
			}
			return r
		}
		if r := ask("k"); r.Code != protocol.CodeUnavailable || !strings.Contains(r.Text, "no placement") {
			t.Errorf("%+v", r)
		}
		e.SetPlacement(placement("a", "b", "c")) // b and c do not exist
		for i := range 20 {
			if r := ask(fmt.Sprint("k", i)); r.Code != protocol.CodeUnavailable && r.Code != protocol.CodeUnknownOutcome {
				t.Errorf("%+v", r)
			}
		}
	})
}

// No promise and no acknowledgement leaves a member before it is durable.
func TestPersistBeforeSend(t *testing.T) {
	g := newGroup()
	stores := map[string]*memory{}
	var wrong, commits sync.Map // commits: by owner and operation
	g.spy = func(m protocol.Message) {
		s := stores[m.From]
		switch b := m.Body.(type) {
		case *protocol.Promise:
			if b.Code == protocol.CodeOK && s.holds(b.Key).Promised.Less(b.Promised) {
				wrong.Store(fmt.Sprintf("%s promised %s for %s", m.From, b.Promised, b.Key), true)
			}
		case *protocol.Accept:
			commits.Store(fmt.Sprint(m.From, b.Op), *b)
		case *protocol.Accepted:
			sent, _ := commits.Load(fmt.Sprint(m.To, b.Op))
			if c := sent.(protocol.Accept); b.Code == protocol.CodeOK && s.holds(c.Key).Stamp.Less(c.Stamp) {
				wrong.Store(fmt.Sprintf("%s acknowledged %s of %s", m.From, c.Stamp, c.Key), true)
			}
		}
	}
	var es []*Engine
	for _, id := range []string{"a", "b", "c"} {
		stores[id] = newMemory(time.Millisecond)
	}
	for _, id := range []string{"a", "b", "c"} {
		es = append(es, g.start(t, id, func(c *Config) { c.Store = stores[id] }))
	}
	for _, e := range es {
		e.SetPlacement(placement("a", "b", "c"))
	}
	var wg sync.WaitGroup
	for w := range 8 {
		wg.Go(func() {
			for i := range 20 {
				if r := add(t, es[w%3], fmt.Sprint("k", w, i%4), time.Minute); r.Code != protocol.CodeOK {
					t.Errorf("%+v", r)
				}
			}
		})
	}
	wg.Wait()
	wrong.Range(func(k, _ any) bool { t.Error(k); return true })
	if stores["b"].count() == 0 {
		t.Error("nothing was stored")
	}
}

// A store that fails stops the member immediately. Nothing is acknowledged afterwards.
func TestStoreFailure(t *testing.T) {
	g := newGroup()
	s := newMemory(0)
	e := g.start(t, "a", func(c *Config) { c.Store = s })
	e.SetPlacement(placement("a"))
	if r := add(t, e, "k", time.Minute); r.Code != protocol.CodeOK {
		t.Fatalf("%+v", r)
	}
	full := errors.New("no space left on device")
	s.mu.Lock()
	s.fail = full
	s.mu.Unlock()
	ctx, done := context.WithTimeout(context.Background(), 5*time.Second)
	defer done()
	r, err := e.Ask(ctx, protocol.Request{Key: protocol.Key{Type: kinds.Counter, Name: "k"}, Method: kinds.Add,
		Body: kinds.AppendInt(nil, 1)})
	if err == nil && r.Code != protocol.CodeUnknownOutcome {
		t.Errorf("after the failure: %+v", r)
	}
	select {
	case <-e.Failed():
	case <-ctx.Done():
		t.Fatal("the engine goes on without its store")
	}
	if err := e.Err(); !errors.Is(err, full) || !errors.Is(err, ErrStore) {
		t.Error(err)
	}
	if _, err := e.Ask(ctx, protocol.Request{Key: protocol.Key{Type: kinds.Counter, Name: "k"},
		Method: kinds.Get}); !errors.Is(err, ErrClosed) {
		t.Errorf("a call after the failure: %v", err)
	}
}

// A member with a full queue refuses callers immediately, and accepts them again afterwards.
func TestTooMuchWaits(t *testing.T) {
	e := newGroup().start(t, "a", oneWorker)
	e.SetPlacement(placement("a"))
	stopped, goOn := make(chan struct{}), make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		if err := e.Do(context.Background(), 0, func(*core.Core) { close(stopped); <-goOn }); err != nil {
			t.Error(err)
		}
	})
	<-stopped
	for e.workers[0].in.offer(item{in: &core.Tick{}, shards: 1}) {
	}
	e.workers[0].in.wakeLoop()
	if r := add(t, e, "k", 5*time.Second); r.Code != protocol.CodeOverloaded {
		t.Errorf("%+v", r)
	}
	if err := tell(context.Background(), e, protocol.Request{Key: protocol.Key{Type: kinds.Counter, Name: "k"},
		Method: kinds.Get}); err == nil || !strings.Contains(err.Error(), "overloaded") {
		t.Errorf("a message without an answer gives %v", err)
	}
	close(goOn)
	wg.Wait()
	if err := e.Do(context.Background(), 0, func(*core.Core) {}); err != nil { // returns when the whole queue was taken
		t.Error(err)
	}
	if r := add(t, e, "k", time.Minute); r.Code != protocol.CodeOK {
		t.Errorf("afterwards: %+v", r)
	}
	if _, open := e.workers[0].calls.take(1); open {
		t.Error("the refused call is remembered")
	}
}

// Close answers the open calls and returns soon.
func TestCloseWithCalls(t *testing.T) {
	g := newGroup()
	e := g.start(t, "a", nil)
	e.SetPlacement(placement("a", "b", "c"))
	var wg sync.WaitGroup
	for i := range 50 {
		wg.Go(func() {
			ctx, done := context.WithTimeout(context.Background(), 30*time.Second)
			defer done()
			r, err := e.Ask(ctx, protocol.Request{Key: protocol.Key{Type: kinds.Counter, Name: fmt.Sprint(i)},
				Method: kinds.Add, Body: kinds.AppendInt(nil, 1)})
			if err == nil && r.Code != protocol.CodeUnknownOutcome && r.Code != protocol.CodeClosing && r.Code != protocol.CodeUnavailable {
				t.Errorf("%+v", r)
			}
		})
	}
	began := time.Now()
	if err := e.Close(); err != nil {
		t.Error(err)
	}
	wg.Wait()
	if d := time.Since(began); testenv.CheckRealTime && d > 20*time.Second {
		t.Errorf("close took %s", d)
	}
	if err := e.Close(); err != nil {
		t.Errorf("the second close: %v", err)
	}
}

// A handler that panics fails only its own message.
func TestPanic(t *testing.T) {
	g := newGroup()
	e := g.start(t, "a", func(c *Config) {
		hs := kinds.Builtin()
		hs["bad"] = func(protocol.Pages, string, []byte) ([]byte, []protocol.Change, error) { panic("oops") }
		c.Runner = Kinds(hs)
	})
	e.SetPlacement(placement("a"))
	for range 3 {
		r, err := e.Ask(context.Background(), protocol.Request{Key: protocol.Key{Type: "bad", Name: "k"}, Method: "m"})
		if err != nil || r.AppCode != protocol.AppInvalid || !strings.Contains(r.Text, "oops") {
			t.Fatalf("%+v %v", r, err)
		}
	}
	if r := add(t, e, "k", time.Minute); r.Code != protocol.CodeOK {
		t.Errorf("%+v", r)
	}
}

// A report that the log did not accept is sent again.
func TestReports(t *testing.T) {
	g := newGroup()
	var mu sync.Mutex
	var got []core.Report
	done := make(chan struct{})
	e := g.start(t, "b", func(c *Config) {
		c.Cluster.(*cluster).report = func(_ context.Context, r core.Report) error {
			mu.Lock()
			defer mu.Unlock()
			if got = append(got, r); len(got) == 2 {
				close(done)
			}
			return errors.New("no leader")
		}
	})
	v := placement("a", "b")
	v.Stage, v.Version, v.StageBegan, v.StepBegan = protocol.Switch, 3, 3, 2
	v.Base, v.Target = v.Base[:1], v.Next // b joins, and fills from a, the only source
	g.start(t, "a", nil).SetPlacement(v)
	e.SetPlacement(v)
	select {
	case <-done:
	case <-time.After(time.Minute):
		t.Fatal("no second report")
	}
	mu.Lock()
	defer mu.Unlock()
	if !slices.Contains(got, core.Report{What: protocol.ReportFilled, StageBegan: 3}) {
		t.Errorf("%+v", got)
	}
}

func BenchmarkLocalAsk(b *testing.B) {
	g := newGroup()
	e, err := Start(Config{Core: core.Config{Self: "a", Incarnation: 7, Boot: 1}, Runner: Kinds(kinds.Builtin()),
		Cluster: &cluster{send: g.send}, Store: newMemory(0)})
	if err != nil {
		b.Fatal(err)
	}
	defer e.Close()
	e.SetPlacement(placement("a"))
	b.ReportAllocs()
	for b.Loop() {
		if r := add(b, e, "k", 5*time.Second); r.Code != protocol.CodeOK {
			b.Fatalf("%+v", r)
		}
	}
}

// cluster is a Cluster of functions. report may be nil.
type cluster struct {
	send   func(ms []protocol.Message, now protocol.Time, alone bool)
	report func(context.Context, core.Report) error
}

func (c *cluster) Send(ms []protocol.Message, now protocol.Time, alone bool) { c.send(ms, now, alone) }
func (c *cluster) WantPlacement()                                            {}

func (c *cluster) Report(ctx context.Context, r core.Report) error {
	if c.report == nil {
		return nil
	}
	return c.report(ctx, r)
}

// tell sends a one-way message, and returns an error unless it was accepted.
func tell(ctx context.Context, e *Engine, q protocol.Request) error {
	var r protocol.Result
	if err := e.Tell(ctx, &q, time.Time{}, &r); err != nil || r.Code == protocol.CodeOK {
		return err
	}
	return fmt.Errorf("%s: %s", r.Code, r.Text)
}
