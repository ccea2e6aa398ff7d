package inprocess

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"go.uber.org/goleak"

	"chainmail"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/logging"
	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// waitTimeout is how long tests wait for something that takes a second on an idle machine.
const waitTimeout = 2 * time.Minute

// testConfig returns the configuration of a member without an address, for group.launch.
func testConfig(id string) chainmail.Config {
	return chainmail.Config{NodeID: id, Store: chainmail.StoreMemory, Logger: testLogger(id),
		Raft:       chainmail.Raft{Heartbeat: 300 * time.Millisecond},
		Membership: chainmail.Membership{DownAfter: 1500 * time.Millisecond, RemoveDownAfter: -1}}
}

// loopbackConfig is testConfig for a member with real sockets.
func loopbackConfig(t testing.TB, id string) chainmail.Config {
	t.Helper()
	addr, err := process.Addresses(1) // a member may start again, and nobody else must have its port then
	if err != nil {
		t.Fatal(err)
	}
	c := testConfig(id)
	c.BindAddr = addr[0]
	return c
}

// loopbackCluster is group.cluster for tests of real connections and of their cost.
func loopbackCluster(t testing.TB, k int, edit func(*chainmail.Config)) []*chainmail.Node {
	t.Helper()
	return newGroup(t).cluster(k, func(c *chainmail.Config) {
		*c = loopbackConfig(t, c.NodeID)
		if edit != nil {
			edit(c)
		}
	})
}

// testLogger returns a logger at the level that CHAINMAIL_TEST_LOG names, or nil if that is not set.
func testLogger(name string) *slog.Logger {
	level := os.Getenv("CHAINMAIL_TEST_LOG")
	if level == "" {
		return nil
	}
	return logging.Slog(hclog.New(&hclog.LoggerOptions{Name: name, Level: hclog.LevelFromString(level)}))
}

// start starts a member outside any group, for tests of Start, of Config.Dev and of real sockets.
func start(t testing.TB, c chainmail.Config) *chainmail.Node {
	t.Helper()
	n, err := chainmail.Start(t.Context(), c)
	if err != nil {
		t.Fatal(err)
	}
	closeAtEnd(t, n)
	return n
}

func closeAtEnd(t testing.TB, n *chainmail.Node) {
	t.Cleanup(func() {
		if err := n.Close(); err != nil {
			t.Errorf("close %s: %v", n.ID(), err)
		}
	})
}

func withTimeout(t testing.TB, d time.Duration) context.Context {
	ctx, done := context.WithTimeout(t.Context(), d)
	t.Cleanup(done)
	return ctx
}

// waitContext returns a context that ends after waitTimeout.
func waitContext(t testing.TB) context.Context { return withTimeout(t, waitTimeout) }

func ready(t testing.TB, nodes ...*chainmail.Node) {
	t.Helper()
	for _, n := range nodes {
		if err := n.WaitReady(waitContext(t)); err != nil {
			t.Fatalf("%s is not ready: %v\n%s", n.ID(), err, coordinator.Of(n).Placement())
		}
	}
}

// bootstrap makes a member form a cluster of its own.
func bootstrap(t *testing.T, n *chainmail.Node) {
	t.Helper()
	if err := coordinator.Of(n).Bootstrap(waitContext(t), map[string]string{n.ID(): n.Addr()}, false); err != nil {
		t.Fatal(err)
	}
}

func waitRegistered(t *testing.T, n *chainmail.Node) {
	t.Helper()
	until(t, n.ID()+" is registered", func() bool {
		m, ok := coordinator.Of(n).Placement().Member(n.ID())
		return ok && m.Incarnation == n.Admin().Incarnation()
	})
}

func hasMember(n *chainmail.Node, id string) bool {
	_, ok := coordinator.Of(n).Placement().Member(id)
	return ok
}

// keyOf returns a key that a member owns.
func keyOf(t testing.TB, n *chainmail.Node, typ, owner string) string {
	t.Helper()
	for i := range 1000 {
		key := "k" + strings.Repeat("x", i)
		if e, err := n.Admin().Explain(t.Context(), typ, key); err == nil && e[0].Owner == owner {
			return key
		}
	}
	t.Fatalf("no key of %s", owner)
	return ""
}

// until waits for a condition.
func until(t *testing.T, what string, ok func() bool) {
	t.Helper()
	untilWithin(t, waitTimeout, what, ok)
}

