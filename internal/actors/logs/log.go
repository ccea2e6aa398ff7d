package logs

import (
	"slices"
	"sort"

	"chainmail/internal/actors/codec"
)

const (
	// SegmentBytes is the size of a segment. Larger segments would make a reader of one entry slower,
	// and smaller ones the list of segments longer.
	SegmentBytes = 512 << 10
	// flushBytes is the size at which the tail of an actor.Log moves to its open segment. The first write
	// of an activation sends the whole state, so the tail must be small.
	flushBytes = 32 << 10
)

// Batch is a group of entries that were appended together, and have consecutive offsets. In an
// actor.Log, it has one entry.
type Batch struct {
	Offset  uint64 `json:"Offset"` // of the first entry
	Count   int    `json:"Count"`
	Time    int64  `json:"Time"`    // in Unix nanoseconds
	Records []byte `json:"Records"` // the encoded keys and values
}

// End returns the offset that follows the batch.
func (b *Batch) End() uint64 { return b.Offset + uint64(b.Count) }

// Size estimates the bytes that b takes in a state.
func (b *Batch) Size() int { return len(b.Records) + 96 }

// Segment is a log's entry for one of its segments.
type Segment struct {
	End        uint64 `json:"End"`  // the offset that follows it
	Time       int64  `json:"Time"` // of its last batch; only topics store it
	Bytes      int    `json:"Bytes"`
	Generation uint64 `json:"Generation,omitempty"` // that has written it; 0 in a topic
}

// Head holds the offsets, the sizes and the state of sealing.
type Head struct {
	First     uint64 `json:"First"` // offset of the oldest entry that is retained
	Next      uint64 `json:"Next"`
	Bytes     int64  `json:"Bytes"` // of the segments and the tail
	TailBytes int    `json:"TailBytes"`
	SealTag   string `json:"SealTag"`   // of the store in flight, or ""
	SealCount int    `json:"SealCount"` // number of batches in that message
}

// List is a list whose elements keep their numbers. actor.List implements it.
type List[T any] interface {
	First() uint64
	Next() uint64
	At(n uint64) (T, bool)
	Set(n uint64, v T) bool
	Append(...T)
	PopFront() (T, bool)
}

// Log is the part of a log that its key holds. It is valid for one turn.
type Log struct {
	*Head
	Segments List[Segment] // the number of an element is part of the segment's key
	Tail     List[Batch]   // the entries after those of the segments
	// Generation is that of new segments. It is 0 in a topic, which writes each segment once.
	Generation uint64
}

// Append adds count entries at the end.
func (l *Log) Append(records []byte, count int, now int64) {
	b := Batch{l.Next, count, now, records}
	l.Tail.Append(b)
	l.Next = b.End()
	l.resizeTail(b.Size())
}

// ReplaceInTail gives element n of the tail other records.
func (l *Log) ReplaceInTail(n uint64, b Batch) {
	old, _ := l.Tail.At(n)
	l.Tail.Set(n, b)
	l.resizeTail(b.Size() - old.Size())
}

func (l *Log) resizeTail(bytes int) {
	l.Bytes += int64(bytes)
	l.TailBytes += bytes
}

// target returns the segment that gets the tail, with its number. Only Stored changes that, as long as
// the caller does not drop it.
func (l *Log) target() (uint64, Segment) {
	n := l.Segments.Next()
	last, exists := l.Segments.At(n - 1)
	if exists && l.Generation != 0 && last.Generation == l.Generation && last.Bytes+flushBytes <= SegmentBytes {
		return n - 1, last
	}
	return n, Segment{Generation: l.Generation}
}

// Seal returns the oldest batches of the tail in CBOR, and the number of the segment to send them to.
// The caller passes the reply, which has the given tag, to Stored. The tag must be new.
func (l *Log) Seal(tag string) (segment uint64, batches []byte) {
	segment, s := l.target()
	var all []Batch
	for n := l.Tail.First(); n < l.Tail.Next(); n++ {
		b, _ := l.Tail.At(n)
		s.Bytes += b.Size()
		if s.Bytes > SegmentBytes && len(all) > 0 {
			break
		}
		all = append(all, b)
	}
	l.SealTag = tag
	l.SealCount = len(all)
	return segment, encode(all)
}

// Stored handles a segment's reply to a store: the batches leave the tail, and the segment is listed. It
// reports false for the reply to an earlier store, which it ignores.
func (l *Log) Stored(tag string) bool {
	if tag != l.SealTag {
		return false
	}
	n, s := l.target()
	for range l.SealCount {
		b, _ := l.Tail.PopFront()
		s = Segment{b.End(), max(s.Time, b.Time), s.Bytes + b.Size(), s.Generation}
		l.TailBytes -= b.Size()
	}
	if l.Tail.First() == l.Tail.Next() {
		l.resizeTail(-l.TailBytes) // it is too high after RedactSavedEvents, and an empty tail must not be sealed
	}
	if !l.Segments.Set(n, s) {
		l.Segments.Append(s)
	}
	l.SealTag = ""
	return true
}

// DropSegment removes the oldest segment from the list. The caller deletes its key.
func (l *Log) DropSegment() {
	s, _ := l.Segments.PopFront()
	l.First = max(l.First, s.End)
	l.Bytes -= int64(s.Bytes)
}

// SegmentNumbers returns the range of the segments that are listed, or that a store is sent to.
func (l *Log) SegmentNumbers() (first, next uint64) {
	if l.SealTag == "" {
		return l.Segments.First(), l.Segments.Next()
	}
	target, _ := l.target()
	return l.Segments.First(), target + 1
}

// SegmentOf returns the listed segment that has an offset, with its number. It reports false if the
// offset is after all of them.
func (l *Log) SegmentOf(offset uint64) (n uint64, s Segment, isListed bool) {
	n = search(l.Segments, func(s Segment) bool { return s.End > offset })
	s, isListed = l.Segments.At(n)
	return n, s, isListed
}

// ReadTail returns about maxBytes of the tail, oldest first: the batch with an offset and the later ones,
// or the earlier ones if isBackward is set.
func (l *Log) ReadTail(offset uint64, isBackward bool, maxBytes int) []Batch {
	return collect(l.Tail.At, search(l.Tail, func(b Batch) bool { return b.End() > offset }), isBackward, maxBytes)
}

// collect implements ReadTail for numbered batches, beginning with number n.
func collect(at func(uint64) (Batch, bool), n uint64, isBackward bool, maxBytes int) (all []Batch) {
	for size := 0; size < maxBytes; {
		b, exists := at(n)
		if !exists {
			break
		}
		all = append(all, b)
		size += b.Size()
		if isBackward {
			n--
		} else {
			n++
		}
	}
	if isBackward {
		slices.Reverse(all)
	}
	return all
}

// search does a binary search of l. It returns the number of the first element for which f is
// true, or l.Next() if there is none.
func search[T any](l List[T], f func(T) bool) uint64 {
	return l.First() + uint64(sort.Search(int(l.Next()-l.First()), func(i int) bool {
		v, _ := l.At(l.First() + uint64(i))
		return f(v)
	}))
}

// encode encodes a value of this package, which cannot fail.
func encode(v any) []byte {
	b, _ := codec.CBOR.Marshal(v)
	return b
}
