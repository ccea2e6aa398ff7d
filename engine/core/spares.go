package core

// spares keeps things that are not used any more, to use their memory again. The last one comes
// back first, because the processor's cache is most likely to have it. The zero value is empty.
type spares[T any] []*T

// take returns a spare thing, or a new one.
func (s *spares[T]) take() *T {
	n := len(*s) - 1
	if n < 0 {
		return new(T)
	}
	x := (*s)[n]
	(*s)[n], *s = nil, (*s)[:n]
	return x
}

// keep adds a thing, unless the list has reached a limit.
func (s *spares[T]) keep(x *T, limit int) {
	if len(*s) < limit {
		*s = append(*s, x)
	}
}
