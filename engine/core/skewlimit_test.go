package core

import (
	"testing"
	"time"

	"chainmail/admin"
)

// The core is pure, so it cannot import the limit that the status applies.
func TestSkewLimitIsThatOfTheStatus(t *testing.T) {
	if got := maxSkewSeconds * time.Second; got != admin.MaxClockOffset {
		t.Errorf("got %v, want admin.MaxClockOffset, which is %v", got, admin.MaxClockOffset)
	}
}
