// Package load calls a function from many goroutines, and measures how long the calls take.
package load

import (
	"math/bits"
	"math/rand/v2"
	"sync"
	"time"
)

// Result describes the calls that ended within the measured window.
type Result struct {
	Rate          float64 // calls per second
	P50, P99, Max time.Duration
	Calls         int // all calls, also those of the warm-up
}

// Closed runs a closed-loop load with inFlight workers: each makes its next call when the last one
// has returned. After the warm-up it measures for the length of window. The first error ends the
// load.
func Closed(inFlight int, warmUp, window time.Duration, call func(worker int, r *rand.Rand) error) (Result, error) {
	from := time.Now().Add(warmUp)
	to := from.Add(window)
	workers := make([]struct {
		Histogram
		calls int
		err   error
	}, inFlight)
	var wg sync.WaitGroup
	for i := range workers {
		w := &workers[i]
		wg.Go(func() {
			r := rand.New(rand.NewPCG(rand.Uint64(), uint64(i)))
			for began := time.Now(); began.Before(to); {
				w.err = call(i, r)
				if w.err != nil {
					return
				}
				w.calls++
				ended := time.Now()
				if ended.After(from) && ended.Before(to) {
					w.Add(ended.Sub(began))
				}
				began = ended
			}
		})
	}
	wg.Wait()
	var all Histogram
	var res Result
	for i := range workers {
		if err := workers[i].err; err != nil {
			return Result{}, err
		}
		all.Merge(&workers[i].Histogram)
		res.Calls += workers[i].calls
	}
	res.Rate = float64(all.count) / window.Seconds()
	res.P50, res.P99, res.Max = all.Quantile(0.5), all.Quantile(0.99), all.longest
	return res, nil
}

// Steady is an open-loop load: it makes calls at a fixed rate, whether earlier ones have returned
// or not. A call's latency counts from when it was due, so a pause of the whole process counts too.
type Steady struct {
	stop chan struct{}
	wg   sync.WaitGroup

	mu   sync.Mutex
	seen Histogram
	err  error
}

// StartSteady starts a call at each interval gap. number counts the calls.
func StartSteady(gap time.Duration, call func(number int) error) *Steady {
	s := &Steady{stop: make(chan struct{})}
	s.wg.Go(func() {
		due := time.Now()
		for number := 0; ; number++ {
			select {
			case <-s.stop:
				return
			case <-time.After(time.Until(due)):
			}
			began := due
			s.wg.Go(func() { s.ended(began, call(number)) })
			due = due.Add(gap)
		}
	})
	return s
}

// StartPooled is like StartSteady, but has a fixed number of callers, as a server has connections.
// While all are busy, calls begin after they were due.
func StartPooled(callers int, gap time.Duration, call func(due time.Time) error) *Steady {
	s := &Steady{stop: make(chan struct{})}
	next := make(chan time.Time, callers)
	s.wg.Go(func() {
		defer close(next)
		for due := time.Now(); ; due = due.Add(gap) {
			time.Sleep(time.Until(due))
			select {
			case <-s.stop:
				return
			case next <- due:
			}
		}
	})
	for range callers {
		s.wg.Go(func() {
			for due := range next {
				s.ended(due, call(due))
			}
		})
	}
	return s
}

func (s *Steady) ended(began time.Time, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.seen.Add(time.Since(began))
	if s.err == nil {
		s.err = err
	}
}

// Take returns the calls that have ended since the last Take, and the first error.
func (s *Steady) Take() (Histogram, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	seen := s.seen
	s.seen = Histogram{}
	return seen, s.err
}

// Stop ends the calls and waits for those that are running.
func (s *Steady) Stop() {
	close(s.stop)
	s.wg.Wait()
}

// precision is the number of leading bits that select a duration's bucket. A bucket's width is at
// most 1/64 of its durations.
const precision = 7

// Histogram counts durations.
type Histogram struct {
	count   int
	longest time.Duration
	buckets [(64 - precision + 2) << (precision - 1)]uint32
}

// bucketOf returns the bucket of a duration. Each power of two has as many buckets as the next.
func bucketOf(d time.Duration) int {
	n := uint64(max(d, 0))
	shift := max(bits.Len64(n)-precision, 0)
	return shift<<(precision-1) + int(n>>shift)
}

// lowest returns the shortest duration in a bucket.
func lowest(bucket int) time.Duration {
	shift := max(bucket>>(precision-1)-1, 0)
	return time.Duration(bucket-shift<<(precision-1)) << shift
}

// Add counts a duration.
func (h *Histogram) Add(d time.Duration) {
	h.count++
	h.longest = max(h.longest, d)
	h.buckets[bucketOf(d)]++
}

// Merge counts the durations of another histogram.
func (h *Histogram) Merge(o *Histogram) {
	h.count += o.count
	h.longest = max(h.longest, o.longest)
	for i, n := range o.buckets {
		h.buckets[i] += n
	}
}

// Quantile returns the duration that the fraction q of all durations does not exceed.
func (h *Histogram) Quantile(q float64) time.Duration {
	left := int(q * float64(h.count-1))
	for i, n := range h.buckets {
		if left < int(n) {
			return lowest(i)
		}
		left -= int(n)
	}
	return h.longest
}

// Count returns the number of durations.
func (h *Histogram) Count() int { return h.count }

// Above returns the number of durations in the buckets above that of d.
func (h *Histogram) Above(d time.Duration) (count int) {
	for _, n := range h.buckets[bucketOf(d)+1:] {
		count += int(n)
	}
	return count
}

// Longest returns the longest duration.
func (h *Histogram) Longest() time.Duration { return h.longest }
