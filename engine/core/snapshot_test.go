package core

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

// The sums of buckets are those of the copies that a snapshot reads, also before they are built.
func TestBucketSumsMatchHashedCopies(t *testing.T) {
	have := manyCopies(300)
	for i := range 100 {
		have.Copies[i].Key.Type = "wide"
	}
	types, counts := []string{"wide", have.Copies[100].Key.Type}, map[string]int{"": 1, "wide": 2}
	v := (&scene{ids: strings.Split("ab", "")}).placement(1, 5, 0, protocol.Stable, "ab", "ab", "", counts)
	const bucketBits = 6
	c := withSums(Config{Self: "a", Incarnation: 1, Sizes: Sizes{BucketBits: bucketBits}}, have, v)
	want := map[BucketSum]protocol.Sum{}
	c.HashedCopies(types, startOf(0), lastToken, func(x HashedCopy) bool {
		at := BucketSum{First: x.Key.Token() &^ c.copies.sums.mask, Group: x.Group}
		want[at] = want[at].Xor(x.Hash)
		return true
	})
	for _, state := range []string{"built", "not built"} {
		got, copies := map[BucketSum]protocol.Sum{}, 0
		for from, more := ring.Token(0), true; more; {
			sums, last := c.BucketSums(types, from, 7)
			for _, x := range sums {
				got[BucketSum{First: x.First, Group: x.Group}] = x.Sum
				copies += x.Copies
			}
			from = last + 1
			more = last != lastToken
		}
		if !maps.Equal(got, want) || copies != len(have.Copies) {
			t.Errorf("%s: got %d copies with the sums %v, want %d with %v", state, copies, got, len(have.Copies), want)
		}
		c.copies.sums = newSums(c.cluster.placement, bucketBits)
	}
}

// One call reads few large copies, even if the visitor takes them all.
func TestHashedCopiesLimitsBytes(t *testing.T) {
	v := (&scene{ids: []string{"a"}}).placement(1, 5, 0, protocol.Stable, "a", "a", "", map[string]int{"": 1})
	c := withSums(Config{Self: "a", Incarnation: 1}, largeCopies(5, protocol.MaxTransferBytes/2), v)
	var got []int
	for from, done := startOf(0), false; !done; {
		copies := 0
		from, done = c.HashedCopies([]string{"t"}, from, lastToken, func(HashedCopy) bool {
			copies++
			return true
		})
		got = append(got, copies)
	}
	if want := []int{2, 2, 1}; !slices.Equal(got, want) {
		t.Errorf("got calls with %v copies, want %v", got, want)
	}
}
