package member

import (
	"context"
	"maps"
	"slices"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/internal/syncx"
)

const (
	// pinCountInterval is how often a member counts its pinned keys.
	pinCountInterval = time.Second
	// pinsChangeDivisor sets the threshold for reporting a count again: it must have changed by
	// more than 1/pinsChangeDivisor of the reported value.
	pinsChangeDivisor = 10
)

// countPins periodically records in the Raft log how many pinned keys this member holds. Without
// that, an operator could remove the member without knowing that these keys will be lost.
func (l *lifecycle) countPins() {
	for syncx.Sleep(l.ctx, pinCountInterval) {
		have := map[string]int{}
		for typ, n := range l.Placement().Replicas {
			if n == core.Pinned {
				have[typ] = l.Store.Totals().Types[typ].Keys
			}
		}
		if fresh := l.newPins(have); len(fresh) > 0 {
			ctx, done := context.WithTimeout(l.ctx, requestTimeout)
			if err := l.Coordinator.ReportPins(ctx, fresh); err != nil {
				l.Logger.Debug("pinned keys not told yet", "error", err)
			}
			done()
		}
	}
}

// newPins returns this member's counts of pinned keys, by type, that have to be recorded in the
// Raft log: those that differ enough from the counts in the placement.
func (l *lifecycle) newPins(have map[string]int) (out []membership.Pin) {
	p := l.Placement()
	if _, listed := p.Member(l.ID); !listed {
		return nil
	}
	for _, typ := range slices.Sorted(maps.Keys(have)) {
		told := 0
		for _, x := range p.Pins {
			if x.Member == l.ID && x.Type == typ {
				told = x.Keys
			}
		}
		keys := have[typ]
		if (keys == 0) != (told == 0) || max(keys-told, told-keys) > told/pinsChangeDivisor {
			out = append(out, membership.Pin{Member: l.ID, Type: typ, Keys: keys})
		}
	}
	return out
}
