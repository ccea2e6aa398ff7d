package protocol

import (
	"math"
	"testing"
	"time"
)

// TestLongTimes checks that sums of instants and waits do not overflow, however long somebody is
// ready to wait.
func TestLongTimes(t *testing.T) {
	waits := []time.Duration{math.MinInt64, -time.Hour, 0, time.Hour, MaxWait, 100 * MaxWait, math.MaxInt64}
	for _, at := range []Time{math.MinInt64, -1, 0, 1, Time(MaxWait), math.MaxInt64} {
		last := Time(math.MinInt64)
		for _, d := range waits {
			if sum := at.Add(d); sum < last || d >= 0 && sum < at || d <= 0 && sum > at {
				t.Errorf("%d and %s are %d, after %d", at, d, sum, last)
			} else {
				last = sum
			}
		}
	}
	for _, a := range waits {
		for _, b := range waits {
			if sum := AddCapped(a, b); sum < 0 || sum > MaxWait || sum < min(max(a, b), MaxWait) {
				t.Errorf("%s and %s are %s", a, b, sum)
			}
		}
		x := &Ask{Request: Request{RequestID: "r"}, Tried: a}
		x.Delayed(math.MaxInt64)
		if x.Tried != MaxWait {
			t.Errorf("a request of %s ago that was delayed for ever is %s old", a, x.Tried)
		}
	}
}
