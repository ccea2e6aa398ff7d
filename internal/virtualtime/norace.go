//go:build !race

package virtualtime

import (
	"testing"
	"testing/synctest"
)

// Test is [synctest.Test].
func Test(t *testing.T, f func(*testing.T)) { synctest.Test(t, f) }
