package actor

import (
	"encoding/binary"
	"fmt"
	"iter"
	"reflect"
)

// List is a list with a page for each element. Only added or replaced elements are replicated.
// Each element has a number, its index, which stays the same when earlier elements are removed.
// PopFront and Trim remove elements from the front, so a List can serve as a log or a queue. It is
// persisted if it is a field of an actor's state, and is in memory only otherwise. At and All
// return copies of the values. To change a value, call Set.
type List[T any] struct{ p *pages }

func (l *List[T]) at() *pages { return l.p }

func (l *List[T]) on(p *pages) {
	if l.p == nil {
		l.p, p.head, p.owner = p, head{}, l
		return
	}
	old := l.pages()
	for i := old.lo; i < old.hi; i++ {
		if b, ok := old.get(number(i)); ok {
			p.put(number(i), recoded[T](p, old, b))
		}
	}
	l.p, p.owner = p, l
	l.bounds(old.lo, old.hi)
}

func (l *List[T]) elem() reflect.Type { return reflect.TypeFor[T]() }

func (l *List[T]) layout() string { return "list" }

// to returns the pages for writing. It panics if l is a copy of a state's container.
func (l *List[T]) to() *pages {
	l.pages().mine(l)
	return l.p
}

func number(i uint64) string { return string(binary.BigEndian.AppendUint64(nil, i)) }

// pages returns the list's pages. On first use it decodes the bounds lo and hi from the header
// page, whose name is empty.
func (l *List[T]) pages() *pages {
	if l.p == nil {
		l.p = empty(l.elem())
	}
	if !l.p.decoded {
		l.p.head = head{decoded: true}
		if b, ok := l.p.get(""); ok {
			var n, m int
			l.p.lo, n = binary.Uvarint(b)
			if n > 0 {
				l.p.hi, m = binary.Uvarint(b[n:])
			}
			if n <= 0 || m <= 0 || l.p.hi < l.p.lo {
				panic(&Error{CodeFailed, fmt.Sprintf("page %s does not contain the bounds of a list", l.p.prefix)})
			}
		}
	}
	return l.p
}

func (l *List[T]) bounds(lo, hi uint64) {
	l.p.head = head{decoded: true, lo: lo, hi: hi}
	l.p.put("", binary.AppendUvarint(binary.AppendUvarint(nil, lo), hi))
}

// Len returns the number of elements.
func (l *List[T]) Len() int { l.pages(); return int(l.p.hi - l.p.lo) }

// First returns the number of the first element, which equals how many elements have been removed
// from the front.
func (l *List[T]) First() uint64 { l.pages(); return l.p.lo }

// Next returns the number of the next element to be appended.
func (l *List[T]) Next() uint64 { l.pages(); return l.p.hi }

// Append adds elements at the end.
func (l *List[T]) Append(vs ...T) {
	p := l.to()
	for i := range vs {
		p.put(number(l.p.hi+uint64(i)), p.encode(&vs[i]))
	}
	if len(vs) > 0 {
		l.bounds(l.p.lo, l.p.hi+uint64(len(vs)))
	}
}

// At returns the element with number i. ok is false if there is none.
func (l *List[T]) At(i uint64) (v T, ok bool) {
	p := l.pages()
	if i < l.p.lo || i >= l.p.hi {
		return v, false
	}
	b, ok := p.get(number(i))
	if ok {
		p.decode(number(i), b, &v)
	}
	return v, ok
}

// Set replaces the element with number i, and reports whether it exists.
func (l *List[T]) Set(i uint64, v T) bool {
	p := l.to()
	if i < l.p.lo || i >= l.p.hi {
		return false
	}
	p.replace(number(i), p.encode(&v))
	return true
}

// PopFront removes and returns the first element. ok is false if the list is empty.
func (l *List[T]) PopFront() (v T, ok bool) {
	if v, ok = l.At(l.First()); ok {
		l.Trim(l.p.lo + 1)
	}
	return v, ok
}

// PopBack removes and returns the last element. ok is false if the list is empty.
func (l *List[T]) PopBack() (v T, ok bool) {
	if v, ok = l.At(l.Next() - 1); ok {
		l.to().put(number(l.p.hi-1), nil)
		l.bounds(l.p.lo, l.p.hi-1)
	}
	return v, ok
}

// Trim removes all elements whose number is less than before.
func (l *List[T]) Trim(before uint64) {
	p := l.to()
	before = min(before, l.p.hi)
	if before <= l.p.lo {
		return
	}
	for i := l.p.lo; i < before; i++ {
		p.put(number(i), nil)
	}
	l.bounds(before, l.p.hi)
}

// All iterates over the elements and their numbers, including elements that are appended during
// the iteration.
func (l *List[T]) All() iter.Seq2[uint64, T] { return l.From(0) }

// From is like All, but starts at number first.
func (l *List[T]) From(first uint64) iter.Seq2[uint64, T] {
	return func(yield func(uint64, T) bool) {
		for i := max(first, l.First()); i < l.Next(); i++ {
			if v, ok := l.At(i); ok && !yield(i, v) {
				return
			}
		}
	}
}
