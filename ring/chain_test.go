package ring

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
)

func TestChainIsTheSameInAnyOrder(t *testing.T) {
	random(t, func(t *testing.T, rnd *rand.Rand) {
		c := someChange(rnd)
		from, to := slices.Clone(c.from), slices.Clone(c.to)
		want := c.steps(t)
		if !slices.Equal(from, c.from) || !slices.Equal(to, c.to) {
			t.Fatal("the input was changed")
		}
		shuffle(rnd, c.from)
		shuffle(rnd, c.to)
		if got := c.steps(t); !reflect.DeepEqual(got, want) {
			t.Fatalf("%+v, want %+v", got, want)
		}
	})
}

func sorted(ms []Member) []Member {
	out := slices.Clone(ms)
	slices.SortFunc(out, func(a, b Member) int { return compareStrings(a.ID, b.ID) })
	return out
}

func without(ms []Member, id string) []Member {
	return slices.DeleteFunc(slices.Clone(ms), func(m Member) bool { return m.ID == id })
}

func TestChainLeadsToTarget(t *testing.T) {
	random(t, func(t *testing.T, rnd *rand.Rand) {
		c := someChange(rnd)
		steps := c.steps(t)
		leads(t, c, steps)
		ordered(t, c, steps)
		p := someParams(rnd)
		if k := len(steps) - 1; k >= 0 && must(t, p, steps[k].Next).Digest() != must(t, p, c.to).Digest() {
			t.Fatal("the last ring of the chain is not that of the target")
		}
	})
}

// leads checks that a chain leads from one set to the other by one member a step. No ring between
// may be empty, or have fewer members that are up or stay than the smaller end.
func leads(t *testing.T, c change, steps []Step) {
	t.Helper()
	now := sorted(c.from)
	count := func(ms []Member) (n int) {
		for _, m := range ms {
			if !c.down[m.ID] || has(c.to, m.ID) {
				n++
			}
		}
		return n
	}
	for _, s := range steps {
		if !slices.Equal(s.Base, now) {
			t.Fatalf("%v begins at %+v, want %+v", s, s.Base, now)
		}
		small, large := s.Base, s.Next
		if s.Kind == Leave {
			small, large = large, small
		}
		if len(large) != len(small)+1 || !slices.Contains(large, s.Member) || !slices.Equal(without(large, s.Member.ID), small) {
			t.Fatalf("%v leads from %+v to %+v", s, s.Base, s.Next)
		}
		if len(s.Next) == 0 || count(s.Next) < min(count(c.from), len(c.to)) {
			t.Fatalf("%v leaves %d members, of which %d count; the ends have %d and %d",
				s, len(s.Next), count(s.Next), count(c.from), len(c.to))
		}
		now = s.Next
	}
	if !slices.Equal(now, sorted(c.to)) {
		t.Fatalf("the chain ends at %+v, want %+v", now, sorted(c.to))
	}
}

// ordered checks that leavers that are down come first, then joins, then the other leavers, each
// group sorted by id. If the leavers that are down are the only members before the joins, the joins
// come first.
func ordered(t *testing.T, c change, steps []Step) {
	t.Helper()
	alone := !slices.ContainsFunc(c.from, func(m Member) bool { return !c.down[m.ID] || has(c.to, m.ID) })
	rank := func(s Step) int {
		switch {
		case s.Kind == Join:
			return 1
		case c.down[s.Member.ID] && !alone:
			return 0
		}
		return 2
	}
	for i, s := range steps {
		joins, leaves := !has(c.from, s.Member.ID), !has(c.to, s.Member.ID)
		if (s.Kind == Join) != joins || (s.Kind == Leave) != leaves {
			t.Fatalf("step %v, from %+v to %+v", s, c.from, c.to)
		}
		if i == 0 {
			continue
		}
		last := steps[i-1]
		if rank(s) < rank(last) || rank(s) == rank(last) && s.Member.ID <= last.Member.ID {
			t.Fatalf("%v comes after %v; down: %v", s, last, c.down)
		}
	}
}

func TestChainAsText(t *testing.T) {
	for _, c := range []struct{ from, to, down, want string }{
		{"a b c", "a b c", "", ""},
		{"a b c", "b c d", "", "+d -a"},
		{"a b c", "b c d e", "a", "-a +d +e"},
		{"d c b a", "f e", "c b", "-b -c +e +f -a -d"},
		{"", "b a", "", "+a +b"},
		{"m10 m9", "m2 m11", "m9", "-m9 +m11 +m2 -m10"},
		{"a b", "c", "a b", "+c -a -b"},
	} {
		steps, err := Chain(members(c.from), members(c.to), func(id string) bool { return slices.Contains(strings.Fields(c.down), id) })
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, s := range steps {
			got = append(got, s.String())
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s -> %s: %v, want %s", c.from, c.to, got, c.want)
		}
	}
}

