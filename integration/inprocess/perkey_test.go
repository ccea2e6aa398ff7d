//go:build !race

// The race detector makes the runtime use more memory.

package inprocess

import (
	"runtime"
	"strconv"
	"sync"
	"testing"

	"chainmail"
	"chainmail/internal/test/testenv"
)

// TestMemoryOfKeys keeps the memory that a key takes on top of its value below a ceiling. All
// members are in this process, so on three members a key has an activation and three copies. Each
// copy is both in the cache and in the store in memory. The ceilings are 8% above the most that was
// measured, because timers and the buffers of new connections vary. When a key takes less, lower them.
func TestMemoryOfKeys(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	const size, writers = 64, 50
	startAlone := func() *chainmail.Node { return start(t, chainmail.Config{Dev: true}) }
	startThree := func() *chainmail.Node { return loopbackCluster(t, 3, nil)[0] }
	for _, c := range []struct {
		name    string
		start   func() *chainmail.Node
		keys    int
		copies  int
		ceiling int
	}{
		// The group commit of a member keeps up to 3 MB of buffers, depending on the scheduling and on the
		// speed of the machine. With this many keys, they add little to each key.
		{"a single member", startAlone, 40_000, 1, 1780},
		{"three members", startThree, 25_000, 3, 4450},
	} {
		node := c.start() // not earlier, or the connections of the three would count for the single member
		value := make([]byte, size)
		before := inUse()
		var wg sync.WaitGroup
		for w := range writers {
			wg.Go(func() {
				for i := w; i < c.keys; i += writers {
					if _, err := node.KV().Put(t.Context(), strconv.Itoa(i), value); err != nil {
						t.Error(err)
					}
				}
			})
		}
		wg.Wait()
		if got := (inUse()-before)/c.keys - c.copies*size; got > c.ceiling {
			t.Errorf("on %s a key takes %d bytes on top of its value; the ceiling is %d", c.name, got, c.ceiling)
		} else {
			t.Logf("on %s a key takes %d bytes on top of its value", c.name, got)
		}
	}
}

// inUse returns the bytes in use after a collection.
func inUse() int {
	runtime.GC()
	runtime.GC() // the first one only empties the pools
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}
