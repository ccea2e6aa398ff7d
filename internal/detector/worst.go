package detector

import "time"

// Worst remembers the longest durations of the last seconds. A single long one may mean that a
// member was stopped for a moment. Two mean that its machine is slow, so callers use Second.
type Worst struct {
	now, before [2]time.Duration // longest first
	began       time.Time
}

// worstFor is the minimum time for which a duration is remembered.
const worstFor = 15 * time.Second

// Age forgets old durations. A caller that calls Add only rarely must call Age regularly.
func (w *Worst) Age(now time.Time) {
	if now.Sub(w.began) > worstFor {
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

// Second returns the second longest duration.
func (w *Worst) Second() time.Duration {
	if w.now[0] > w.before[0] {
		return max(w.now[1], w.before[0])
	}
	return max(w.before[1], w.now[0])
}
