//go:build race

package testenv

import (
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
)

// Race reports whether the race detector is on.
const Race = true

// running serializes the tests that run in virtual time, because they change GOMAXPROCS, which is
// process-wide.
var running sync.Mutex

// VirtualTime runs a test in virtual time, using [synctest.Test] with GOMAXPROCS set to 1. In Go
// 1.26, the race detector crashes when two timers of a bubble fire concurrently (golang/go#78156).
func VirtualTime(t *testing.T, f func(*testing.T)) {
	running.Lock()
	defer running.Unlock()
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	synctest.Test(t, f)
}
