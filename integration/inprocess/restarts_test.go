package inprocess

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail"
	"chainmail/actor"
	"chainmail/coordinator"
	"chainmail/engine/store"
	_ "chainmail/engine/store/postgres"
	"chainmail/internal/logging"
	"chainmail/internal/member"
	"chainmail/internal/test/pgtest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// Close succeeds at any moment of a start, even with running calls, and leaves no goroutines behind
// (goleak checks that). A test in chainmailtest checks in virtual time how long Close may take.
func TestCloseAtAnyInstant(t *testing.T) {
	t.Parallel()
	for i := range 12 {
		c := loopbackConfig(t, "m1")
		if i%2 == 1 {
			c.DataDir, c.Store = t.TempDir(), chainmail.StorePebble
		}
		n, err := chainmail.Start(t.Context(), c)
		if err != nil {
			t.Fatal(err)
		}
		var wg sync.WaitGroup
		wg.Go(func() { coordinator.Of(n).Bootstrap(waitContext(t), map[string]string{"m1": n.Addr()}, true) })
		for k := range 8 {
			wg.Go(func() {
				for j := range 20 {
					ctx, done := context.WithTimeout(context.Background(), 2*time.Second)
					n.Counter().Add(ctx, fmt.Sprint("c", k, j), 1)
					done()
				}
			})
		}
		select {
		case <-time.After(time.Duration(i) * 60 * time.Millisecond):
		case <-t.Context().Done():
		}
		if err := n.Close(); err != nil {
			t.Errorf("close: %v", err)
		}
		wg.Wait()
		if _, err := n.Counter().Add(t.Context(), "c", 1); !errors.Is(err, rpc.ErrClosed) {
			t.Errorf("a call after the close gives %v", err)
		}
	}
}

// With a store, a pinned key has its state after a restart. In memory it begins again.
func TestPinnedKeysRestart(t *testing.T) {
	t.Parallel()
	for _, kept := range []bool{true, false} {
		typ, add := pinnedTally()
		c := testConfig("m1")
		c.Types = []actor.Registered{typ}
		c.DataDir = t.TempDir()
		c.Store = chainmail.StoreMemory
		if kept {
			c.Store = chainmail.StorePebble
		}
		g := newGroup(t)
		n := g.launch(c)
		bootstrap(t, n)
		ready(t, n)
		ctx := waitContext(t)
		if x, err := add.Ask(ctx, n, "k@m1", 5); err != nil || x != 5 {
			t.Fatal(x, err)
		}
		n.Close()
		again := g.launch(c)
		ready(t, again)
		want := map[bool]int{true: 6, false: 1}[kept]
		if x, err := add.Ask(ctx, again, "k@m1", 1); err != nil || x != want {
			t.Errorf("with a store: %t; after a restart the sum is %d, %v", kept, x, err)
		}
		again.Close()
	}
}

// durable has the stores that outlive a process. Each function prepares the store of a new cluster,
// and returns a function that sets it in a member's configuration.
var durable = map[string]func(t *testing.T) func(*chainmail.Config){
	chainmail.StorePebble: func(*testing.T) func(*chainmail.Config) { return func(c *chainmail.Config) { c.Store = "pebble" } },
	chainmail.StorePostgres: func(t *testing.T) func(*chainmail.Config) {
		dsn := pgtest.Start(t).DSN()
		return func(c *chainmail.Config) { c.Store, c.StoreDSN = chainmail.StorePostgres, dsn }
	},
}

// durableCluster starts three members with durable stores. It also returns their configurations,
// for a restart.
func (g *group) durableCluster(edit func(*chainmail.Config)) ([]*chainmail.Node, []chainmail.Config) {
	g.t.Helper()
	var configs []chainmail.Config
	nodes := g.cluster(3, func(c *chainmail.Config) {
		c.DataDir = g.Dir(c.NodeID)
		edit(c)
		configs = append(configs, *c)
	})
	return nodes, configs
}

// write adds to counters and returns the sums that were acknowledged.
func write(t *testing.T, n *chainmail.Node, keys int) map[string]int64 {
	t.Helper()
	ctx := waitContext(t)
	sums := map[string]int64{}
	for i := range 3 * keys {
		k := fmt.Sprint("c", i%keys)
		sum, err := n.Counter().Add(ctx, k, int64(i))
		if err != nil {
			t.Fatal(err)
		}
		sums[k] = sum
	}
	return sums
}

func check(t *testing.T, n *chainmail.Node, sums map[string]int64) {
	t.Helper()
	ctx := waitContext(t)
	for k, want := range sums {
		if sum, err := n.Counter().Get(ctx, k); err != nil || sum != want {
			t.Fatalf("%s is %d, %v; %d was acknowledged", k, sum, err, want)
		}
	}
}