// Without a down function every member counts as up. A member that joins may be down.
func TestChainWithoutDown(t *testing.T) {
	c := change{from: members("a b"), to: members("c d"), down: map[string]bool{"c": true}}
	want, err := Chain(c.from, c.to, nil)
	if err != nil {
		t.Fatal(err)
	}
	if got := c.steps(t); !reflect.DeepEqual(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
	if got := []string{Join.String(), Leave.String()}; !slices.Equal(got, []string{"join", "leave"}) {
		t.Error(got)
	}
}

// The protocol's joint quorums depend on this, with zones and weights and for every replica count:
// a step brings at most its own member into a set and takes at most one out (or the reverse), and
// never reorders the members that stay.
func TestStepMovesOneReplica(t *testing.T) {
	random(t, func(t *testing.T, rnd *rand.Rand) {
		c, p := someChange(rnd), someParams(rnd)
		for _, s := range c.steps(t) {
			base, next := must(t, p, s.Base), must(t, p, s.Next)
			oneReplica(t, s, base, next, probes(rnd, slices.Concat(base.tokens, next.tokens)))
		}
	})
}

func oneReplica(t *testing.T, s Step, base, next *Ring, at []Token) {
	t.Helper()
	for _, x := range at {
		for n := 1; n <= MaxReplicas; n++ {
			before, after := base.Replicas(x, n), next.Replicas(x, n)
			if s.Kind == Leave {
				before, after = after, before
			}
			joined(t, s, n, before, after)
		}
	}
}

// joined checks a replica set before and after a join. To compare the order, it removes from both
// sets the members that the other one lacks.
func joined(t *testing.T, s Step, n int, before, after []string) {
	t.Helper()
	x := s.Member.ID
	if len(before) != min(n, min(len(s.Base), len(s.Next))) || len(after) != min(n, max(len(s.Base), len(s.Next))) {
		t.Fatalf("%v: sets of %d are %v and %v", s, n, before, after)
	}
	var in, out, stay, stayed []string
	for _, id := range after {
		if slices.Contains(before, id) {
			stayed = append(stayed, id)
		} else {
			in = append(in, id)
		}
	}
	for _, id := range before {
		if slices.Contains(after, id) {
			stay = append(stay, id)
		} else {
			out = append(out, id)
		}
	}
	if len(in) > 1 || len(out) > 1 || len(in) == 1 && in[0] != x || len(out) > len(in) {
		t.Fatalf("%v, sets of %d: %v without and %v with %s", s, n, before, after, x)
	}
	if !slices.Equal(stay, stayed) {
		t.Fatalf("%v, sets of %d: %v without and %v with %s: those that stay are reordered", s, n, before, after, x)
	}
}

// TestPeaksCoverTheChain checks for random chains that the first ring and the peaks of a member have all that
// it holds after any step.
func TestPeaksCoverTheChain(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	build := func(members []Member) *Ring {
		x, err := New(Params{Hash: HashV1, VNodes: 4}, members)
		if err != nil {
			t.Fatal(err)
		}
		return x
	}
	for range 100 {
		var all, previous, target []Member
		for i := range 9 {
			m := Member{ID: fmt.Sprint("m", i), Zone: fmt.Sprint(r.IntN(3)), Weight: 1}
			if all = append(all, m); i == 0 || r.IntN(2) == 0 {
				previous = append(previous, m)
			}
			if i == 1 || r.IntN(2) == 0 {
				target = append(target, m)
			}
		}
		steps, err := Chain(previous, target, func(id string) bool { return id == "m4" || id == "m5" })
		if err != nil {
			t.Fatal(err)
		}
		id, n, peaks := all[r.IntN(len(all))].ID, 1+r.IntN(4), []*Ring{build(previous)}
		for _, members := range Peaks(steps, id) {
			peaks = append(peaks, build(members))
		}
		for _, s := range steps {
			next := build(s.Next)
			for arc := range build(all).Arcs() {
				holds := func(x *Ring) bool { return slices.Contains(x.Replicas(arc.Hi, n), id) }
				if len(peaks) > 3 || holds(next) && !slices.ContainsFunc(peaks, holds) {
					t.Fatalf("chain %v: %s holds %s after step %s, but on none of %d rings", steps, id, arc, s, len(peaks))
				}
			}
		}
	}
}
