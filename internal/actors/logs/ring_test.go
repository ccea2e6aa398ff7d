package logs

import (
	"slices"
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
		r, end := newRing(Request{}, Chunk{}), uint64(0)
		for range 8 {
			offset := rapid.Uint64Range(0, batches*batchEntries-1).Draw(t, "offset")
			last := rapid.IntRange(int(offset/batchEntries), batches-1).Draw(t, "last batch")
			answer := newRing(Request{Offset: offset}, Chunk{Batches: slices.Clone(all[:last+1])})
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

// A poll appends in place. That must not change another ring that has grown from the same one.
func TestRingsShareTheirArray(t *testing.T) {
	answer := func(offset uint64, text string) *ring {
		return newRing(Request{Offset: offset}, Chunk{Batches: []Batch{{Offset: offset, Count: 1, Records: []byte(text)}}})
	}
	r, copies := answer(0, "x"), 0
	for offset := uint64(1); offset < 10_000; offset++ {
		longer := answer(offset, "x").Merge(r).(*ring)
		if offset%100 == 0 {
			answer(offset, "other").Merge(r)
		}
		if got := string(longer.batches[len(longer.batches)-1].Records); got != "x" {
			t.Fatalf("got %q at offset %d, want x", got, offset)
		}
		if &longer.batches[0] != &r.batches[0] {
			copies++
		}
		r = longer
	}
	if copies > 100 {
		t.Errorf("10,000 polls have copied the ring %d times, want at most 100", copies)
	}
}
