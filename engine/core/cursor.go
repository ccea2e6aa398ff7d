package core

import "chainmail/ring"

// cursor iterates over all copies in token order. The iteration can be paused and resumed while
// copies are added and removed. The zero value is positioned at the beginning.
type cursor struct {
	next   ring.Token // first token of the next chunk
	ended  bool       // part is the last chunk
	part   []keyed    // the current chunk
	looked int        // number of elements of part already returned
}

// over reports whether the cursor has reached the end.
func (w *cursor) over() bool { return w.ended && w.looked == len(w.part) }

// take returns the next copy, or false at the end. The copy may have been dropped since its chunk
// was read. take calls warm with the upcoming copies, so that warm can prefetch them into the CPU
// cache.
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
