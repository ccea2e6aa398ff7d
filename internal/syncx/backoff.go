package syncx

import (
	"context"
	"time"
)

// Backoff is an exponential backoff without jitter. It has no state, so the caller counts the failures.
type Backoff struct{ First, Max time.Duration }

// Delay returns First for n <= 0, and doubles it n times otherwise, up to Max.
func (b Backoff) Delay(n int) time.Duration {
	n = max(n, 0)
	if b.First > b.Max>>n { // also keeps the shift from overflowing
		return b.Max
	}
	return b.First << n
}

// Sleep waits for d, or until ctx ends. It reports whether it has waited for all of d.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

// UntilNext returns the time to the next multiple of an interval on the clock. Loops that poll at such times
// wake the process together. Each separate wakeup in 100 ms costs a tenth of the row million/idle.
func UntilNext(interval time.Duration) time.Duration {
	return interval - time.Duration(time.Now().UnixNano())%interval
}
