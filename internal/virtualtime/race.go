//go:build race

package virtualtime

import (
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
)

// running is held during a test, because the number of processors is the same for a whole process.
var running sync.Mutex

// Test is [synctest.Test] on one processor.
func Test(t *testing.T, f func(*testing.T)) {
	running.Lock()
	defer running.Unlock()
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	synctest.Test(t, f)
}
