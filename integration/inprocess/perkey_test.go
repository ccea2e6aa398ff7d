//go:build !race

// The race detector makes the runtime use more memory.

package inprocess

import (
	"runtime"
	"strconv"
	"sync"
	"testing"

	"chainmail"
	"chainmail/internal/testenv"
)

// TestMemoryOfKeys keeps the memory that a key takes on top of its value below a ceiling. All
// members are in this process, so on three members a key has an activation and three copies. Each
// copy is both in the cache and in the store in memory. The ceilings are a little above what is
// measured. When a key takes less, lower them.
func TestMemoryOfKeys(t *testing.T) {
	testenv.SkipIfShort(t)
	const keys, size, writers = 10_000, 64, 50
	alone, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true})
	if err != nil {
		t.Fatal(err)
	}
	defer alone.Close()
	for _, c := range []struct {
		name    string
		node    *chainmail.Node
		copies  int
		ceiling int
	}{
		{"a single member", alone, 1, 1600},
		{"three members", cluster(t, 3, nil)[0], 3, 3850},
	} {
		value := make([]byte, size)
		before := inUse()
		var wg sync.WaitGroup
		for w := range writers {
			wg.Go(func() {
				for i := w; i < keys; i += writers {
					if _, err := c.node.KV().Put(t.Context(), strconv.Itoa(i), value); err != nil {
						t.Error(err)
					}
				}
			})
		}
		wg.Wait()
		if got := (inUse()-before)/keys - c.copies*size; got > c.ceiling {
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
