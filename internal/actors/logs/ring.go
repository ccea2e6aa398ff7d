package logs

import (
	"slices"
	"sort"

	"chainmail/internal/actors/calls"
)

// ringBytes is how far a follower may lag before it reads by itself. One answer may make a ring larger.
const ringBytes = 256 << 10

// ring is the calls.Cache of a log: the latest entries that a process has read, without a gap.
type ring struct {
	generation, redactions uint64
	first                  uint64 // the log's oldest offset, as far as it is known
	from, to               uint64 // the offsets from to to-1 are in batches
	batches                []Batch
	bytes                  int
}

// newRing returns a ring with only the answer to q.
func newRing(q Request, c Chunk) *ring {
	r := &ring{generation: c.Generation, redactions: c.Redactions, first: c.First, from: q.offsetIn(c.First)}
	if c.Generation == 0 { // for example after a long poll has timed out
		r.generation = q.Generation
		r.redactions = q.Redactions
	}
	_, r.batches = cut(c.Batches, r.from)
	r.bytes = sizeOf(r.batches)
	r.to = r.from
	if n := len(r.batches); n > 0 {
		r.to = r.batches[n-1].End()
	}
	return r
}

// Merge keeps the later entries, and fills the ring with those just before them.
func (r *ring) Merge(older calls.Cache) calls.Cache {
	early, late := older.(*ring), r
	if early.generation != r.generation || early.redactions != r.redactions {
		return r // after a redaction, any of the older entries may be gone
	}
	if early.to > late.to {
		early, late = late, early
	}
	merged := *late
	merged.first = max(early.first, late.first)
	if early.from < late.from && late.from <= early.to {
		before, _ := cut(early.batches, late.from)
		merged.from = early.from
		merged.prepend(before, ringBytes)
	}
	return &merged
}

func (r *ring) Trim(maxBytes int) calls.Cache {
	trimmed := *r
	trimmed.batches = nil
	trimmed.bytes = 0
	trimmed.prepend(r.batches, maxBytes)
	return &trimmed
}

func (r *ring) Size() int { return r.bytes }

// prepend adds as many of the batches before those of a new ring as fit in maxBytes. If it leaves some out,
// the ring begins after them.
func (r *ring) prepend(before []Batch, maxBytes int) {
	n := len(before)
	for ; n > 0 && r.bytes+before[n-1].Size() <= maxBytes; n-- {
		r.bytes += before[n-1].Size()
	}
	if n > 0 {
		r.from = before[n-1].End()
	}
	r.batches = slices.Concat(before[n:], r.batches)
}

// cut splits batches before the one that has an offset.
func cut(all []Batch, offset uint64) (before, rest []Batch) {
	n := sort.Search(len(all), func(i int) bool { return all[i].End() > offset })
	return all[:n], all[n:]
}

func sizeOf(all []Batch) (bytes int) {
	for i := range all {
		bytes += all[i].Size()
	}
	return bytes
}