// untilWithin waits for a condition that must hold within the timeout.
func untilWithin(t testing.TB, timeout time.Duration, what string, ok func() bool) {
	t.Helper()
	look := time.NewTicker(10 * time.Millisecond)
	defer look.Stop()
	for end := time.Now().Add(timeout); !ok(); <-look.C {
		if time.Now().After(end) {
			t.Fatalf("not within %s: %s", timeout, what)
		}
	}
}

// fewReplicas lets a member leave a ring that is then too small for all replicas.
var fewReplicas = chainmail.Accept(admin.WarnReplicas)

// change submits a change and waits until it is done. The ring may become too small for all replicas.
func change(t *testing.T, n *chainmail.Node, q admin.ChangeRequest) {
	t.Helper()
	q.Accept = append(q.Accept, admin.WarnReplicas)
	ch, err := n.Coordinator().Submit(waitContext(t), q)
	if err != nil {
		t.Fatal(err)
	}
	if ch = waitChange(t, n, ch.ID); ch.Outcome != membership.Done {
		t.Fatalf("%+v", ch)
	}
}

func waitChange(t *testing.T, n *chainmail.Node, id string) membership.Change {
	t.Helper()
	ch, err := n.Coordinator().Wait(waitContext(t), id)
	if err != nil && !errors.Is(err, chainmail.ErrAborted) {
		pr, _ := n.Coordinator().Progress(t.Context(), id)
		t.Fatalf("%v: %s, waiting %v", err, pr, pr.Waiting)
	}
	return ch
}

// load adds to counters until stop is called. It counts the acknowledged and the attempted adds.
type load struct {
	acked, tried [50]atomic.Int64
	failed       atomic.Int64
	unknown      atomic.Int64
	done         chan struct{}
	wg           sync.WaitGroup
	first        atomic.Pointer[error]
	slowest      atomic.Int64
}

func (l *load) run(t *testing.T, nodes []*chainmail.Node, workers int) {
	l.done = make(chan struct{})
	for w := range workers {
		l.wg.Go(func() {
			for i := w; ; i++ {
				select {
				case <-t.Context().Done(): // the test has failed, and the next ones need the processors
					return
				case <-l.done:
					return
				default:
				}
				k := i % len(l.tried)
				n := nodes[i%len(nodes)]
				l.tried[k].Add(1)
				begin := time.Now()
				ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
				_, err := n.Counter().Add(ctx, fmt.Sprint("c", k), 1)
				cancel()
				l.slowest.Store(max(l.slowest.Load(), int64(time.Since(begin))))
				switch {
				case err == nil:
					l.acked[k].Add(1)
				case errors.Is(err, rpc.ErrUnknownOutcome):
					l.unknown.Add(1)
					l.first.CompareAndSwap(nil, &err)
				default:
					l.tried[k].Add(-1)
					l.failed.Add(1)
					l.first.CompareAndSwap(nil, &err)
				}
			}
		})
	}
}

// stop ends the load and checks every counter. Its value must be between the acknowledged and the
// attempted adds.
func (l *load) stop(t *testing.T, n *chainmail.Node, errorsAllowed bool) {
	t.Helper()
	close(l.done)
	l.wg.Wait()
	total := int64(0)
	for k := range l.acked {
		sum, err := n.Counter().Get(waitContext(t), fmt.Sprint("c", k))
		if err != nil || sum < l.acked[k].Load() || sum > l.tried[k].Load() {
			t.Errorf("counter c%d is %d (%v), acknowledged %d, attempted %d", k, sum, err, l.acked[k].Load(), l.tried[k].Load())
		}
		total += l.acked[k].Load()
	}
	t.Logf("%d adds acknowledged, %d failed, %d unknown, slowest %s",
		total, l.failed.Load(), l.unknown.Load(), time.Duration(l.slowest.Load()))
	if total == 0 {
		t.Error("no add was acknowledged")
	}
	if e := l.first.Load(); e != nil && !errorsAllowed {
		t.Errorf("callers saw errors, the first: %v", *e)
	}
}

// inBubble runs a test with a cluster in virtual time.
func inBubble(t *testing.T, o chainmailtest.Options, f func(t *testing.T, c *chainmailtest.Cluster)) {
	t.Helper()
	testenv.VirtualTime(t, func(t *testing.T) { f(t, chainmailtest.New(t, o)) })
}
