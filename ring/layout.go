package ring

import "slices"

// Layout maps tokens to the members that store their keys. These are the replicas on Ring, with
// one exception: a key with a single replica stays on a member that was down when the ring changed
// (see Kept), because no other member has a copy.
type Layout struct {
	Ring *Ring
	Kept []Kept // if several entries cover a token, the first one wins
}

// Kept records a member that was down when the ring changed. The single-replica keys that it owned
// on the earlier ring, Ring, stay on it, because no other member has a copy.
type Kept struct {
	Member string
	Ring   *Ring
}

// Replicas returns the n members that store the keys of a token. As with [Ring.Replicas], the
// slice is shared and must not be changed.
func (l Layout) Replicas(t Token, n int) []string {
	if n == 1 {
		for _, k := range l.Kept {
			if k.Ring.Owner(t) == k.Member {
				return k.Ring.Replicas(t, 1)
			}
		}
	}
	return l.Ring.Replicas(t, n)
}

// Arcs returns the ranges of the layout in ascending order. All tokens of a range have the same
// replica sets. The first range may wrap around zero.
func (l Layout) Arcs() []Range { return arcs(l.bounds(nil)) }

func (l Layout) bounds(tokens []Token) []Token {
	tokens = merge(tokens, l.Ring.tokens)
	for _, k := range l.Kept {
		tokens = merge(tokens, k.Ring.tokens)
	}
	return tokens
}

func arcs(bounds []Token) []Range {
	out := make([]Range, 0, len(bounds))
	for i, hi := range bounds {
		out = append(out, Range{bounds[(i+len(bounds)-1)%len(bounds)], hi})
	}
	return out
}

// Moves returns the ranges whose replica sets differ between two layouts, with n replicas on base
// and m replicas on next. It is [Diff] for layouts.
func Moves(base Layout, n int, next Layout, m int) []Move {
	if n == m && (n != 1 || len(base.Kept)+len(next.Kept) == 0) {
		return Diff(base.Ring, next.Ring, n)
	}
	var out []Move
	for _, a := range arcs(next.bounds(base.bounds(nil))) {
		if from, to := base.Replicas(a.Hi, n), next.Replicas(a.Hi, m); !slices.Equal(from, to) {
			out = join(out, Move{a, from, to, missing(to, from), missing(from, to)})
		}
	}
	return joinEnds(out)
}
