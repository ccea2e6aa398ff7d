package core

// linkedList is an intrusive doubly linked list in insertion order, with one built-in cursor. An
// iteration can be paused and resumed while elements are added and removed. It visits every
// element that stays in the list.
type linkedList[T any] struct {
	first, last *listNode[T]
	next        *listNode[T] // the cursor; nil when the iteration has ended
}

// listNode links an element into a linkedList. It is a field of the element.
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

// begin moves the cursor to the first element.
func (r *linkedList[T]) begin() { r.next = r.first }

// take returns the element at the cursor and advances the cursor. It returns nil at the end.
func (r *linkedList[T]) take() *T {
	s := r.next
	if s == nil {
		return nil
	}
	r.next = s.then
	return s.of
}
