package calls

import (
	"sync"
	"sync/atomic"
	"time"
)

// Load has the calls of a minute, of all methods together.
type Load struct {
	Seconds float64                 `json:"seconds"` // that were measured, of the 60
	Failed  uint64                  `json:"failed"`  // calls that the cluster did not serve, see unserved
	Within  [len(Bounds) + 1]uint64 `json:"within"`  // calls in each class of Bounds
}

// Add adds the calls that another member measured in the same minute.
func (l *Load) Add(o Load) {
	l.Seconds = max(l.Seconds, o.Seconds)
	l.Failed += o.Failed
	for i, n := range o.Within {
		l.Within[i] += n
	}
}

// less returns the calls that were made since an earlier reading.
func (l Load) less(o Load) Load {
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

// Quantile estimates the duration that a fraction of the calls did not exceed. It returns 0 without
// calls, and at most the last of Bounds.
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
		left, low = left-n, maximum
	}
	return low
}

// unserved are the outcomes of calls that the cluster did not serve. The other errors are answers of
// the application.
var unserved = []string{"unavailable", "unknown-outcome", "overloaded", "closed"}

const (
	loadStep = 5 * time.Second
	// KeptMinutes is how many minutes of the past are known.
	KeptMinutes = 60
)

// history has the calls of the last hour in steps of loadStep. It needs no goroutine, because the
// first call after a step ends it.
type history struct {
	ends  atomic.Int64 // when the current step ends, in nanoseconds since 1970; 0: nothing is measured
	mu    sync.Mutex
	since time.Time // when measuring began
	began time.Time // when the current step began
	sum   Load      // all calls before that
	past  []step    // complete steps with calls, the oldest first
}

type step struct {
	began time.Time
	Load
}

// follow begins a new step at the instant now if the current one is over. total returns all calls
// since the start.
func (h *history) follow(now time.Time, total func() Load) {
	if now.UnixNano() < h.ends.Load() {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case now.UnixNano() < h.ends.Load():
		return
	case h.ends.Load() == 0:
		h.since = now
	}
	sum := total()
	if l := sum.less(h.sum); l.Calls() > 0 {
		h.past = append(h.past, step{h.began, l})
	}
	h.sum, h.began = sum, now.Truncate(loadStep)
	for len(h.past) > 0 && h.began.Sub(h.past[0].began) > KeptMinutes*time.Minute {
		h.past = h.past[1:]
	}
	h.ends.Store(h.began.Add(loadStep).UnixNano())
}

// minutes returns the calls of the last hour by minute, the last minute first.
func (h *history) minutes() []Load {
	h.mu.Lock()
	defer h.mu.Unlock()
	out := make([]Load, KeptMinutes)
	for i := range out {
		out[i].Seconds = min(max(h.began.Sub(h.since).Seconds()-60*float64(i), 0), 60)
	}
	for _, s := range h.past {
		if age := h.began.Sub(s.began) - 1; age >= 0 && age < KeptMinutes*time.Minute {
			out[age/time.Minute].Add(s.Load)
		}
	}
	for len(out) > 0 && out[len(out)-1].Seconds == 0 {
		out = out[:len(out)-1]
	}
	return out
}

// Minutes returns the calls of the last hour by minute, the last minute first. Calls of the last
// seconds are not in it yet. Measuring begins with the first call of Minutes or Read.
func (m *Measures) Minutes() []Load {
	m.on.Store(true)
	m.history.follow(time.Now(), m.total)
	return m.history.minutes()
}

// total returns all calls since the start.
func (m *Measures) total() (l Load) {
	for _, x := range m.methods {
		for i := range x.within {
			l.Within[i] += x.within[i].Load()
		}
		for _, code := range unserved {
			l.Failed += x.outcomes[code].Load()
		}
	}
	return l
}
