package core

import "chainmail/ring"

// cursor is a walk over all copies in the order of their tokens. It stops and continues at any
// time, while copies come and go. The zero value stands at the beginning.
type cursor struct {
	next   ring.Token // the walk continues with the copies from this token on
	ended  bool       // no copies are left beyond those in part
	part   []keyed    // the copies before next that are being looked at
	looked int        // how many of them have been looked at
}

// over reports whether the walk has reached its end.
func (w *cursor) over() bool { return w.ended && w.looked == len(w.part) }

// take returns the next copy, or false at the end. The copy may have been dropped meanwhile. warm
// is given the next copies in advance, to read what will be needed of them.
func (w *cursor) take(t *table, warm func([]keyed)) (keyed, bool) {
	for w.looked == len(w.part) {
		if w.ended {
			return keyed{}, false
		}
		xs, next, more := t.part(w.next)
		w.part, w.looked = append(w.part[:0], xs...), 0
		w.next, w.ended = next, !more
	}
	if w.looked%together == 0 {
		warm(w.part[w.looked:min(w.looked+together, len(w.part))])
	}
	x := w.part[w.looked]
	w.part[w.looked] = keyed{}
	w.looked++
	return x, true
}
