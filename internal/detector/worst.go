package detector

import "time"

// Worst tracks the two longest durations in a sliding window of the current and the previous
// period (see worstPeriod). One long duration may only mean that a process was paused briefly. Two
// indicate a slow machine, so callers use Second.
type Worst struct {
	now, before [2]time.Duration // of the current and the previous period, longest first
	began       time.Time
}

// worstPeriod is the length of a period, and so the minimum time for which a duration is kept.
const worstPeriod = 15 * time.Second

// Age expires old durations. A caller that calls Add only rarely must call Age regularly.
func (w *Worst) Age(now time.Time) {
	if now.Sub(w.began) > worstPeriod {
		w.before, w.now, w.began = w.now, [2]time.Duration{}, now
	}
}

// Add records a duration.
func (w *Worst) Add(now time.Time, d time.Duration) {
	w.Age(now)
	switch {
	case d > w.now[0]:
		w.now = [2]time.Duration{d, w.now[0]}
	case d > w.now[1]:
		w.now[1] = d
	}
}

// Second returns the second longest duration in the window.
func (w *Worst) Second() time.Duration {
	if w.now[0] > w.before[0] {
		return max(w.now[1], w.before[0])
	}
	return max(w.before[1], w.now[0])
}
