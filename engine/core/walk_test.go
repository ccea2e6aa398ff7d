package core

import (
	"math/rand/v2"
	"slices"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

// TestDigestsFindEveryDifference lets a receiver pull from a source whose copies differ in a few keys.
// The source must list all of those, and few others.
func TestDigestsFindEveryDifference(t *testing.T) {
	const keys = 5000
	same, changed := manyCopies(keys), manyCopies(keys+1)
	differing := []protocol.Key{changed.Copies[keys].Key, changed.Copies[1].Key, changed.Copies[2].Key}
	changed.Copies[1].Meta.Promised.Number++
	changed.Copies[2].Meta.Stamp.Seq++
	a := withSums(Config{Self: "a", Incarnation: 1}, changed, joinOfB(0))
	b := withSums(Config{Self: "b", Incarnation: 1}, same, joinOfB(0))
	listed, src := map[protocol.Key]bool{}, &sourceState{id: "a"}
	for ans := (protocol.RangesDiffed{}); !ans.Done; src.from = ans.Next {
		ans = protocol.RangesDiffed{}
		src.diff.unasked = []unaskedRange{{KeyRange: protocol.KeyRange{Last: lastToken}.From(src.from)}}
		digests, _ := b.receiver.takeDigests(&session{mode: protocol.PullSwitch}, src)
		a.source.listDifferences("b", &protocol.DiffRanges{PullID: protocol.PullID{Mode: protocol.PullSwitch}, From: src.from,
			Digests: digests}, &ans)
		for _, e := range ans.Entries {
			listed[e.Key] = true
		}
	}
	for _, k := range differing {
		if !listed[k] {
			t.Errorf("%s differs, and is not listed", k)
		}
	}
	if maximum := len(differing)*8 + 1; len(listed) > maximum {
		t.Errorf("got %d entries, want at most %d", len(listed), maximum)
	}
}

// TestRangeWalkVisitsEachCopyOnce walks in parts of any size over types with different replica counts.
func TestRangeWalkVisitsEachCopyOnce(t *testing.T) {
	have := manyCopies(3000)
	for i := range 300 {
		have.Copies[i].Key.Type = "wide"
	}
	s := newScene(5, func(string) *contents { return have })
	c := s.cores["a"]
	c.cluster.enter(s.placement(1, 5, 0, protocol.Stable, "abcde", "abcde", "", map[string]int{"": 1, "wide": 2}))
	var want []protocol.Key
	for _, x := range c.Snapshot() {
		if c.cluster.placeKey(x.Key.Token(), x.Key).inBase {
			want = append(want, x.Key)
		}
	}
	for _, budget := range []int{1, 7, 100, 10_000} {
		var got []protocol.Key
		w := rangeWalk{to: lastToken, budget: budget,
			selects: func(p *location) bool { return p.inBase },
			visit:   func(e *protocol.Entry, _ *location) bool { got = append(got, e.Key); return len(got)%5 != 0 },
		}
		c.storage().reads = 0
		for done := false; !done; {
			w.from, done = w.run(c.cluster, c.copies)
		}
		if !slices.Equal(got, want) {
			t.Errorf("budget %d: got %d copies, want %d", budget, len(got), len(want))
		}
		if reads := c.storage().reads; budget > 100 && reads > len(have.Copies)*2/3 {
			t.Errorf("budget %d: %d of %d copies were read for %d", budget, reads, len(have.Copies), len(want))
		}
	}
}

// TestArcsAreCached compares cached places with the rings, which have fewer and more arcs than the
// cache has entries.
func TestArcsAreCached(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for _, vnodes := range []int{1, 8, maxArcs} {
		s := newScene(5, func(string) *contents { return nil })
		c := s.cores["a"]
		for i, rings := range [][2]string{{"abc", "abc"}, {"abc", "abcd"}, {"abcd", "bcd"}, {"bcd", "bcde"}} {
			n := uint64(i + 1)
			v := s.placement(n, n, n, protocol.Copy, rings[0], rings[1], "", nil)
			v.Ring.VNodes = vnodes
			s.step("a", 0, &PlacementChanged{Placement: v})
			tokens := []ring.Token{0, lastToken}
			for range 3000 {
				a := c.cluster.rings[r.IntN(len(c.cluster.rings))].Arc(ring.Token(r.Uint64()))
				tokens = append(tokens, a.Lo+1, a.Lo, a.Lo+1, a.Hi, a.Hi+1, a.Hi)
			}
			for i, tok := range tokens {
				w := 1 + i/100%3
				p := c.cluster.placeToken(tok, replicaCounts{w, w})
				if !slices.Equal(p.base, c.cluster.placement.base.Replicas(tok, w)) ||
					!slices.Equal(p.next, c.cluster.placement.next.Replicas(tok, w)) {
					t.Fatalf("%d virtual nodes, rings %v: token %x is placed at %v, then at %v", vnodes, rings, tok, p.base, p.next)
				}
			}
		}
	}
}

// TestJoinSweepsOnce checks that a sweep begins again when a step ends, and not at the stages
// before.
func TestJoinSweepsOnce(t *testing.T) {
	s := newScene(4, func(string) *contents { return nil })
	c := s.cores["a"]
	for i, x := range []struct {
		placement *protocol.Placement
		anew      bool
	}{
		{s.placement(1, 1, 1, protocol.Stable, "abc", "abc", "", nil), true},
		{s.placement(2, 2, 2, protocol.Copy, "abc", "abcd", "", nil), false},
		{s.placement(3, 3, 2, protocol.Switch, "abc", "abcd", "", nil), false},
		{s.placement(4, 4, 4, protocol.Stable, "abcd", "abcd", "", nil), true},
		{s.placement(5, 5, 5, protocol.Copy, "abcd", "abc", "", nil), false},
		// Retargeted: a member that was to stay may leave.
		{s.placement(6, 6, 6, protocol.Copy, "abcd", "acd", "", nil), true},
		{s.placement(7, 7, 6, protocol.Switch, "abcd", "acd", "", nil), false},
		{s.placement(8, 8, 8, protocol.Stable, "acd", "acd", "", nil), true},
		{s.placement(9, 8, 8, protocol.Stable, "acd", "acd", "d", nil), true}, // d is marked down
	} {
		c.sweep.comparison.from = 7
		s.step("a", 0, &PlacementChanged{Placement: x.placement})
		if anew := c.sweep.comparison.from == 0; anew != x.anew {
			t.Errorf("placement %d: the sweep began anew: %v, want %v", i+1, anew, x.anew)
		}
	}
}
