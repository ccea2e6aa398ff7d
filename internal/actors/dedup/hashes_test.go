package dedup

import (
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// TestHashes compares hashes with a plain list, while it becomes long and short again.
func TestHashes(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var h hashes
		var want []uint64
		small := rapid.Uint64Range(0, 200)
		for range rapid.IntRange(1, 30).Draw(t, "steps") {
			if rapid.Bool().Draw(t, "add") {
				for _, x := range rapid.SliceOfN(small, 0, 100).Draw(t, "new") {
					h.add(x)
					want = append(want, x)
				}
			} else {
				n := rapid.IntRange(0, len(want)).Draw(t, "gone")
				h.drop(n)
				want = want[n:]
			}
			if !slices.Equal(h.list, want) {
				t.Fatalf("%v, want %v", h.list, want)
			}
			for x := range uint64(201) {
				if h.has(x) != slices.Contains(want, x) {
					t.Fatalf("has %d is %t, among %v", x, h.has(x), want)
				}
			}
		}
	})
}
