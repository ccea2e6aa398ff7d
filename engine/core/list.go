package core

// linkedList lists elements in the order in which they were added. A walk over them can stop and continue
// later, while elements are added and removed. It sees each element that stays.
type linkedList[T any] struct {
	first, last *listNode[T]
	next        *listNode[T] // where the walk continues; nil when the walk is over
}

// listNode is an element's place in a roll. It is a field of the element.
type listNode[T any] struct {
	of           *T
	before, then *listNode[T]
}

func (r *linkedList[T]) add(s *listNode[T], of *T) {
	*s = listNode[T]{of: of, before: r.last}
	if r.last == nil {
		r.first = s
	} else {
		r.last.then = s
	}
	r.last = s
}

// remove removes an element. Removing it again is harmless.
func (r *linkedList[T]) remove(s *listNode[T]) {
	if s.of == nil {
		return
	}
	if r.next == s {
		r.next = s.then
	}
	if s.before == nil {
		r.first = s.then
	} else {
		s.before.then = s.then
	}
	if s.then == nil {
		r.last = s.before
	} else {
		s.then.before = s.before
	}
	*s = listNode[T]{}
}

// begin starts the walk at the first element.
func (r *linkedList[T]) begin() { r.next = r.first }

// take returns the next element of the walk, or nil at its end.
func (r *linkedList[T]) take() *T {
	s := r.next
	if s == nil {
		return nil
	}
	r.next = s.then
	return s.of
}
