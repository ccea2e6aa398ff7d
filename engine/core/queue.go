package core

import "iter"

// queue is a FIFO queue that grows in blocks. A single slice with millions of elements would have
// to be copied when it grows, which would stall the Core.
type queue[T any] struct {
	blocks [][]T // new elements go into the last block
	taken  int   // number of elements already popped from the first block
	n      int
}

const queueBlock = 1024

// queueKept is the capacity, in elements, of the largest block of memory that an empty queue keeps
// for reuse.
const queueKept = 64

func (q *queue[T]) len() int { return q.n }

func (q *queue[T]) push(x T) {
	last := len(q.blocks) - 1
	if last < 0 || len(q.blocks[last]) == queueBlock {
		q.blocks = append(q.blocks, make([]T, 0, min(q.n, queueBlock)))
		last++
	}
	q.blocks[last] = append(q.blocks[last], x)
	q.n++
}

// peek returns the oldest element. The queue must not be empty.
func (q *queue[T]) peek() T { return q.blocks[0][q.taken] }

// pop removes and returns the oldest element. The queue must not be empty.
func (q *queue[T]) pop() T {
	var none T
	first := q.blocks[0]
	x := first[q.taken]
	first[q.taken] = none
	q.taken++
	q.n--
	switch {
	case q.taken < len(first):
		// The first block has more elements.
	case q.n == 0 && cap(first) <= queueKept:
		// Keep a small block, so that a queue that is often empty does not allocate each time.
		q.blocks[0] = first[:0]
		q.taken = 0
	default:
		q.blocks[0] = nil
		q.blocks = q.blocks[1:]
		q.taken = 0
	}
	return x
}

// all returns an iterator over the elements, oldest first.
func (q *queue[T]) all() iter.Seq[T] {
	return func(yield func(T) bool) {
		first := q.taken
		for _, block := range q.blocks {
			for _, x := range block[first:] {
				if !yield(x) {
					return
				}
			}
			first = 0
		}
	}
}
