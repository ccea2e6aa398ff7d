//go:build race

package virtualtime

import (
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
)

// running serializes tests, because GOMAXPROCS is process-wide.
var running sync.Mutex

// Test runs [synctest.Test] with GOMAXPROCS set to 1.
func Test(t *testing.T, f func(*testing.T)) {
	running.Lock()
	defer running.Unlock()
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	synctest.Test(t, f)
}
