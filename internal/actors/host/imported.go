package host

import (
	"sync/atomic"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/due"
)

// importMarker caches dedup.ImportMarker. A restore writes that key only while durable messages are
// paused, so it is read once after each pause.
type importMarker struct {
	last      atomic.Pointer[markerRead] // nil before the first read
	isReading atomic.Bool
}

type markerRead struct {
	resumed uint64 // protocol.Delivery.Resumed before the read
	until   due.Wall
}

// mayHaveImports reports whether a restore may have imported an outcome for the call e. It assumes so
// until it has read the marker. Otherwise all calls with an idempotency key would wait for one key.
func (h *Host) mayHaveImports(e *protocol.Execute, now due.Wall) bool {
	m, resumed := &h.importMarker, e.Delivery.Resumed
	if resumed == 0 { // there was no pause
		return false
	}
	if last := m.last.Load(); last != nil && last.resumed >= resumed {
		return now < last.until
	}
	if !m.isReading.Swap(true) {
		h.goUnlessClosed(func() {
			defer m.isReading.Store(false) // after an error, the next call tries again
			if r, err := h.ask(h.ctx, dedup.ImportMarker, protocol.ReadOutcomeMethod, nil); err == nil {
				m.last.Store(&markerRead{resumed: resumed, until: dedup.Outcome(r.Body).ExpiresAt()})
			}
		})
	}
	return true
}
