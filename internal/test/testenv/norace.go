//go:build !race

package testenv

import (
	"testing"
	"testing/synctest"
)

// Race reports whether the race detector is on.
const Race = false

// VirtualTime runs a test in virtual time. Use it in place of [synctest.Test].
func VirtualTime(t *testing.T, f func(*testing.T)) { synctest.Test(t, f) }
