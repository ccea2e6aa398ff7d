package engine

import "time"

const (
	// throttleBurst is the most idle time that is credited against later pauses. So short steps
	// need no timer, and transfers catch up after a late timer.
	throttleBurst = tickEvery
	// maxThrottleDelay bounds the pause after one step. Steps are timed by the clock, so a stall of
	// the process would otherwise be followed by a much longer one of its transfers.
	maxThrottleDelay = 100 * time.Millisecond
)

// throttle is a token bucket that limits transfers to a share of a worker's time. It adapts to load:
// on a busy machine steps take longer, and so do the pauses.
type throttle struct {
	until time.Time // transfers are paused until then
}

// charge accounts for a step, so that all steps take the given percentage of the time.
func (t *throttle) charge(began, ended time.Time, percent int) {
	credit := min(began.Sub(t.until), throttleBurst)
	pause := ended.Sub(began) * time.Duration(100-percent) / time.Duration(percent)
	t.until = ended.Add(min(pause-credit, maxThrottleDelay))
}
