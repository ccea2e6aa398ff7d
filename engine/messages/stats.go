package messages

import (
	"sync/atomic"
	"time"

	"chainmail/engine/kinds"
)

// Stats counts what the keys of a member have done. It includes writes that were not committed in the
// end. It is safe for concurrent use.
type Stats struct {
	Delivered atomic.Uint64 // messages and reminders that have run successfully
	Retried   atomic.Uint64 // their attempts that have failed and will be repeated
	Failed    atomic.Uint64 // those that have failed and are not retried

	waiting, lateness recentMaximum
}

// LongestWait returns the age of the oldest queued message of the last seconds.
func (s *Stats) LongestWait(now kinds.Wall) time.Duration { return s.waiting.get(now) }

// Lateness returns by how much a due time was missed at most, in the last seconds.
func (s *Stats) Lateness(now kinds.Wall) time.Duration { return s.lateness.get(now) }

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

// recentMaximum keeps the longest of the durations that were noted recently.
type recentMaximum struct{ value, until atomic.Uint64 }

// maximumTTL is how long a maximum is kept. It is longer than the usual interval of Prometheus.
const maximumTTL = 30 * time.Second

func (m *recentMaximum) note(since, now kinds.Wall) {
	if d := now - min(since, now); time.Duration(d) >= m.get(now) {
		m.value.Store(uint64(d))
		m.until.Store(uint64(now.Add(maximumTTL)))
	}
}

func (m *recentMaximum) get(now kinds.Wall) time.Duration {
	if uint64(now) > m.until.Load() {
		return 0
	}
	return time.Duration(m.value.Load())
}