func closeAll(t *testing.T, nodes []*chainmail.Node) {
	t.Helper()
	for _, n := range nodes {
		if err := n.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

// After all members have stopped and started again, every acknowledged write is still there.
func TestAllStopAndStartAgain(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	for name, place := range durable {
		t.Run(name, func(t *testing.T) {
			g := newGroup(t)
			nodes, configs := g.durableCluster(place(t))
			sums := write(t, nodes[1], 40)
			incs := map[string]uint64{}
			var starts []uint64
			for _, n := range nodes {
				incs[n.ID()] = n.Admin().Incarnation()
				starts = append(starts, member.Of(n).StartNumber())
			}
			closeAll(t, nodes)
			for i, c := range configs {
				nodes[i] = g.launch(c)
			}
			ready(t, nodes...)
			for _, n := range nodes {
				if n.Admin().Incarnation() != incs[n.ID()] {
					t.Errorf("%s begins a new incarnation", n.ID())
				}
				m, _ := coordinator.Of(n).Placement().Member(n.ID())
				if m.Start != member.Of(n).StartNumber() || slices.Contains(starts, m.Start) {
					t.Errorf("the log lists start %x of %s, which is %x now", m.Start, n.ID(), member.Of(n).StartNumber())
				}
				check(t, n, sums)
			}
			if _, err := g.tryLaunch(configs[0]); err == nil {
				t.Error("a second process on the same directory and address has started")
			}
		})
	}
}

// A member with a damaged store does not start, and the error says what to do. After that is done,
// the member fetches its copies from the others.
func TestDamagedStore(t *testing.T) {
	t.Parallel()
	g := newGroup(t)
	nodes, configs := g.durableCluster(durable[chainmail.StorePebble](t))
	sums := write(t, nodes[0], 40)
	if err := nodes[2].Close(); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(configs[2].DataDir, "copies")
	wals, _ := filepath.Glob(filepath.Join(path, "*.log"))
	if err := os.Truncate(wals[len(wals)-1], 100); err != nil {
		t.Fatal(err)
	}
	_, err := g.tryLaunch(configs[2])
	if !errors.Is(err, store.ErrDamaged) || !strings.Contains(err.Error(), path) ||
		!strings.Contains(err.Error(), "move the directory away") {
		t.Fatalf("a store that was cut short gives %v", err)
	}
	if err := os.Rename(path, path+".damaged"); err != nil {
		t.Fatal(err)
	}
	old := nodes[2].Admin().Incarnation()
	nodes[2] = g.launch(configs[2])
	ready(t, nodes...)
	if nodes[2].Admin().Incarnation() == old {
		t.Error("the incarnation is the old one")
	}
	refilled(t, nodes[2])
	check(t, nodes[2], sums)
	if err := nodes[0].Close(); err != nil { // now a majority needs this member's copies
		t.Fatal(err)
	}
	check(t, nodes[2], sums)
}

// The store of a member is replaced by an older version of itself. The member stops, because the
// promises and acknowledgements that it has made since are missing.
func TestOlderStorePutBack(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	for runs := 1; runs <= 2; runs++ {
		t.Run(fmt.Sprintf("%d runs ago", runs), func(t *testing.T) { putBack(t, runs) })
	}
}

func putBack(t *testing.T, runs int) {
	g := newGroup(t)
	nodes, configs := g.durableCluster(durable[chainmail.StorePebble](t))
	path := filepath.Join(configs[2].DataDir, "copies")
	again := func() {
		t.Helper()
		nodes[2] = g.launch(configs[2])
		ready(t, nodes...)
	}
	closeAll(t, nodes[2:])
	if err := os.CopyFS(path+".backup", os.DirFS(path)); err != nil {
		t.Fatal(err)
	}
	for range runs {
		again()
		sums := write(t, nodes[0], 10)
		closeAll(t, nodes[2:])
		check(t, nodes[0], sums)
	}
	if err := errors.Join(os.RemoveAll(path), os.Rename(path+".backup", path)); err != nil {
		t.Fatal(err)
	}
	n, err := g.tryLaunch(configs[2])
	if err == nil { // nobody has answered in time
		defer n.Close()
		err = n.WaitReady(waitContext(t))
	}
	if !errors.Is(err, chainmail.ErrSuperseded) || !strings.Contains(err.Error(), "run the member with its newest store") {
		t.Error(err)
	}
}

// refilled waits until the placement lists a member's current incarnation, and the member has all
// its copies again.
func refilled(t *testing.T, n *chainmail.Node) {
	t.Helper()
	w := coordinator.Of(n).Watch()
	defer w.Close()
	ctx := waitContext(t)
	for {
		if m, ok := coordinator.Of(n).Placement().Member(n.ID()); ok && m.Incarnation == n.Admin().Incarnation() && !m.Refilling {
			return
		}
		select {
		case <-w.C():
		case <-ctx.Done():
			t.Fatal(context.Cause(ctx))
		}
	}
}

// A member that cannot reach its database acknowledges no writes. It can be closed while writes and reads
// wait for the database.
func TestCloseWhileDatabaseIsDown(t *testing.T) {
	t.Parallel()
	srv := pgtest.Start(t)
	c := testConfig("m1")
	c.DataDir, c.Store, c.StoreDSN = t.TempDir(), chainmail.StorePostgres, srv.DSN()
	g := newGroup(t)
	n := g.launch(c)
	bootstrap(t, n)
	ready(t, n)
	sums := write(t, n, 3)
	if err := srv.Stop(syscall.SIGQUIT); err != nil {
		t.Fatal(err)
	}
	ctx, done := context.WithTimeout(t.Context(), time.Second)
	defer done()
	if _, err := n.Counter().Add(ctx, "c0", 1); !errors.Is(err, rpc.ErrUnknownOutcome) && !errors.Is(err, rpc.ErrUnavailable) {
		t.Errorf("a write without the database gives %v", err)
	}
	ctx, done = context.WithTimeout(t.Context(), time.Second)
	defer done()
	if _, err := n.Counter().Get(ctx, "not cached"); !errors.Is(err, rpc.ErrUnavailable) {
		t.Errorf("a read without the database gives %v", err)
	}
	if n.Err() != nil {
		t.Errorf("the member has given up: %v", n.Err())
	}
	if err := n.Close(); err != nil { // Close would return an error if it took too long
		t.Error(err)
	}
	if err := srv.Run(); err != nil {
		t.Fatal(err)
	}
	n = g.launch(c)
	ready(t, n)
	for k, want := range sums { // the unanswered write may have taken effect
		if sum, err := n.Counter().Get(waitContext(t), k); err != nil || sum != want && (k != "c0" || sum != want+1) {
			t.Errorf("%s is %d, %v; %d was acknowledged", k, sum, err, want)
		}
	}
}

// A member that has lost its Raft log and kept its copies forms no new cluster with them.
func TestStoreOfAnotherCluster(t *testing.T) {
	t.Parallel()
	for name, place := range durable {
		t.Run(name, func(t *testing.T) {
			c := testConfig("m1")
			place(t)(&c)
			c.DataDir = t.TempDir()
			g := newGroup(t)
			n := g.launch(c)
			bootstrap(t, n)
			ready(t, n)
			write(t, n, 3)
			id := coordinator.Of(n).ClusterID()
			closeAll(t, []*chainmail.Node{n})
			if err := os.RemoveAll(filepath.Join(c.DataDir, "raft")); err != nil {
				t.Fatal(err)
			}
			n = g.launch(c)
			err := coordinator.Of(n).Bootstrap(waitContext(t), map[string]string{n.ID(): n.Addr()}, false)
			if !errors.Is(err, coordinator.ErrFormed) || !strings.Contains(err.Error(), id) {
				t.Errorf("got %v, want ErrFormed with the ID of cluster %s", err, id)
			}
		})
	}
}

// A member that stops as planned causes no errors in any log. Neither does its start.
func TestPlannedRestartsLogNoErrors(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	var mu sync.Mutex
	var log strings.Builder
	g := newGroup(t)
	nodes, configs := g.durableCluster(func(c *chainmail.Config) {
		c.Logger = logging.Slog(hclog.New(&hclog.LoggerOptions{Name: c.NodeID, Level: hclog.Error, Output: &log, Mutex: &mu}))
		c.Raft.Heartbeat = 2 * time.Second // a busy machine must not cause timeouts
	})
	mu.Lock()
	log.Reset() // while the cluster forms, members may register too early
	mu.Unlock()
	for i, n := range nodes {
		if err := n.Close(); err != nil {
			t.Fatal(err)
		}
		nodes[i] = g.launch(configs[i])
		ready(t, nodes...)
	}
	mu.Lock()
	defer mu.Unlock()
	if text := log.String(); text != "" {
		t.Error(text)
	}
}

// A full disk or a crash at the first start may leave the file node-id empty. The next start
// fills it.
func TestEmptyFileOfID(t *testing.T) {
	c := chainmail.Config{DataDir: t.TempDir(), BindAddr: "127.0.0.1:0"}
	if err := os.WriteFile(filepath.Join(c.DataDir, "node-id"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	first := start(t, c)
	if err := first.Close(); err != nil || first.ID() == "" {
		t.Fatalf("the id is %q, %v", first.ID(), err)
	}
	if again := start(t, c); again.ID() != first.ID() {
		t.Errorf("the id was %q, and is now %q", first.ID(), again.ID())
	}
}

// With another ID, the member would not find its own data.
func TestDamagedFileOfIDIsRefused(t *testing.T) {
	c := chainmail.Config{DataDir: t.TempDir(), BindAddr: "127.0.0.1:0"}
	for _, text := range []string{"\x00\x00\x00\x00", "n-\xff\n"} {
		if err := os.WriteFile(filepath.Join(c.DataDir, "node-id"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		n, err := chainmail.Start(t.Context(), c)
		if err == nil {
			t.Cleanup(func() { n.Close() })
		}
		if err == nil || !strings.Contains(err.Error(), "node-id is damaged") {
			t.Errorf("%q: got %v, want an error that names the file", text, err)
		}
	}
}
