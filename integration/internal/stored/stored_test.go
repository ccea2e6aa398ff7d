package stored

import (
	"bytes"
	"cmp"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"go.uber.org/goleak"

	"chainmail"
	"chainmail/actor"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/engine/protocol"
	"chainmail/engine/store"
	"chainmail/engine/store/pebble"
	_ "chainmail/engine/store/postgres" // for TestPostgresDumpOpens
	"chainmail/integration/internal/stored/shop"
	"chainmail/internal/founding"
	"chainmail/internal/process"
	"chainmail/internal/snapshot"
	"chainmail/internal/test/pgtest"
	"chainmail/internal/test/testenv"
	"chainmail/ring"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// The values of kv without a TTL, before and after the full snapshot. "" stands for no key.
var (
	valuesBefore = map[string]string{"greeting": "hello", "changed": "before", "deleted": "before", "added": ""}
	valuesAfter  = map[string]string{"greeting": "hello", "changed": "after", "deleted": "", "added": "after"}
)

func TestDataDirectoriesOpen(t *testing.T) {
	forEach(t, process.Releases, func(t *testing.T, release process.Release) {
		dir, facts := extract(t, release, "pebble")
		testenv.VirtualTime(t, func(t *testing.T) {
			time.Sleep(time.Until(facts.Ended.AddDate(10, 0, 0))) // the date of the machine must not matter
			start(t, dir, facts, func(*chainmail.Config) {}).checkRestarted()
		})
	})
}

func TestPostgresDumpOpens(t *testing.T) {
	forEach(t, ofTier(process.Releases), func(t *testing.T, release process.Release) {
		postgres := pgtest.StartInGate(t)
		dir, facts := extract(t, release, "postgres")
		dump, err := os.ReadFile(filepath.Join(dir, "dump.sql"))
		must(t, err)
		must(t, postgres.Load(dump))
		start(t, dir, facts, func(cfg *chainmail.Config) {
			cfg.Store = chainmail.StorePostgres
			cfg.StoreDSN = postgres.DSN()
		}).checkRestarted()
	})
}

func TestFullSnapshotRestores(t *testing.T) { testRestore(t, "full.snap", valuesBefore, logsBefore) }

func TestIncrementalSnapshotRestores(t *testing.T) {
	testRestore(t, "incremental.snap", valuesAfter, logsAfter)
}

func testRestore(t *testing.T, file string, values map[string]string, logs savedLogs) {
	testenv.SkipIfShort(t)
	forEach(t, ofTier(writers), func(t *testing.T, release process.Release) {
		dir, facts := extract(t, release, "pebble")
		c := startEmpty(t, facts, shop.Types())
		must(t, shop.Command(c.Node, "snapshot", "restore", filepath.Join(dir, file), "--overwrite", "--yes"))
		// The lookup would make each call with an idempotency key depend on a second replica set.
		looksForImports := coordinator.Of(c.Node).Placement().Delivery.ImportsUntil > 0
		c.want("lookup of imported outcomes", release == format7)(looksForImports, nil)
		c.checkStored(values)
		c.checkLogs(logs)
		c.finishWork()
	})
}

func TestSnapshotsFoundCluster(t *testing.T) {
	testenv.SkipIfShort(t)
	forEach(t, ofTier(writers), func(t *testing.T, release process.Release) {
		dir, facts := extract(t, release, "pebble")
		path := filepath.Join(dir, "incremental.snap")
		if release == format7 {
			in, err := snapshot.Open(path)
			must(t, err)
			defer in.Close()
			if err := founding.CheckHead(in); err == nil || !strings.Contains(err.Error(), "cluster snapshot restore") {
				t.Errorf("got %v, want an error that names the restore", err)
			}
			return
		}
		checkFounded(startNew(t, facts, func(cfg *chainmail.Config) { cfg.BootstrapFrom = path }))
	})
}

func TestSnapshotFoundsClusterInPostgres(t *testing.T) {
	postgres := pgtest.StartInGate(t)
	dir, facts := extract(t, process.Releases[len(process.Releases)-1], "pebble")
	checkFounded(startNew(t, facts, func(cfg *chainmail.Config) {
		cfg.BootstrapFrom = filepath.Join(dir, "incremental.snap")
		cfg.Store = chainmail.StorePostgres
		cfg.StoreDSN = postgres.DSN()
	}))
}

func checkFounded(c *cluster) {
	c.checkStored(valuesAfter)
	c.checkLogs(logsAfter)
	c.finishWork()
}

// A generator that ran under an older cluster version would leave the newest format untested.
func TestSnapshotsHaveFormatOfTheirRelease(t *testing.T) {
	forEach(t, writers, func(t *testing.T, release process.Release) {
		format := cmp.Or(map[string]int{"format7": 2, "0.1.0": 2, "0.2.0": 3, "0.4.0": 3, "0.5.0": 4, "0.6.1": 4}[release.Version], 5)
		want := fmt.Sprintf("chainmail snapshot %d\n", format)
		for _, name := range []string{"full.snap", "incremental.snap"} {
			file, err := fs.ReadFile(openSet(t, release), "pebble/"+name)
			must(t, err)
			if !bytes.HasPrefix(file, []byte(want)) {
				t.Errorf("%s begins with %.21q, want %q", name, file, want)
			}
		}
	})
}

// startEmpty forms a new cluster, into which to restore a snapshot.
func startEmpty(t *testing.T, facts shop.Facts, types []actor.Registered) *cluster {
	t.Helper()
	return startNew(t, facts, func(cfg *chainmail.Config) { cfg.Types = types })
}

func startNew(t *testing.T, facts shop.Facts, edit func(*chainmail.Config)) *cluster {
	t.Helper()
	c := start(t, t.TempDir(), facts, func(cfg *chainmail.Config) {
		cfg.Store = chainmail.StoreMemory
		cfg.BootstrapExpect = len(members)
		for _, id := range members {
			cfg.RetryJoin = append(cfg.RetryJoin, chainmailtest.Address(id))
		}
		edit(cfg)
	})
	c.awaitReady()
	return c
}

// A member whose count of starts begins again could use an epoch twice. No call shows that at once,
// so this test opens the stores by themselves.
func TestStoresKeepIdentityAndPlacement(t *testing.T) {
	type identity struct {
		Incarnation, Boot uint64
		HasCluster        bool
		Base, Next        []string
	}
	ids := func(members []ring.Member) (ids []string) {
		for _, m := range members {
			ids = append(ids, m.ID)
		}
		return ids
	}
	forEach(t, process.Releases, func(t *testing.T, release process.Release) {
		dir, facts := extract(t, release, "pebble")
		for _, id := range members {
			backend, err := pebble.Open(pebble.Config{Dir: filepath.Join(dir, id, "copies"), Member: id,
				MemoryBytes: 16 << 20, Logger: hclog.NewNullLogger()})
			must(t, err)
			owner := store.Owner{ClusterName: clusterName, Member: id}
			s, start, err := store.Open(t.Context(), backend, owner, protocol.Shards)
			must(t, err)
			must(t, s.Close())
			p := start.Saved.Placement
			got := identity{start.Incarnation, start.Boot, start.ClusterID != "", ids(p.Base), ids(p.Next)}
			// The generator has started each member twice.
			want := identity{facts.Incarnations[id], 3, true, []string{"m0", "m1"}, []string{"m0", "m1", "m2"}}
			if !matches(got, nil, want) {
				t.Errorf("store of %s: got %+v, want %+v", id, got, want)
			}
		}
	})
}

// checkRestarted checks a cluster that has started on the data directories of a set.
func (c *cluster) checkRestarted() {
	for _, node := range c.nodes {
		c.want("incarnation of "+node.ID(), c.facts.Incarnations[node.ID()])(node.Admin().Incarnation(), nil)
	}
	must(c.t, shop.SetTransferRate(c.ctx, c.Node, 0))
	change, err := c.Coordinator().Wait(c.ctx, c.facts.Change)
	c.want("outcome of the change", admin.Done)(change.Outcome, err)
	c.want("members of the change", []string{"m2"})(change.Add, nil)
	c.awaitReady()
	c.checkSteering()
	c.finishErasure()

	_, stamp, err := c.KV().Get(c.ctx, "greeting")
	c.want("stamp of kv/greeting", c.facts.Stamp)(stamp, err)
	c.checkStored(valuesAfter)
	c.checkLogs(logsAfter)
	c.checkLogCursor()
	c.finishWork()
}
