package core

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"chainmail/ring"
)

// TestSumsAreKept compares the stored sums of copies with newly computed ones. Before that, a
// handoff has brought promises and states from several sources.
func TestSumsAreKept(t *testing.T) {
	s := newScene(4, aheadAtC)
	s.run(2000*ms, map[Time]*Placement{
		0:         s.placement(1, 6, 6, Stable, "abc", "abc", "", nil),
		200 * ms:  s.placement(2, 7, 7, Copy, "abc", "abcd", "", nil),
		1000 * ms: s.placement(3, 8, 7, Switch, "abc", "abcd", "", nil),
	})
	for _, id := range s.ids {
		c, n := s.cores[id], 0
		c.copies.slots.ascend(0, 0, func(x *slot) bool {
			if n++; x.sum != sumCopy(x, x.promised()) {
				t.Errorf("%s keeps another sum of %v", id, x.id)
			}
			return true
		})
		if n == 0 {
			t.Errorf("%s has no copies", id)
		}
	}
}

// TestBucketSums compares the sums of buckets with those of their single copies, after copies have
// come, changed and gone.
func TestBucketSums(t *testing.T) {
	s, r := newScene(4, func(string) *Saved { return nil }), rand.New(rand.NewPCG(1, 2))
	c := s.cores["a"]
	s.step("a", 0, &PlacementChanged{Placement: s.placement(1, 7, 7, Copy, "abc", "abcd", "", map[string]int{"": 2})})
	for i := range uint64(30_000) {
		x, e := c.copies.slot(Key{"t", fmt.Sprint(r.IntN(10_000))}), Epoch{Version: 5, Number: i + 1, Member: "b"}
		switch r.IntN(4) {
		case 0:
			c.copies.drop(x)
		case 1:
			c.copies.promise(x, e)
		default:
			c.copies.install(x, e, Stamp{e, 1}, nil)
		}
	}
	for _, c.copies.floor = range []Epoch{{}, {Version: 5, Number: 20_000}} {
		for b := range c.copies.slots.buckets {
			from := c.copies.slots.leafStart(b, r.IntN(4), 8)
			var want uint64
			c.copies.slots.ascend(from, 0, func(x *slot) bool {
				if c.copies.slots.bucketOf(x.token) == b && needs(c.cluster.place(x), "a", "d", PullCopy) {
					want += sumCopy(x, c.copies.effective(x))
				}
				return c.copies.slots.bucketOf(x.token) == b
			})
			if got := c.copies.sum(c.cluster, b, from, "a", "d", PullCopy); got != want {
				t.Fatalf("bucket %d from %x with floor %v has the sum %x, want %x", b, from, c.copies.floor, got, want)
			}
		}
	}
}

// TestArcsAreCached compares cached places with the rings, which have fewer and more arcs than the
// cache has entries.
func TestArcsAreCached(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for _, vnodes := range []int{1, 8, maxArcs} {
		s := newScene(5, func(string) *Saved { return nil })
		c := s.cores["a"]
		for i, rings := range [][2]string{{"abc", "abc"}, {"abc", "abcd"}, {"abcd", "bcd"}, {"bcd", "bcde"}} {
			n := uint64(i + 1)
			v := s.placement(n, n, n, Copy, rings[0], rings[1], "", nil)
			v.Ring.VNodes = vnodes
			s.step("a", 0, &PlacementChanged{Placement: v})
			tokens := []ring.Token{0, lastToken}
			for range 3000 {
				a := c.cluster.rings[r.IntN(len(c.cluster.rings))].Arc(ring.Token(r.Uint64()))
				tokens = append(tokens, a.Lo+1, a.Lo, a.Lo+1, a.Hi, a.Hi+1, a.Hi)
			}
			for i, tok := range tokens {
				w := 1 + i/100%3
				p := c.cluster.placeToken(tok, width{w, w})
				if !slices.Equal(p.s, c.cluster.placement.base.Replicas(tok, w)) ||
					!slices.Equal(p.coming, c.cluster.placement.next.Replicas(tok, w)) {
					t.Fatalf("%d virtual nodes, rings %v: token %x is placed at %v, then at %v", vnodes, rings, tok, p.s, p.coming)
				}
			}
		}
	}
}

// TestJoinSweepsOnce checks that a sweep begins again when a step ends, and not at the stages
// before.
func TestJoinSweepsOnce(t *testing.T) {
	s := newScene(4, func(string) *Saved { return nil })
	c := s.cores["a"]
	for i, x := range []struct {
		placement *Placement
		anew      bool
	}{
		{s.placement(1, 1, 1, Stable, "abc", "abc", "", nil), true},
		{s.placement(2, 2, 2, Copy, "abc", "abcd", "", nil), false},
		{s.placement(3, 3, 2, Switch, "abc", "abcd", "", nil), false},
		{s.placement(4, 4, 4, Stable, "abcd", "abcd", "", nil), true},
		{s.placement(5, 5, 5, Copy, "abcd", "abc", "", nil), false},
		// Retargeted: a member that was to stay may leave.
		{s.placement(6, 6, 6, Copy, "abcd", "acd", "", nil), true},
		{s.placement(7, 7, 6, Switch, "abcd", "acd", "", nil), false},
		{s.placement(8, 8, 8, Stable, "acd", "acd", "", nil), true},
		{s.placement(9, 8, 8, Stable, "acd", "acd", "d", nil), true}, // d is marked down
	} {
		c.sweep.next = 7
		s.step("a", 0, &PlacementChanged{Placement: x.placement})
		if anew := c.sweep.next == 0; anew != x.anew {
			t.Errorf("placement %d: the sweep began anew: %v, want %v", i+1, anew, x.anew)
		}
	}
}
