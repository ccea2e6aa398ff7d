package engine

import "time"

const (
	// throttleBurst is the most unused time that is credited against later pauses. So short steps
	// need no timer, and transfers catch up after a late timer.
	throttleBurst = 4 * tickEvery
	// timePerCost is the processor time of one unit of core.Core.Cost, with all that it causes:
	// encoding, the WAL, compactions and garbage collection. In a shrink, it was 4 to 6 µs.
	timePerCost = 6 * time.Microsecond

	// lateTick is the delay of a tick that shows a busy machine. On an idle one, timers are up to 1 ms late, or
	// 2 ms with the timer slack of the agent.
	lateTick = 2500 * time.Microsecond
	// With these factors for a late and a punctual tick, transfers settle where a sixth of the ticks are late.
	slowdownRise, slowdownFall = 1.5, 0.92
	maxSlowdown                = 10
)

// throttle is a token bucket that limits transfers to a share of a worker's time. Steps are charged by
// their work. The clock would also count their wait for a processor, so a busy machine would starve them.
type throttle struct {
	until    time.Time // transfers are paused until then
	slowdown float64   // divides their share; see adapt
}

// adapt takes the delay of a tick. A worker that waits for a processor makes its calls wait as long, so
// transfers then yield a part of their share.
func (t *throttle) adapt(delay time.Duration) {
	factor := slowdownFall
	if delay > lateTick {
		factor = slowdownRise
	}
	t.slowdown = min(max(t.slowdown, 1)*factor, maxSlowdown)
}

// charge accounts for a step that began at now, so that all work takes the given percentage of the time.
func (t *throttle) charge(now time.Time, work time.Duration, percent int) {
	credit := min(now.Sub(t.until), throttleBurst)
	t.until = now.Add(work*100/time.Duration(percent) - credit)
}
