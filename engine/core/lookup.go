package core

import (
	"math/bits"

	"chainmail/ring"
)

// lookup finds slots by their tokens. It is a hash table with linear probing (Knuth, The Art of
// Computer Programming, 6.4, algorithms L and R).
//
// Each bucket has its own lookup, so that a table that grows is never large.
type lookup struct {
	places []keyed // those without a slot are free
	taken  int
	others map[Key]*slot // slots whose token already belongs to another slot
	factor uint64        // odd and secret, so that callers cannot choose tokens that crowd together
}

// home returns the place at which the search for a token begins.
func (l *lookup) home(tok ring.Token) int {
	i, _ := bits.Mul64(uint64(tok)*l.factor, uint64(len(l.places)))
	return int(i)
}

func (l *lookup) after(i int) int {
	if i++; i == len(l.places) {
		return 0
	}
	return i
}

// placeOf returns the place of a token, or the free place that it would get.
func (l *lookup) placeOf(tok ring.Token) int {
	i := l.home(tok)
	for l.places[i].slot != nil && l.places[i].token != tok {
		i = l.after(i)
	}
	return i
}

// first returns a slot with the token, or nil. It does not read the slot.
func (l *lookup) first(tok ring.Token) *slot {
	if l.taken == 0 {
		return nil
	}
	return l.places[l.placeOf(tok)].slot
}

func (l *lookup) find(tok ring.Token, k *Key) *slot {
	if s := l.first(tok); s != nil && s.id == *k {
		return s
	}
	return l.others[*k]
}

// add adds the slot of a key that has none. A quarter of the places stays free.
func (l *lookup) add(s *slot) {
	if l.first(s.token) != nil {
		if l.others == nil {
			l.others = map[Key]*slot{}
		}
		l.others[s.id] = s
		return
	}
	if l.taken++; 4*l.taken > 3*len(l.places) {
		l.resize(2*l.taken + fewPlaces)
	}
	l.places[l.placeOf(s.token)] = keyed{s.token, s}
}

// fewPlaces is added to the size of each table, so that small tables do not grow with every slot.
const fewPlaces = 6

func (l *lookup) resize(places int) {
	old := l.places
	l.places = make([]keyed, places)
	for _, x := range old {
		if x.slot != nil {
			l.places[l.placeOf(x.token)] = x
		}
	}
}

// remove removes a slot, if it is there. Searches stop at a gap, so a later slot whose search passes
// the gap moves into it.
func (l *lookup) remove(s *slot) {
	if l.others[s.id] == s {
		delete(l.others, s.id)
	}
	gap, n := l.placeOf(s.token), len(l.places)
	if l.places[gap].slot != s {
		return
	}
	for i := l.after(gap); l.places[i].slot != nil; i = l.after(i) {
		if home := l.home(l.places[i].token); (i+n-home)%n >= (i+n-gap)%n {
			l.places[gap], gap = l.places[i], i
		}
	}
	l.places[gap] = keyed{}
	if l.taken--; len(l.places) > 8*(l.taken+fewPlaces) {
		l.resize(2*l.taken + fewPlaces)
	}
}
