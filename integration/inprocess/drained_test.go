package inprocess

import (
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"

	"chainmail"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
)

// A member that has handed over its copies frees their disk space, also after a crash.
func TestDrainedStoreIsDeleted(t *testing.T) {
	const keys, valueBytes = 32, 8 << 10
	testenv.VirtualTime(t, func(t *testing.T) {
		dirs := map[int]string{}
		c := chainmailtest.New(t, chainmailtest.Options{Members: 3, Durable: true,
			Config: func(i int, cfg *chainmail.Config) { dirs[i] = filepath.Join(cfg.DataDir, "copies") }})
		check := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		putRandom(t, c.Node(0), keys, valueBytes)
		c.Restart(2) // moves its copies from the WAL to tables
		putRandom(t, c.Node(0), keys/4, valueBytes)
		c.Settle()
		wantCopies := func(when, dir string, want int64) {
			t.Helper()
			if got := dataBytes(t, dir) / valueBytes; got < want || want == 0 && got > 1 {
				t.Errorf("%s: got files with the size of %d values, want %d", when, got, want)
			}
		}

		synctest.Wait()
		beforeLeave := t.TempDir()
		check(os.CopyFS(beforeLeave, os.DirFS(dirs[2])))
		wantCopies("before Leave", beforeLeave, keys)
		incarnation := c.Node(2).Admin().Incarnation()
		check(c.Node(2).Leave(t.Context(), fewReplicas))
		c.Stop(2)
		wantCopies("after Leave and Close", dirs[2], 0)

		// This is the store of a process that has crashed before it learned that it had left.
		check(os.RemoveAll(dirs[2]))
		check(os.CopyFS(dirs[2], os.DirFS(beforeLeave)))
		c.Restart(2)
		wantCopies("after a crash", dirs[2], 0)
		awaitDeletion(t, dirs[2]+".retired")
		if c.Node(2).Admin().Incarnation() == incarnation {
			t.Errorf("got incarnation %x again, want a new one", incarnation)
		}
	})
}

// putRandom writes keys with values that cannot be compressed.
func putRandom(t *testing.T, n *chainmail.Node, keys, valueBytes int) {
	t.Helper()
	const writers = 32 // they share the syncs
	var wg sync.WaitGroup
	for first := range writers {
		wg.Go(func() {
			for k := first; k < keys; k += writers {
				value := make([]byte, valueBytes)
				rand.Read(value)
				if _, err := n.KV().Put(t.Context(), fmt.Sprint(k), value); err != nil {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
}

// dataBytes returns the size of the tables and WALs of a Pebble store.
func dataBytes(t *testing.T, dir string) (size int64) {
	t.Helper()
	files, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range files {
		ext := filepath.Ext(f.Name())
		if info, err := f.Info(); err == nil && (ext == ".sst" || ext == ".log") {
			size += info.Size()
		}
	}
	return size
}
