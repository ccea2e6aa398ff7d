package logs

import (
	"math"
	"slices"

	"chainmail/internal/actors/messages"
	"chainmail/internal/upgrade"
)

// sweep is a drop, or some redactions, that go from a segment down to the segment Last.
type sweep struct {
	Last       uint64      `json:"Last"`
	Generation uint64      `json:"Generation"` // of the redactions
	Redaction  Redaction   `json:"Redaction"`
	More       []Redaction `json:"More,omitempty"`
}

func (s *sweep) redactions() []Redaction { return append([]Redaction{s.Redaction}, s.More...) }

func (w *write) sendSweep(method, field string, segment uint64, s sweep) {
	w.messages = append(w.messages,
		messages.Message{To: SegmentKey(w.e.Key, field, segment), Method: method, Body: encode(&s), ReplyTo: method})
}

// dropUnlisted drops the segments that a log had before the write, and has no longer.
func (w *write) dropUnlisted(before, after *Field) {
	first, next := before.SegmentNumbers()
	keptFirst, keptNext := after.SegmentNumbers()
	for _, r := range [...][2]uint64{{first, min(next, keptFirst)}, {max(first, keptNext), next}} {
		if before.SealTag != "" && r[0] < r[1] && r[1] == next {
			// The store may be waiting for disk space, which only the drops of the other segments can free.
			r[1]--
			w.sendSweep(DropMethod, before.name, r[1], sweep{Last: r[1]})
		}
		if r[0] < r[1] {
			w.sendSweep(DropMethod, before.name, r[1]-1, sweep{Last: r[0]})
		}
	}
}

// startRedactions starts one sweep for the redactions that wait, unless another is under way.
func (w *write) startRedactions(f *Field) {
	h := &f.head
	waiting := h.Pending[len(h.Pending)-min(h.Waiting, len(h.Pending)):]
	perSweep := maxPendingRedactions
	switch {
	case w.e.Cluster < upgrade.SharedSweeps:
		perSweep = 1
	case len(waiting) < len(h.Pending):
		return
	}
	for some := range slices.Chunk(waiting, perSweep) {
		w.continueRedactions(f, some, math.MaxUint64)
	}
	h.Waiting = 0
}

// continueRedactions sends redactions to the newest segment before the given one that any of them concerns. So
// those of single entries skip the segments between. It reports false if there is none.
func (w *write) continueRedactions(f *Field, all []Redaction, before uint64) bool {
	segmentOf := func(offset uint64) uint64 {
		listed, _, _ := f.SegmentOf(offset)
		target, _ := f.target()
		return min(listed, target)
	}
	s, next := sweep{Last: before, Generation: f.Generation, Redaction: all[0], More: all[1:]}, uint64(0)
	for _, r := range all {
		if oldest := segmentOf(r.From); oldest < before {
			s.Last = min(s.Last, oldest)
			next = max(next, min(segmentOf(r.To-1), before-1))
		}
	}
	if s.Last < before {
		w.sendSweep(redactMethod, f.name, next, s)
	}
	return s.Last < before
}
