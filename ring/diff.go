package ring

import "slices"

// Move is a range whose replica set changes between two rings. Gains is the member that enters the
// set and Loses the member that leaves it. Either is "" if there is none.
type Move struct {
	Range        Range
	From, To     []string
	Gains, Loses string
}

// Diff returns the ranges whose set of n replicas differs between two rings, in ascending order.
// Adjacent ranges with the same change are merged, and the first range may wrap around zero. The
// rings should be one step apart. Otherwise several members may enter or leave a set, and Gains
// and Loses name only the first.
func Diff(base, next *Ring, n int) []Move {
	bounds := merge(base.tokens, next.tokens)
	if len(bounds) == 0 {
		return nil
	}
	b, x := cursor{base, base.table(n), 0}, cursor{next, next.table(n), 0}
	lo := bounds[len(bounds)-1]
	var out []Move
	for _, hi := range bounds {
		if from, to := b.set(hi), x.set(hi); !slices.Equal(from, to) {
			out = join(out, Move{Range{lo, hi}, from, to, missing(to, from), missing(from, to)})
		}
		lo = hi
	}
	return joinEnds(out)
}

// join appends m to out, or extends the last move if m is adjacent to it and has the same replica
// sets.
func join(out []Move, m Move) []Move {
	if k := len(out) - 1; k >= 0 && out[k].meets(m) {
		out[k].Range.Hi = m.Range.Hi
		return out
	}
	return append(out, m)
}

// joinEnds merges the last move of a sorted list into the first one, if their ranges are adjacent
// and their replica sets are equal. The ring is a circle, so the last range can end where the first
// one begins.
func joinEnds(out []Move) []Move {
	if k := len(out) - 1; k > 0 && out[k].meets(out[0]) {
		out[0].Range.Lo = out[k].Range.Lo
		out = out[:k]
	}
	return out
}

// meets reports whether two moves can be merged: the range of x begins where that of m ends, and
// they have the same replica sets.
func (m Move) meets(x Move) bool {
	return m.Range.Hi == x.Range.Lo && slices.Equal(m.From, x.From) && slices.Equal(m.To, x.To)
}

// merge returns the tokens of two ascending lists in ascending order, without duplicates.
func merge(a, b []Token) []Token {
	out := make([]Token, 0, len(a)+len(b))
	for len(a) > 0 && len(b) > 0 {
		if a[0] < b[0] {
			out = append(out, a[0])
			a = a[1:]
		} else {
			out = append(out, b[0])
			b = b[1:]
		}
	}
	return slices.Compact(append(append(out, a...), b...))
}

// cursor scans a ring's token table in ascending order, which saves a lookup for each token.
type cursor struct {
	r    *Ring
	sets table
	i    int
}

// set returns the replica set of a token. Tokens must be passed in ascending order.
func (c *cursor) set(t Token) []string {
	for c.i < len(c.r.tokens) && c.r.tokens[c.i] < t {
		c.i++
	}
	if c.i == len(c.r.tokens) {
		return c.sets.at(0)
	}
	return c.sets.at(c.i)
}

// missing returns the first element of a that is not in b, or "" if there is none.
func missing(a, b []string) string {
	for _, id := range a {
		if !slices.Contains(b, id) {
			return id
		}
	}
	return ""
}
