package messages

import (
	"sync/atomic"
	"time"

	"chainmail/internal/actors/due"
)

// Stats counts the deliveries, retries and failures of durable messages and reminders on one
// member, for metrics. It includes writes that were not committed in the end. It is safe for
// concurrent use.
type Stats struct {
	Delivered atomic.Uint64 // messages and reminders that have run successfully
	Retried   atomic.Uint64 // their attempts that have failed and will be repeated
	Failed    atomic.Uint64 // those that have failed and are not retried

	waiting, lateness recentMaximum
}

// LongestWait returns the longest time that a durable message was seen waiting in its sender's
// queue, within about the last 30 seconds.
func (s *Stats) LongestWait(now due.Wall) time.Duration { return s.waiting.get(now) }

// Lateness returns the longest delay between the planned time of a reminder and its run, within
// about the last 30 seconds.
func (s *Stats) Lateness(now due.Wall) time.Duration { return s.lateness.get(now) }

func (s *Stats) noteAttempt(appCode uint16, again bool) {
	switch {
	case again:
		s.Retried.Add(1)
	case appCode != 0:
		s.Failed.Add(1)
	default:
		s.Delivered.Add(1)
	}
}

// recentMaximum is a gauge for the longest delay that was observed recently. Its value expires
// after maximumTTL.
type recentMaximum struct{ value, until atomic.Uint64 }

// maximumTTL is how long a gauge keeps reporting the longest delay that it has observed. It is
// longer than the usual scrape interval of Prometheus, so that no peak is missed.
const maximumTTL = 30 * time.Second

func (m *recentMaximum) note(since, now due.Wall) {
	if d := now - min(since, now); time.Duration(d) >= m.get(now) {
		m.value.Store(uint64(d))
		m.until.Store(uint64(now.Add(maximumTTL)))
	}
}

func (m *recentMaximum) get(now due.Wall) time.Duration {
	if uint64(now) > m.until.Load() {
		return 0
	}
	return time.Duration(m.value.Load())
}
