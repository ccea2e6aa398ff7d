package detector

import "time"

// Worst tracks the two longest recent latencies, such as round-trip times, so that a timeout can
// adapt to a slow machine. One long latency may only mean that a process was paused briefly, so
// callers use the second longest. The sliding window covers one to two times worstPeriod.
type Worst struct {
	now, before [2]time.Duration // of the current and the previous period, longest first
	began       time.Time
}

// worstPeriod is the minimum time for which Worst keeps a measured latency. Its sliding window
// advances in steps of this length.
const worstPeriod = 15 * time.Second

// Age drops the latencies that have left the sliding window. A caller that calls Add only rarely
// must call Age regularly.
func (w *Worst) Age(now time.Time) {
	if now.Sub(w.began) > worstPeriod {
		w.before, w.now, w.began = w.now, [2]time.Duration{}, now
	}
}

// Add records a measured latency, if it is one of the two longest of the current period.
func (w *Worst) Add(now time.Time, d time.Duration) {
	w.Age(now)
	switch {
	case d > w.now[0]:
		w.now = [2]time.Duration{d, w.now[0]}
	case d > w.now[1]:
		w.now[1] = d
	}
}

// Second returns the second longest recent latency, which ignores a single outlier.
func (w *Worst) Second() time.Duration {
	if w.now[0] > w.before[0] {
		return max(w.now[1], w.before[0])
	}
	return max(w.before[1], w.now[0])
}
