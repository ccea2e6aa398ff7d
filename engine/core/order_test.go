package core

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"chainmail/ring"
)

// TestOrders compares the orders of slots by token and by name with sorted lists, while many slots
// come and go.
func TestOrders(t *testing.T) {
	var x table
	x.init(1, 1)
	r := rand.New(rand.NewPCG(1, 2))
	in, out := []*slot{}, []*slot{}
	for i := range 20_000 {
		k := Key{"t", fmt.Sprintf("k%05d", i)}
		s := x.add(tokenOf(k), k)
		// Half of the slots are in the first bucket, and some have equal tokens.
		s.token = ring.Token(r.Uint64()) >> (r.Uint64() % 2 * bucketBits)
		if i%7 == 0 {
			s.token = ring.Token(i % 21)
		}
		out = append(out, s)
	}
	page := &live{loose: Pages{one: []Page{{}}}}
	for _, goal := range []int{1, 0, 20_000, 15_000, 19_000, 100, 3000, 0, 500} {
		for len(in) != goal {
			from, to := &out, &in
			if len(in) > goal {
				from, to = to, from
			}
			i := r.IntN(len(*from))
			s := (*from)[i]
			*from, *to = slices.Delete(*from, i, i+1), append(*to, s)
			if from == &out {
				s.live = page
				x.index(s)
			} else {
				s.live = &packedLive
				x.unindex(s)
			}
			x.setNamed(s, s.hasState())
			x.list(r.IntN(3))
		}
		if !x.list(20_000) {
			t.Fatalf("%d slots are not listed", x.unlisted.len())
		}
		compareOrders(t, &x, in)
	}
}

func compareOrders(t *testing.T, x *table, in []*slot) {
	t.Helper()
	in = slices.SortedFunc(slices.Values(in), compareSlots)
	var got []*slot
	x.ascend(0, 0, func(s *slot) bool { got = append(got, s); return true })
	if x.copies != len(in) || !slices.Equal(got, in) {
		t.Fatalf("%d slots by token, %d counted, want %d", len(got), x.copies, len(in))
	}
	got = got[:0]
	for from, more := ring.Token(0), true; more; {
		var xs []keyed
		if xs, from, more = x.part(from); len(xs) > 2*maxLeafSlots+20_000/7 {
			t.Fatalf("a leaf has %d slots, more than those of few tokens explain", len(xs))
		}
		for _, y := range xs {
			got = append(got, y.slot)
		}
	}
	if !slices.Equal(got, in) {
		t.Fatalf("%d slots in parts, want %d", len(got), len(in))
	}
	if len(in) > 0 {
		middle := in[len(in)/2].token
		got = got[:0]
		x.ascend(middle, 0, func(s *slot) bool { got = append(got, s); return true })
		if !slices.Equal(got, slices.DeleteFunc(slices.Clone(in), func(s *slot) bool { return s.token < middle })) {
			t.Fatalf("%d slots from %x on", len(got), middle)
		}
	}
	slices.SortFunc(in, func(a, b *slot) int { return strings.Compare(a.id.Name, b.id.Name) })
	for _, from := range []string{"", "k", "k09999", "k100005", "l"} {
		at, _ := slices.BinarySearchFunc(in, from, compareName)
		if got := slices.Collect(x.types["t"].from(from)); !slices.Equal(got, in[at:]) {
			t.Fatalf("%d slots from name %q on, want %d", len(got), from, len(in)-at)
		}
	}
	if l := x.types["t"]; l != nil {
		for _, g := range l.groups {
			if len(g.in) > groupBlocks ||
				slices.ContainsFunc(g.in, func(b nameBlock) bool { return len(b.in) == 0 || len(b.in) > blockNames }) {
				t.Fatal("a group or a block of names is too long, or empty")
			}
		}
	} else if len(in) > 0 {
		t.Fatalf("no names; types: %v", slices.Collect(maps.Keys(x.types)))
	}
}

// TestListsWhatHasJustCome lists copies while most of them are not in the order of names yet.
func TestListsWhatHasJustCome(t *testing.T) {
	s := newScene(1, func(string) *Saved { return nil })
	c := s.cores["a"]
	s.step("a", 0, &PlacementChanged{Placement: s.placement(1, 5, 0, Stable, "a", "a", "", map[string]int{"": 1})})
	e := Epoch{Version: 5, Number: 1, Member: "a"}
	var want []string
	for i := range 3000 {
		k := Key{"t", fmt.Sprintf("k%04d", i*7919%3000)} // a prime, so that the names are mixed
		want = append(want, k.Name)
		c.copies.install(c.copies.slot(k), e, Stamp{e, 1}, []Page{{Name: "p", Stamp: Stamp{e, 1}, Sum: PageSum("p", nil)}})
	}
	slices.Sort(want)
	var got []string
	for after, more := "k0999", true; more; {
		some := c.Copies("t", "k", after, 100, nil)
		after, more = some.Next, some.More
		for _, x := range some.Copies {
			got = append(got, x.Key.Name)
		}
	}
	if !slices.Equal(got, want[1000:]) {
		t.Errorf("%d names after the first 1000 of %d", len(got), len(want))
	}
}
