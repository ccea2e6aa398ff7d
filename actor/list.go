package actor

import (
	"encoding/binary"
	"iter"

	"chainmail/internal/actors/host"
)

// List is a list for an actor's state, with a page for each element, so that only added or
// replaced elements are replicated. Each element has an index, which stays the same when earlier
// elements are removed. PopFront and Trim remove elements from the front, so a List can serve as a
// log or a queue. It is persisted if it is a field of an actor's state, and is in memory only
// otherwise. At and All return copies of the values. To change a value, call Set.
type List[T any] struct{ container[host.ListKey, T] }

// writable returns the pages that store the list, for modification. It panics if l is a by-value
// copy of a List in an actor's state.
func (l *List[T]) writable() *host.Pages {
	host.Write(&l.container)
	return l.pages()
}

// indexName returns the name of the page that stores element i of a List or block i of a Blob. The
// names sort in numeric order.
func indexName(i uint64) string { return string(binary.BigEndian.AppendUint64(nil, i)) }

// pages returns the pages that store the list. On first use it decodes the range of its indexes
// from the header page, whose name is empty.
func (l *List[T]) pages() *host.Pages {
	p := host.Read(&l.container)
	p.DecodeListHeader()
	return p
}

func setBounds(p *host.Pages, lo, hi uint64) {
	p.Header = host.Header{Decoded: true, Lo: lo, Hi: hi}
	p.Put("", binary.AppendUvarint(binary.AppendUvarint(nil, lo), hi))
}

// Len returns the number of elements.
func (l *List[T]) Len() int { return int(l.Next() - l.First()) }

// First returns the index of the first element, which equals how many elements have been removed
// from the front.
func (l *List[T]) First() uint64 { return l.pages().Lo }

// Next returns the index that the next appended element will get.
func (l *List[T]) Next() uint64 { return l.pages().Hi }

// Append adds elements at the end.
func (l *List[T]) Append(vs ...T) {
	p := l.writable()
	for i := range vs {
		p.Put(indexName(p.Hi+uint64(i)), p.Encode(&vs[i]))
	}
	if len(vs) > 0 {
		setBounds(p, p.Lo, p.Hi+uint64(len(vs)))
	}
}

// At returns the element with index i. ok is false if there is none.
func (l *List[T]) At(i uint64) (v T, ok bool) {
	p := l.pages()
	if i < p.Lo || i >= p.Hi {
		return v, false
	}
	b, ok := p.Get(indexName(i))
	if !ok { // otherwise a queue would seem empty for ever
		host.Fail("list %s is missing element %d; restore the key from a snapshot, or delete it", p.Field(), i)
	}
	p.Decode(b, &v)
	return v, true
}

// Set replaces the element with index i, and reports whether it exists.
func (l *List[T]) Set(i uint64, v T) bool {
	p := l.writable()
	if i < p.Lo || i >= p.Hi {
		return false
	}
	p.Replace(indexName(i), p.Encode(&v))
	return true
}

// PopFront removes and returns the first element. ok is false if the list is empty.
func (l *List[T]) PopFront() (v T, ok bool) {
	if v, ok = l.At(l.First()); ok {
		l.Trim(l.First() + 1)
	}
	return v, ok
}

// PopBack removes and returns the last element. ok is false if the list is empty.
func (l *List[T]) PopBack() (v T, ok bool) {
	if v, ok = l.At(l.Next() - 1); ok {
		p := l.writable()
		p.Put(indexName(p.Hi-1), nil)
		setBounds(p, p.Lo, p.Hi-1)
	}
	return v, ok
}

// Trim removes the elements from the front of the list up to, but not including, the given index.
func (l *List[T]) Trim(before uint64) {
	p := l.writable()
	before = min(before, p.Hi)
	if before <= p.Lo {
		return
	}
	for i := p.Lo; i < before; i++ {
		p.Put(indexName(i), nil)
	}
	setBounds(p, before, p.Hi)
}

// All iterates over the elements and their indexes, including elements that are appended during
// the iteration.
func (l *List[T]) All() iter.Seq2[uint64, T] { return l.From(0) }

// From iterates over the elements and their indexes, starting at the given index.
func (l *List[T]) From(first uint64) iter.Seq2[uint64, T] {
	return func(yield func(uint64, T) bool) {
		for i := max(first, l.First()); i < l.Next(); i++ {
			if v, ok := l.At(i); ok && !yield(i, v) {
				return
			}
		}
	}
}

// Backward iterates over the elements and their indexes, from the last to the first.
func (l *List[T]) Backward() iter.Seq2[uint64, T] {
	return func(yield func(uint64, T) bool) {
		for i := l.Next(); i > l.First(); i-- {
			if v, ok := l.At(i - 1); ok && !yield(i-1, v) {
				return
			}
		}
	}
}
