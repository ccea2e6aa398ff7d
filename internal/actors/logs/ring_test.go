package logs

import (
	"testing"

	"pgregory.net/rapid"
)

// Answers overlap, leave gaps, and come in any order. A ring must have exactly the entries that it claims.
func TestRingHasNoGap(t *testing.T) {
	const batchEntries, batches = 3, 12
	var all []Batch
	for i := range uint64(batches) {
		all = append(all, Batch{Offset: i * batchEntries, Count: batchEntries, Records: make([]byte, ringBytes/5)})
	}
	rapid.Check(t, func(t *rapid.T) {
		r, end := &ring{}, uint64(0)
		for range 8 {
			offset := rapid.Uint64Range(0, batches*batchEntries-1).Draw(t, "offset")
			last := rapid.IntRange(int(offset/batchEntries), batches-1).Draw(t, "last batch")
			answer := newRing(Request{Offset: offset}, Chunk{Batches: all[:last+1]})
			end = max(end, answer.to)
			limit := max(ringBytes, answer.bytes, r.bytes)
			if rapid.Bool().Draw(t, "is newer") {
				r, answer = answer, r
			}
			r = r.Merge(answer).(*ring)
			if rapid.Bool().Draw(t, "is trimmed") {
				limit = ringBytes / 2
				r = r.Trim(limit).(*ring)
			}
			next := r.from
			for i, b := range r.batches {
				if b.Offset > next || b.End() <= next || i > 0 && b.Offset != next {
					t.Fatalf("got the offsets %d to %d, want %d next", b.Offset, b.End()-1, next)
				}
				next = b.End()
			}
			if next != end || r.to != end || r.Size() != sizeOf(r.batches) || r.Size() > limit {
				t.Fatalf("got entries before %d, the end %d and %d bytes; want the end %d and at most %d bytes",
					next, r.to, r.Size(), end, limit)
			}
		}
	})
}
