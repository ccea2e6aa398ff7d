package calls

import (
	"sync"
	"sync/atomic"
	"time"
)

// Load is the number, the latencies and the failures of the actor calls in one interval, over all
// methods.
type Load struct {
	Seconds float64                 `json:"seconds"` // how much of the interval was measured
	Failed  uint64                  `json:"failed"`  // calls that the cluster did not serve, see rpc.Class.Transient
	Within  [len(Bounds) + 1]uint64 `json:"within"`  // calls in each latency bucket of Bounds
}

// Add adds the calls that another member measured in the same interval.
func (l *Load) Add(o Load) {
	l.Seconds = max(l.Seconds, o.Seconds)
	l.Failed += o.Failed
	for i, n := range o.Within {
		l.Within[i] += n
	}
}

// minus returns the calls that were counted between the earlier totals o and the totals l.
func (l Load) minus(o Load) Load {
	l.Failed -= o.Failed
	for i, n := range o.Within {
		l.Within[i] -= n
	}
	return l
}

// Calls returns the number of calls.
func (l *Load) Calls() (n uint64) {
	for _, x := range l.Within {
		n += x
	}
	return n
}

// Quantile estimates the latency quantile for a fraction between 0 and 1. It returns 0 if there
// were no calls, and never more than the last of Bounds.
func (l *Load) Quantile(fraction float64) time.Duration {
	left, low := fraction*float64(l.Calls()), time.Duration(0)
	if left == 0 {
		return 0
	}
	for i, maximum := range Bounds {
		n := float64(l.Within[i])
		if left <= n {
			return low + time.Duration(float64(maximum-low)*left/n)
		}
		left = left - n
		low = maximum
	}
	return low
}

const (
	loadStep = 5 * time.Second
	// Calls are reported for each loadStep of the last fineHistory, and by the minute before that.
	fineHistory = 5 * time.Minute
	maxHistory  = time.Hour
)

// history holds the call counts and latencies of the last hour, in intervals of length loadStep.
// It needs no goroutine, because the first call after the end of an interval closes it.
type history struct {
	ends  atomic.Int64 // when the current step ends, in nanoseconds since 1970; 0: nothing is measured
	mu    sync.Mutex
	since time.Time // when measuring began
	began time.Time // when the current step began
	sum   Load      // totals at the start of the current step
	past  []step    // complete steps with calls, the oldest first
}

type step struct {
	began time.Time
	Load
}

// advance stores the call counts of the current interval and starts a new one, if the interval has
// ended by now. total returns the cumulative counts of all calls.
func (h *history) advance(now time.Time, total func() Load) {
	if now.UnixNano() < h.ends.Load() {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case now.UnixNano() < h.ends.Load():
		// Another call has started the new interval while this one waited for the lock.
		return
	case h.ends.Load() == 0:
		h.since = now
	}
	sum := total()
	if l := sum.minus(h.sum); l.Calls() > 0 {
		h.past = append(h.past, step{h.began, l})
	}
	h.sum, h.began = sum, now.Truncate(loadStep)
	for len(h.past) > 0 && h.began.Sub(h.past[0].began) > maxHistory {
		h.past = h.past[1:]
	}
	h.ends.Store(h.began.Add(loadStep).UnixNano())
}

// intervals returns the calls of the last hour, as far as they were measured, newest first.
func (h *history) intervals() (out []Load) {
	h.mu.Lock()
	defer h.mu.Unlock()
	measured := min(h.began.Sub(h.since), maxHistory)
	next := len(h.past) - 1
	for age, length := time.Duration(0), loadStep; age < measured; age += length {
		if age >= fineHistory {
			length = time.Minute
		}
		l := Load{Seconds: min(length, measured-age).Seconds()}
		for ; next >= 0 && h.began.Sub(h.past[next].began) <= age+length; next-- {
			l.Add(h.past[next].Load)
		}
		out = append(out, l)
	}
	return out
}

// History returns the calls of the last hour in consecutive intervals, newest first. These have the
// same lengths on all members. Calls of the last few seconds are not included yet. Measuring starts
// with the first call of History or Read.
func (m *Measures) History() []Load {
	m.on.Store(true)
	m.history.advance(time.Now(), m.total)
	return m.history.intervals()
}

// total returns the cumulative counts of all calls since measuring started.
func (m *Measures) total() (l Load) {
	for _, x := range m.methods {
		for i := range x.within {
			l.Within[i] += x.within[i].Load()
		}
		for class, n := range x.outcomes {
			if class.Transient() {
				l.Failed += n.Load()
			}
		}
	}
	return l
}
