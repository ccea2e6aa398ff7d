package syncx

import (
	"context"
	"sync/atomic"
	"testing"
	"time"
)

func TestBackoffDoublesUpToItsMaximum(t *testing.T) {
	b := Backoff{First: 3 * time.Second, Max: 13 * time.Second}
	for n, seconds := range map[int]time.Duration{-1: 3, 0: 3, 1: 6, 2: 12, 3: 13, 40: 13, 1000: 13} {
		if got := b.Delay(n); got != seconds*time.Second {
			t.Errorf("Delay(%d): got %s, want %s", n, got, seconds*time.Second)
		}
	}
}

func TestFanOutEndsTheOtherCalls(t *testing.T) {
	var ended atomic.Int32
	ask := func(ctx context.Context, target string) (int, error) {
		defer ended.Add(1)
		if target == "silent" {
			<-ctx.Done()
		}
		return len(target), ctx.Err()
	}
	for i, r := range FanOut(t.Context(), []string{"silent", "b", "silent"}, ask) {
		if want := (Result[string, int]{Target: "b", Value: 1}); i != 1 || r != want {
			t.Errorf("got %v at %d, want %v at 1", r, i, want)
		}
		break
	}
	if ended.Load() != 3 {
		t.Errorf("got %d ended calls, want 3", ended.Load())
	}
}
