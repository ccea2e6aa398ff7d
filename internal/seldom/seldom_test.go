package seldom

import (
	"testing"
	"time"

	"chainmail/internal/virtualtime"
)

func TestGate(t *testing.T) {
	virtualtime.Test(t, func(t *testing.T) {
		var g Gate
		for i, want := range []bool{true, false, false, true, false} { // at 0, 4, 8, 12 and 16 seconds
			if got := g.Pass(10 * time.Second); got != want {
				t.Errorf("after %d s: %t", 4*i, got)
			}
			time.Sleep(4 * time.Second) // virtual time
		}
	})
}
