package core

// linkedList is an intrusive doubly linked list in insertion order, with one built-in cursor. An
// iteration can be paused and resumed while elements are added and removed. It visits every
// element that stays in the list.
type linkedList[T any] struct {
	first, last *listNode[T]
	cursor      *listNode[T] // the cursor; nil when the iteration has ended
}

// listNode links an element into a linkedList. It is a field of the element.
type listNode[T any] struct {
	value      *T
	prev, next *listNode[T]
}

func (r *linkedList[T]) add(s *listNode[T], of *T) {
	*s = listNode[T]{value: of, prev: r.last}
	if r.last == nil {
		r.first = s
	} else {
		r.last.next = s
	}
	r.last = s
}

// remove removes an element. Removing it again is harmless.
func (r *linkedList[T]) remove(s *listNode[T]) {
	if s.value == nil {
		return
	}
	if r.cursor == s {
		r.cursor = s.next
	}
	if s.prev == nil {
		r.first = s.next
	} else {
		s.prev.next = s.next
	}
	if s.next == nil {
		r.last = s.prev
	} else {
		s.next.prev = s.prev
	}
	*s = listNode[T]{}
}

// begin moves the cursor to the first element.
func (r *linkedList[T]) begin() { r.cursor = r.first }

// take returns the element at the cursor and advances the cursor. It returns nil at the end.
func (r *linkedList[T]) take() *T {
	s := r.cursor
	if s == nil {
		return nil
	}
	r.cursor = s.next
	return s.value
}
