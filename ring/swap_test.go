package ring

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

// heirs parses members like the function members. "d=a" is d with the tokens of a.
func heirs(text string) []Member {
	out := members(text)
	for i := range out {
		out[i].ID, out[i].TokenSeed, _ = strings.Cut(out[i].ID, "=")
	}
	return out
}

func TestChainWithHeirs(t *testing.T) {
	for _, c := range []struct{ from, to, down, want string }{
		{"a b c", "b c d=a", "", "[+d -a]"},
		{"a b c", "b c d=a", "a", "[+d -a]"},
		{"a b c", "b c d=a", "d", "[+d -a]"},
		{"a b c", "b c d=a", "a d", "[-a] [+d]"},
		{"b c d=a", "a b c", "", "[+a -d]"},
		{"b c d=a", "b c e=a", "", "[+e -d]"},
		{"a b c", "c d=b e", "", "[+e] [+d -b] [-a]"},
		{"a b c d", "d e=b f=c g", "a b", "[+e -b] [-a] [+g] [+f -c]"},
		{"a b", "c=b", "a b", "[+c -b] [-a]"},
		{"a b", "c=b d", "a b c", "[+d] [+c -b] [-a]"},
	} {
		steps, err := Chain(heirs(c.from), heirs(c.to), func(id string) bool { return slices.Contains(strings.Fields(c.down), id) })
		var got []string
		for _, s := range steps {
			got = append(got, fmt.Sprintf("[%s]", s))
		}
		if strings.Join(got, " ") != c.want || err != nil {
			t.Errorf("%s -> %s, down %q: got %v and %v, want %s", c.from, c.to, c.down, got, err, c.want)
		}
	}
}

func TestChainRefusesOtherOrSharedTokens(t *testing.T) {
	for _, to := range []string{"a b=c", "a b c=a"} {
		if steps, err := Chain(heirs("a b"), heirs(to), nil); err == nil {
			t.Errorf("a b -> %s: got %v, want an error", to, steps)
		}
	}
}

// someChangeWithHeirs returns a random change in which most new members succeed a leaver.
func someChangeWithHeirs(rnd *rand.Rand) change {
	c := someChange(rnd)
	leavers := slices.DeleteFunc(slices.Clone(c.from), func(m Member) bool { return has(c.to, m.ID) })
	for i, m := range c.to {
		if !has(c.from, m.ID) && len(leavers) > 0 && rnd.IntN(4) > 0 {
			old := leavers[0]
			c.to[i] = Member{ID: m.ID, Zone: old.Zone, Weight: old.Weight, TokenSeed: old.ID}
			leavers = leavers[1:]
		}
	}
	return c
}

// In a swap, the heir takes the leaver's place in each replica set, and nothing else changes.
func TestSwapOnlyRenamesTheLeaver(t *testing.T) {
	random(t, func(t *testing.T, rnd *rand.Rand) {
		c, p := someChangeWithHeirs(rnd), someParams(rnd)
		now := sorted(c.from)
		for _, s := range c.steps(t) {
			if !slices.Equal(s.Base, now) {
				t.Fatalf("%v begins at %+v, want %+v", s, s.Base, now)
			}
			now = s.Next
			base, next := must(t, p, s.Base), must(t, p, s.Next)
			at := probes(rnd, slices.Concat(base.tokens, next.tokens))
			if s.Kind == Swap {
				renamed(t, s, base, next, at)
			} else {
				oneReplica(t, s, base, next, at)
			}
		}
		if !slices.Equal(now, sorted(c.to)) {
			t.Fatalf("the chain ends at %+v, want %+v", now, sorted(c.to))
		}
	})
}

func renamed(t *testing.T, s Step, base, next *Ring, at []Token) {
	t.Helper()
	for _, x := range at {
		for n := 1; n <= MaxReplicas; n++ {
			want := slices.Clone(base.Replicas(x, n))
			if i := slices.Index(want, s.Leaver); i >= 0 {
				want[i] = s.Member.ID
			}
			if got := next.Replicas(x, n); !slices.Equal(got, want) {
				t.Fatalf("%v: got the replicas %v, want %v", s, got, want)
			}
		}
	}
}

// Equal tokens keep the order in which vnodes lists them, so an heir must have its leaver's position.
func TestHeirKeepsTheOrderOfTokens(t *testing.T) {
	p := Params{HashV1, 2}
	want, _ := must(t, p, heirs("a b c")).vnodes()
	if got, _ := must(t, p, heirs("b c d=a")).vnodes(); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// A member holds nothing after any step that it does not hold at the start or on one of its peaks.
func TestPeaksCoverSwaps(t *testing.T) {
	random(t, func(t *testing.T, rnd *rand.Rand) {
		c, p, n := someChangeWithHeirs(rnd), someParams(rnd), 1+rnd.IntN(4)
		steps := c.steps(t)
		for _, m := range c.to {
			peaks := []*Ring{must(t, p, c.from)}
			for _, set := range Peaks(steps, m.ID) {
				peaks = append(peaks, must(t, p, set))
			}
			for _, s := range steps {
				next := must(t, p, s.Next)
				for arc := range next.Arcs() {
					holds := func(r *Ring) bool { return slices.Contains(r.Replicas(arc.Hi, n), m.ID) }
					if holds(next) && !slices.ContainsFunc(peaks, holds) {
						t.Fatalf("chain %v: %q holds %s after %s, but on no peak", steps, m.ID, arc, s)
					}
				}
			}
		}
	})
}
