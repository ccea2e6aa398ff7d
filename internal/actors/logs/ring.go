package logs

import (
	"cmp"
	"slices"
	"sort"
	"sync/atomic"

	"chainmail/internal/actors/calls"
)

// ringBytes bounds how far a follower may lag before it reads by itself. A full ring drops its older half,
// so that few polls copy it. One answer may make a ring larger.
const ringBytes = 256 << 10

// ring is the calls.Cache of a log: the latest entries that a process has read, without a gap.
type ring struct {
	generation, redactions uint64
	first                  uint64 // the log's oldest offset, as far as it is known
	from, to               uint64 // the offsets from to to-1 are in batches
	batches                []Batch
	bytes                  int
	// filled is the highest value of to among the rings that share the array of batches. Only a ring that
	// ends there may append to it.
	filled *atomic.Uint64
}

// newRing returns a ring with only the answer to q.
func newRing(q Request, c Chunk) *ring {
	r := &ring{generation: c.Generation, redactions: c.Redactions, first: c.First, from: q.offsetIn(c.First),
		filled: new(atomic.Uint64)}
	if c.Generation == 0 { // for example after a long poll has timed out
		r.generation = q.Generation
		r.redactions = cmp.Or(c.Redactions, q.Redactions) // a topic has redactions, but no generation
	}
	r.batches = cut(c.Batches, r.from)
	r.bytes = sizeOf(r.batches)
	r.to = r.from
	if n := len(r.batches); n > 0 {
		r.to = r.batches[n-1].End()
	}
	r.filled.Store(r.to)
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
	if early.from < late.from && late.from <= early.to {
		merged = early.extend(late)
	}
	merged.first = max(early.first, late.first)
	if merged.bytes > max(ringBytes, late.bytes) {
		return merged.Trim(max(ringBytes/2, late.bytes))
	}
	return &merged
}

// extend returns r with the entries of late that follow it.
func (r *ring) extend(late *ring) ring {
	longer := *r
	if !r.filled.CompareAndSwap(r.to, late.to) {
		longer.batches = slices.Clone(r.batches)
		longer.filled = new(atomic.Uint64)
		longer.filled.Store(late.to)
	}
	added := cut(late.batches, r.to)
	longer.batches = append(longer.batches, added...)
	longer.bytes += sizeOf(added)
	longer.to = late.to
	return longer
}

func (r *ring) Trim(maxBytes int) calls.Cache {
	trimmed := *r
	for trimmed.bytes > maxBytes {
		trimmed.bytes -= trimmed.batches[0].Size()
		trimmed.from = trimmed.batches[0].End()
		trimmed.batches = trimmed.batches[1:]
	}
	trimmed.batches = slices.Clone(trimmed.batches) // the old array would keep the dropped entries in memory
	return &trimmed
}

func (r *ring) Size() int { return r.bytes }

// cut returns all without the batches before the one that has an offset.
func cut(all []Batch, offset uint64) []Batch {
	n := sort.Search(len(all), func(i int) bool { return all[i].End() > offset })
	return all[n:]
}

func sizeOf(all []Batch) (bytes int) {
	for i := range all {
		bytes += all[i].Size()
	}
	return bytes
}
