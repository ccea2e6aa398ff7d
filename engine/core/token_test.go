package core

import (
	"reflect"
	"slices"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/internal/test/testenv"
)

// copiesWithOneToken returns copies with a page of size bytes, whose keys have the same token.
func copiesWithOneToken(t *testing.T, size int) *contents {
	names := testenv.NamesWithOneToken()
	have := largeCopies(len(names), size)
	for i, name := range names {
		have.Copies[i].Key = protocol.Key{Type: "kv", Name: name}
		if have.Copies[i].Key.Token() != have.Copies[0].Key.Token() {
			t.Fatalf("%s has another token than %s", name, names[0])
		}
	}
	return have
}

// A fill takes the copies of one token in parts, and counts for none of them before it has it.
func TestFillResumesWithinToken(t *testing.T) {
	const maxEntries = 3
	have := copiesWithOneToken(t, 1)
	for _, mode := range []protocol.PullMode{protocol.PullSwitch, protocol.PullRefill} {
		disks := map[string]*contents{"a": have, "b": have, "c": have}
		s := newScene(4, func(id string) *contents { return disks[id] })
		for _, c := range s.cores {
			c.env.cfg.Sizes.PullEntries = maxEntries
		}
		v := s.placement(1, 7, 6, protocol.Switch, "abc", "abcd", "", map[string]int{"": 4})
		if mode == protocol.PullRefill {
			v = s.placement(1, 7, 0, protocol.Stable, "abcd", "abcd", "", map[string]int{"": 4})
			v.Members[3].Refilling = true
		}
		d := s.cores["d"]
		s.drop = func(m protocol.Message) bool {
			onlyNames(m) // the bulk copy is limited by bytes
			if _, entries, _ := pullAnswer(m.Body); len(entries) > maxEntries {
				t.Fatalf("mode %d: got an answer with %d copies, want at most %d", mode, len(entries), maxEntries)
			}
			for _, x := range have.Copies {
				if e := d.Explain(x.Key); e.Filled && e.Copy.Stamp.IsZero() {
					t.Fatalf("mode %d: d counts for %s, and has no copy", mode, x.Key)
				}
			}
			return m.Body.Kind() == protocol.KindOffer
		}
		s.run(1000*ms, map[protocol.Time]*protocol.Placement{0: v})
		if !d.Explain(have.Copies[0].Key).Filled || !reflect.DeepEqual(d.Snapshot(), s.cores["a"].Snapshot()) {
			t.Errorf("mode %d: d has %d of %d copies, or has not filled them", mode, d.count(), len(have.Copies))
		}
	}
}

// The sums and the sweep take the copies of one token in parts too.
func TestHandoverResumesWithinToken(t *testing.T) {
	const walk = 4
	have := copiesWithOneToken(t, 1)
	s := newScene(2, func(id string) *contents { return map[string]*contents{"a": have}[id] })
	a := s.cores["a"]
	a.env.cfg.Sizes.Walk = walk
	s.each = func() {
		if a.handover.offers > walk {
			t.Fatalf("got %d new offers, want at most %d", a.handover.offers, walk)
		}
		if !a.SumsMatchCopies() {
			t.Fatal("the sums differ from those of the copies")
		}
	}
	v := s.placement(1, 7, 0, protocol.Stable, "b", "b", "", map[string]int{"": 1})
	s.run(1000*ms, map[protocol.Time]*protocol.Placement{0: v})
	if got := s.cores["b"].count(); got != len(have.Copies) || a.count() > 0 {
		t.Errorf("a has %d copies and b has %d, want 0 and %d", a.count(), got, len(have.Copies))
	}
}

// Before the sums are built, a snapshot scans only a part of a crowded bucket. No other member may
// confirm the result, not even for a group of which the part has no copy.
func TestSumOfCrowdedBucketIsNotConfirmed(t *testing.T) {
	have := copiesWithOneToken(t, 1)
	s := newScene(2, func(string) *contents { return have })
	v := s.placement(1, 7, 0, protocol.Stable, "ab", "ab", "", map[string]int{"": 2, "single": 1})
	var sums []protocol.Sum
	for _, c := range s.cores {
		c.env.cfg.Sizes.Walk = 4
		c.Step(0, &PlacementChanged{Placement: v}, nil)
		c.storage().reads = 0
		buckets, _ := c.BucketSums([]string{"kv", "single"}, 0, 1)
		if reads := c.storage().reads; len(buckets) != 2 || reads >= len(have.Copies) {
			t.Fatalf("got %d sums from %d reads, want 2 from fewer than %d", len(buckets), reads, len(have.Copies))
		}
		for _, b := range buckets {
			if b.Sum.IsZero() || slices.Contains(sums, b.Sum) {
				t.Errorf("the sum of group %d is zero, or equals that of the other member", b.Group)
			}
			sums = append(sums, b.Sum)
		}
	}
}
